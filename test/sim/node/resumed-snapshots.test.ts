import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import type { Config } from "../../../server/base/config/config.ts";
import { make } from "../../support/shard-harness.ts";
import { fill, groupOf, leaderOf, start } from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

const shard = ShardId(1);
const [n1, n2, n3] = [NodeId("n1"), NodeId("n2"), NodeId("n3")];
/** Time for each chunk. A whole snapshot has about 200 chunks. */
const chunkMs = 20;

/** Returns a cluster in which n3 has lost its directory, and has received half of a snapshot. */
async function halfCopied(more: Partial<Config> = {}) {
  const config = { shards: 1, replaceAfterMs: 3_600_000, snapshotChunkBytes: 300, ...more };
  const cluster = await start(3, { ...config, logRetainedEntries: 4, logRetainedBytes: 2000 });
  await fill(cluster, 170);
  const machine = cluster.machine(n3);
  machine.end("killed");
  machine.disk.wipe();
  const seen = { chunks: 0, starts: 0 };
  const onChunk = (isFirst: boolean): void => {
    seen.chunks += 1;
    seen.starts += Number(isFirst);
  };
  machine.copyFault = { chunkMs, keepsPart: true, onChunk };
  await machine.start();
  await cluster.until(() => seen.chunks >= 100, 60_000);
  return { cluster, machine, seen, onChunk };
}

async function isolate(cluster: ScriptedCluster, forMs: number): Promise<void> {
  for (const other of [n1, n2]) {
    cluster.network.cut(other, n3);
    cluster.network.cut(n3, other);
  }
  await cluster.pass(forMs);
  cluster.network.heal();
}

function isCopied(cluster: ScriptedCluster): boolean {
  const [own, leader] = [n3, leaderOf(cluster, shard)].map((id) =>
    cluster.node(id).replicas.machine(shard),
  );
  return own?.digest === leader?.digest && isFollowing(cluster);
}

function isFollowing(cluster: ScriptedCluster): boolean {
  const group = groupOf(cluster, shard);
  return (
    group?.configuration.voters.includes(n3) === true &&
    group.progress.get(n3)?.state === "replicate"
  );
}

test("a snapshot continues where a broken connection has left it", async () => {
  const { cluster, seen } = await halfCopied();
  await isolate(cluster, 5000);
  await cluster.until(() => isCopied(cluster), 60_000);
  assert.equal(seen.starts, 1);
  assert.ok(seen.chunks < 250, `${seen.chunks} chunks`);
});

test("a snapshot starts again after a long interruption, or a restart of its receiver", async () => {
  const { cluster, machine, seen } = await halfCopied();
  await isolate(cluster, 130_000);
  await cluster.until(() => seen.starts === 2, 60_000);
  machine.end("killed");
  await machine.start();
  await cluster.until(() => isCopied(cluster), 60_000);
  assert.equal(seen.starts, 3);
});

test("a snapshot ends although its connection keeps breaking and writes never pause", async () => {
  const { cluster, machine, seen, onChunk } = await halfCopied();
  machine.copyFault = { chunkMs, keepsPart: true, onChunk, failsAfter: 10 };
  await isolate(cluster, 1000);
  // Together, the writes are much larger than the entries that the leader may hold in memory.
  for (let count = 0; !isFollowing(cluster); count++) {
    assert.ok(count < 600, `the copy does not end: ${seen.starts} snapshots have begun`);
    const put = make.put(`k${count % 170}`, `${count}`.padEnd(300));
    await cluster.run(
      n1,
      ({ router }) => router.execute(put.key, put, cluster.context(n1), null),
      10_000,
    );
    await cluster.pass(20);
  }
  await cluster.until(() => isCopied(cluster), 10_000);
  assert.equal(seen.starts, 1);
});
