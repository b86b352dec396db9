import assert from "node:assert/strict";
import { test } from "node:test";
import { lookWhileCalm } from "../support/calm.ts";
import { startProcesses } from "../support/cluster.ts";
import { commandSource } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { run } from "../support/run.ts";

test("a cluster that is being founded names the node for which it waits", async (context) => {
  const started = await startProcesses(context, { shards: 1 });
  const { cluster, urls, directory } = started;
  await cluster.kill("n3");
  const flotilla = async (...words: string[]) => {
    const all = [commandSource, ...words, "--endpoints", urls.join()];
    const { code, stdout, stderr } = await run(process.execPath, all, { env: { HOME: directory } });
    return `${stderr}${stdout}exit ${code}`;
  };
  const reach = () =>
    eventually("n1 and n2 wait only for n3", limits.settleMs, async () => {
      const answers = await Promise.all(urls.slice(0, 2).map((url) => fetch(`${url}/v1/health`)));
      const texts = await Promise.all(answers.map((answer) => answer.text()));
      const statuses = answers.map(({ status }) => status);
      return texts.every((text) => text.includes("waits for n3,")) ? { statuses, texts } : null;
    });
  const { statuses, texts } = await reach();
  assert.deepEqual(statuses, [200, 200]);
  texts.forEach((text) => assert.match(text, /"bad".*"node_starting"/));
  const [status, waited, shards] = await lookWhileCalm(started, urls[0] ?? "", reach, () =>
    Promise.all([
      flotilla("status"),
      flotilla("status", "--wait", "healthy", "--timeout", "3s"),
      flotilla("shards"),
    ]),
  );
  assert.match(status, /^The cluster .*\n.*waits for n3.*\n {2}Next: Start n3.*\nexit 5$/);
  assert.match(waited, /node_starting.*exit 5$/s);
  assert.doesNotMatch(waited, /foreign_node/);
  assert.match(shards, /flotilla status.*exit 5$/s);
});
