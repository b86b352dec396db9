// Continuous backup in a cluster in which only some nodes have the setting.
import assert from "node:assert/strict";
import { test } from "node:test";
import { metaShard, ShardId } from "../../../cluster/types.ts";
import { reportCall } from "../../../server/control/backup/continuous/archive-report.ts";
import { scanArchive } from "../../../storage/backup/archive/archive.ts";
import { foldPoint } from "../../../storage/backup/continuous/fold-point.ts";
import { findPoint } from "../../../storage/backup/continuous/points.ts";
import { continuous, startAt, stored, takeBase } from "../node/continuous.ts";
import { on } from "../node/going-back.ts";
import { recordsIn } from "../node/memory-archive.ts";
import { leaderOf } from "../node/moving.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";
import { Operator } from "../recovery/operator.ts";

const without = { backupContinuous: false, backupTarget: null };

async function restart(cluster: ScriptedCluster, name: string, config: object): Promise<void> {
  const machine = cluster.machine(name);
  machine.end("killed");
  machine.configure(config);
  await machine.start();
}

/** Starts three nodes, and takes the setting from the one that leads a shard. */
async function startWithout(shard: ShardId) {
  const config = { shards: 3, replaceAfterMs: 3_600_000 };
  const usual = await startAt(3, () => config);
  await usual.pass(3000);
  const plain = leaderOf(usual, shard);
  const cluster = await startAt(3, (at) => ({
    ...config,
    ...(`n${at + 1}` !== plain && continuous),
  }));
  await cluster.pass(3000);
  assert.equal(leaderOf(cluster, shard), plain);
  await takeBase(cluster);
  return { cluster, plain, others: ["n1", "n2", "n3"].filter((id) => id !== plain) };
}

/** Writes keys to all shards, and checks that the first chain restores them. */
async function writeAndRestore(cluster: ScriptedCluster, node: string, prefix: string) {
  const keys = Array.from({ length: 10 }, (_, at) => prefix + at);
  for (const key of keys) {
    await new Operator(cluster).put(node, key, "");
  }
  await stored(cluster, node);
  const archive = await scanArchive(cluster.target);
  const point = await findPoint(archive, "latest", { isWhole: true });
  const records = await foldPoint(point, [], recordsIn);
  const found = records.flatMap((it) => (it.type === "key" ? String(Buffer.from(it.key)) : []));
  assert.deepEqual(found.filter((key) => key.startsWith(prefix)).sort(), keys);
  assert.equal(point.chain?.number, 1);
}

test("a node without the setting leads a data shard, and causes no gap", async () => {
  const { cluster, plain, others } = await startWithout(ShardId(1));
  await writeAndRestore(cluster, others[0] ?? "", "a");
  assert.equal(cluster.node(plain).archiver.status()?.intervalMs, continuous.backupSegmentInterval);
});

test("while a node without the setting leads shard 0, another one writes the segments", async () => {
  const { cluster, plain, others } = await startWithout(metaShard);
  await writeAndRestore(cluster, plain, "a");
  for (const name of others) {
    cluster.machine(name).end("killed");
    await cluster.pass(3000);
    await writeAndRestore(cluster, plain, name);
    await cluster.machine(name).start();
    await cluster.pass(3000);
  }
  assert.equal(leaderOf(cluster, metaShard), plain);
});

test("continuous backup ends when the last node has given up the setting", async () => {
  const { cluster, plain, others } = await startWithout(ShardId(1));
  const [first = "", last = ""] = others;
  await restart(cluster, first, without);
  await cluster.pass(3000);
  await writeAndRestore(cluster, plain, "a");
  await restart(cluster, last, without);
  const hasFeed = () =>
    cluster.nodes.some(({ router, replicas }) =>
      router.table.shards.some((shard) => replicas.machine(shard)?.feed.exists),
    );
  await cluster.until(() => !hasFeed(), 20_000);
  assert.deepEqual(
    cluster.nodes.map(({ archiver }) => archiver.status()),
    [null, null, null],
  );
});

test("no node gives release 0.5.0 a report with a presence, not even one that it has heard", async () => {
  const cluster = await startAt(3, () => ({ shards: 1, ...continuous }), 6);
  await takeBase(cluster);
  for (const [at, { env }] of cluster.nodes.entries()) {
    const report = await on(cluster, `n${((at + 1) % 3) + 1}`, ({ peers }) =>
      peers.ask(reportCall, env.nodeId, new Uint8Array(0), { timeoutMs: 1000 }),
    );
    assert.ok(report !== null);
    assert.equal(report.contact, undefined, env.nodeId);
  }
});
