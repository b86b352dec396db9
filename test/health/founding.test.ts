import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { startProcesses } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";

const main = join(import.meta.dirname, "../../client/cli/main.ts");

test("a cluster that is being founded names the node for which it waits", async (context) => {
  const { cluster, urls, directory } = await startProcesses(context, { shards: 1 });
  await cluster.kill("n3");
  const run = (...words: string[]) =>
    new Promise<string>((resolve) => {
      const all = [main, ...words, "--endpoints", urls.join()];
      execFile(process.execPath, all, { env: { HOME: directory } }, (error, stdout, stderr) =>
        resolve(`${stderr}${stdout}exit ${error?.code ?? 0}`),
      );
    });
  await eventually("the finding of both nodes", 60_000, async () => {
    for (const url of urls.slice(0, 2)) {
      const answer = await fetch(`${url}/v1/health`);
      assert.equal(answer.status, 200);
      assert.match(await answer.text(), /"bad".*"node_starting".*waits for n3,/);
    }
  });
  const [status, waited, shards] = await Promise.all([
    // A founder also waits for a node that has stalled for a second.
    eventually("a look while n1 and n2 answer each other", 60_000, async () => {
      const output = await run("status");
      assert.doesNotMatch(output, /waits for n[12]/);
      return output;
    }),
    run("status", "--wait", "healthy", "--timeout", "3s"),
    run("shards"),
  ]);
  assert.match(status, /^The cluster .*\n.*waits for n3.*\n {2}Next: Start n3.*\nexit 5$/);
  assert.match(waited, /node_starting.*exit 5$/s);
  assert.doesNotMatch(waited, /foreign_node/);
  assert.match(shards, /flotilla status.*exit 5$/s);
});
