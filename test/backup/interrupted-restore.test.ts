import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { environmentIn, flotillaWith, launchFlotilla } from "../support/command.ts";
import { limits } from "../support/limits.ts";
import { forward, passOn } from "../support/proxy.ts";
import { listen } from "../support/sockets.ts";
import { temporaryDirectory } from "../support/temporary.ts";

test("an interrupted restore says what it has left, and its advice helps", async (context) => {
  const cwd = await temporaryDirectory(context);
  const [url = ""] = (await startCluster(context, { nodes: 1, shards: 1 })).urls;
  await using client = new Flotilla({ endpoints: url, timeout: limits.settleMs });
  const flotilla = async (line: string) => {
    const { code, stderr } = await flotillaWith(cwd)("-e", url, ...line.split(" "));
    assert.equal(code, 0, stderr);
  };

  /** Sends a signal to the command while it waits for the answer to a request with this path. */
  async function interrupt(line: string, path: RegExp, signal: NodeJS.Signals): Promise<string> {
    const proxy = createServer((asked, answer) =>
      path.test(asked.url ?? "")
        ? command.child.kill(signal)
        : void forward(url, asked, answer).then(passOn(answer)),
    );
    const words = ["-e", await listen(context, proxy), ...line.split(" ")];
    const command = launchFlotilla(context, words, { cwd, env: environmentIn(cwd) });
    const ended = await command.ended;
    proxy.close().closeAllConnections();
    assert.deepEqual(ended, [null, signal], command.stderr);
    return command.stderr;
  }

  await client.namespaces.create("shop");
  await client.put("a/1", "old");
  await flotilla("backup backups/b");

  await context.test("a whole cluster", async () => {
    await client.delete("a/1");
    assert.match(await interrupt("restore backups/b", /restores\?/, "SIGINT"), /If the cluster is/);
    const said = await interrupt("restore backups/b", /restores\/records/, "SIGTERM");
    assert.match(said, /interrupted\. Clients are refused until you run the same command again,/);
    await flotilla("restore backups/b");
    assert.equal((await client.get("a/1"))?.text(), "old");
  });

  for (const [options, signal] of [
    ["--prefix a/", "SIGINT"],
    ["--prefix a/ --exact", "SIGTERM"],
  ] as const) {
    await context.test(options, async () => {
      await client.delete("a/1");
      const said = await interrupt(`restore backups --at latest ${options}`, /on_conflict/, signal);
      const [, moment] =
        /interrupted\. Some keys may be restored.* again, with (\S+Z) as its value of --at/.exec(
          said,
        ) ?? assert.fail(said);
      await flotilla(`restore backups --at ${moment} ${options}`);
      assert.equal((await client.get("a/1"))?.text(), "old");
    });
  }

  await context.test("a namespace", async () => {
    const line = "restore backups/b --namespace shop --as copy";
    assert.match(await interrupt(line, /step=begin/, "SIGINT"), /The namespace copy may refuse/);
    const said = await interrupt(line, /step=end/, "SIGHUP");
    assert.match(said, /interrupted.*To start over, run the same command again/);
    await flotilla(line);
  });
});
