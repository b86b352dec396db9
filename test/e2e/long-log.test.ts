import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";

const waitMs = 180_000;
/** `LONG_LOG_MB=200` runs the test at full size. */
const megabytes = Number(process.env["LONG_LOG_MB"] ?? 8);
const valueBytes = 100_000;
const writers = 8;

async function metric(url: string, name: string): Promise<number> {
  const lines = (await (await fetch(`${url}/metrics`)).text()).split("\n");
  const samples = lines.filter((line) => line.startsWith(`flotilla_${name}`));
  return samples.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
}

test("a node that was away catches up without a snapshot, although the others have restarted", async (context) => {
  const flags = ["--log-retained-bytes=64KiB", "--replace-after-ms=3600000"];
  const { cluster, urls } = await startCluster(context, { shards: 4, flags });
  const [n1 = "", n2 = "", n3 = ""] = urls;
  await cluster.kill("n3");
  const values = new Map<string, Buffer>();
  const write = async (writer: number): Promise<void> => {
    for (let at = writer; at * valueBytes < megabytes * 1e6; at += writers) {
      const [key, body] = [`k${at % (8 * writers)}`, randomBytes(valueBytes)];
      await eventually(`a write of ${key}`, waitMs, async () => {
        const answer = await fetch(`${n1}/v1/kv/${key}`, { method: "PUT", body });
        const text = await answer.text();
        assert.ok(answer.ok, text);
        return true;
      });
      values.set(key, body);
    }
  };
  await Promise.all(Array.from({ length: writers }, (_, writer) => write(writer)));
  for (const id of ["n1", "n2"]) {
    await cluster.kill(id);
    await cluster.restart(id);
  }
  const startedMs = performance.now();
  await cluster.restart("n3");
  await cluster.ready(waitMs);
  await eventually("n3 catches up", waitMs, async () => {
    const committed = await metric(n1, "raft_commit_index");
    assert.ok((await metric(n3, "raft_applied_index")) >= committed);
    return true;
  });
  context.diagnostic(`start and catching up took ${Math.round(performance.now() - startedMs)} ms`);
  for (const [key, value] of values) {
    await eventually(`the value of ${key}`, waitMs, async () => {
      const answer = await fetch(`${n3}/v1/kv/${key}?consistency=stale`);
      assert.ok(value.equals(Buffer.from(await answer.arrayBuffer())));
      return true;
    });
  }
  assert.equal(await metric(n3, "snapshots_total"), 0);
  const sent = await Promise.all([n1, n2].map((url) => metric(url, "log_disk_sent_bytes_total")));
  const logs = await Promise.all(urls.map((url) => metric(url, "log_disk_bytes")));
  context.diagnostic(`bytes sent from disk: ${sent.join(", ")}; bytes of logs: ${logs.join(", ")}`);
  assert.ok(Math.max(...sent) > (megabytes * 1e6) / 4);
});
