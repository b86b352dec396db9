import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer, request } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";
import { flotillaWith } from "./shell.ts";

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
    const proxy = createServer((asked, answer) => {
      if (path.test(asked.url ?? "")) {
        return void child.kill(signal);
      }
      const { method, headers } = asked;
      const passed = request(url + asked.url, { method, headers }, (given) =>
        given.pipe(answer.writeHead(given.statusCode ?? 500, given.headers)),
      );
      asked.pipe(passed);
    }).listen(0, "127.0.0.1");
    await once(proxy, "listening");
    const endpoint = `127.0.0.1:${(proxy.address() as AddressInfo).port}`;
    const words = [join(root, "client/cli/flotilla.mjs"), "-e", endpoint, ...line.split(" ")];
    const env = {
      FLOTILLA_CONTEXTS: join(cwd, "contexts.json"),
      FLOTILLA_TIMEOUT: `${limits.settleMs}ms`,
    };
    const child = spawn(process.execPath, words, { cwd, env });
    const [said, ended] = await Promise.all([text(child.stderr), once(child, "close")]);
    proxy.close().closeAllConnections();
    assert.deepEqual(ended, [null, signal], said);
    return said;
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
