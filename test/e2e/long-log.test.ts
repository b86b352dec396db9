import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { clusterSeenBy } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

/** `LONG_LOG_MB=200` runs the test at full size. */
const megabytes = Number(process.env["LONG_LOG_MB"] ?? 8);
const valueBytes = 100_000;
const writers = 8;

async function metric(url: string, name: string): Promise<number> {
  const lines = (await (await fetch(`${url}/metrics`)).text()).split("\n");
  const samples = lines.filter((line) => line.startsWith(`flotilla_${name}`));
  return samples.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
}

/** Returns the applied index of each shard on a node. */
async function appliedOn(url: string): Promise<readonly number[]> {
  return (await clusterSeenBy(url)).shards.map(({ local }) => Number(local?.applied_index ?? 0));
}

test("a node that was away catches up without a snapshot, although the others have restarted", async (context) => {
  const flags = ["--log-retained-entries=4", "--replace-after-ms=3600000"];
  const { cluster, urls } = await startCluster(context, { shards: 4, flags });
  const [n1 = "", n2 = "", n3 = ""] = urls;
  await cluster.kill("n3");
  await eventually("leaders other than n3", limits.settleMs, async () => {
    const { shards } = await clusterSeenBy(n1);
    return shards.every(({ leader }) => leader !== null && leader !== "n3") || null;
  });
  const values = new Map<string, Buffer>();
  const write = async (writer: number): Promise<void> => {
    for (let at = writer; at * valueBytes < megabytes * 1e6; at += writers) {
      const [key, body] = [`k${at % (8 * writers)}`, randomBytes(valueBytes)];
      const answer = await fetch(`${n1}/v1/kv/${key}`, { method: "PUT", body });
      assert.ok(answer.ok, await answer.text());
      values.set(key, body);
    }
  };
  await Promise.all(Array.from({ length: writers }, (_, writer) => write(writer)));
  const written = await Promise.all([n1, n2].map(appliedOn));
  for (const id of ["n1", "n2"]) {
    await cluster.kill(id);
    await cluster.restart(id);
  }
  const startedMs = performance.now();
  await cluster.restart("n3");
  await cluster.ready(limits.settleMs);
  await eventually("n3 catches up", limits.jobMs, async () => {
    const applied = await appliedOn(n3);
    return (
      written.every((other) => other.every((index, at) => index <= (applied[at] ?? 0))) || null
    );
  });
  context.diagnostic(`start and catching up took ${Math.round(performance.now() - startedMs)} ms`);
  for (const [key, value] of values) {
    const answer = await fetch(`${n3}/v1/kv/${key}?consistency=stale`);
    assert.ok(value.equals(await answer.bytes()), `${key}: ${answer.status}`);
  }
  assert.equal(await metric(n3, "snapshots_total"), 0);
  const sent = await Promise.all([n1, n2].map((url) => metric(url, "log_disk_sent_bytes_total")));
  const logs = await Promise.all(urls.map((url) => metric(url, "log_disk_bytes")));
  context.diagnostic(`bytes sent from disk: ${sent.join(", ")}; bytes of logs: ${logs.join(", ")}`);
  assert.ok(Math.max(...sent) > (megabytes * 1e6) / 4);
});
