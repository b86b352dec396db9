import assert from "node:assert/strict";
import { test } from "node:test";
import { metaShard, NodeId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { RecoveryPlan } from "../../../server/base/api/recovery.ts";
import { ask, change, ended, moveMs, replicaCounts, votersOf } from "./moving.ts";
import { reshape } from "./reshaping.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { caughtUp, r1, readAtReader, recordOfReader, withReader } from "./readers.ts";

const vacate = async (cluster: ScriptedCluster, isRemoval: boolean) => {
  const { id } = await ask(cluster, "n1", (reconfigurations, ms) =>
    reconfigurations.vacate(r1, isRemoval, ms),
  );
  assert.equal((await ended(cluster, id)).state, "done");
};

function assertGone(cluster: ScriptedCluster): void {
  assert.equal(recordOfReader(cluster), undefined);
  for (const { raft } of cluster.node("n1").multiRaft.replicas()) {
    assert.deepEqual(raft.configuration.learners, []);
  }
}

test("a running reader can be drained, undrained and removed", async () => {
  const { cluster } = await withReader(3);
  await vacate(cluster, false);
  assert.equal(replicaCounts(cluster)[r1], 0);
  assert.equal((await readAtReader(cluster, { type: "stale" })).text, "first");
  await ask(cluster, "n1", (reconfigurations, ms) => reconfigurations.undrain(r1, ms));
  await caughtUp(cluster);
  await vacate(cluster, true);
  await cluster.pass(1000);
  assertGone(cluster);
  assert.equal(cluster.machine(r1).isUp, false);
});

test("a dead reader causes no job, can return, and can be removed", async () => {
  const { cluster, operator } = await withReader(3);
  const die = async () => {
    cluster.machine(r1).end("power");
    await cluster.until(() => recordOfReader(cluster)?.state === "dead", moveMs);
  };
  await die();
  assert.ok(await operator.put("n1", "a", "second"));
  assert.deepEqual(cluster.node("n1").meta.reconfigurations, []);
  cluster.machine(r1).configure({ role: null });
  await cluster.machine(r1).start();
  await caughtUp(cluster);
  await cluster.until(() => recordOfReader(cluster)?.state === "active", moveMs);
  assert.equal(recordOfReader(cluster)?.role, "reader");
  assert.equal((await readAtReader(cluster, { type: "stale" })).text, "second");
  await die();
  await vacate(cluster, true);
  await cluster.pass(1000);
  assertGone(cluster);
});

test("a reader takes no vote, not even that of a dead voter, and can always stop", async () => {
  const { cluster, operator } = await withReader(3);
  const [meta] = cluster.node("n1").meta.map?.shards ?? [];
  assert.ok(meta);
  const replicas = [{ id: meta.id, voters: [r1], learners: [] }];
  assert.equal((await change(cluster, { type: "setReplicas", replicas })).type, "refused");
  cluster.machine("n3").end("power");
  await cluster.until(() => Boolean(cluster.node("n1").meta.reconfigurations[0]?.waiting), moveMs);
  assert.match(cluster.node("n1").meta.reconfigurations[0]?.waiting ?? "", /no other active node/);
  const backup = await operator.backup(r1);
  assert.ok(Array.isArray(backup) && backup.length === 1, String(backup));
  cluster.machine("n2").end("power");
  await cluster.pass(3000);
  assert.deepEqual(
    (await ask(cluster, "n1", (reconfigurations) => reconfigurations.canStop([r1]))).objections,
    [],
  );
});

test("a reader forgets a leader that has lost its majority", async () => {
  const { cluster } = await withReader(3);
  await cluster.pass(5000);
  const shards = cluster.node(r1).meta.map?.shards.map(({ id }) => id) ?? [];
  const leaders = () => shards.map((id) => cluster.node(r1).leaderOf(id));
  const [survivor] = leaders();
  assert.ok(survivor && !leaders().includes(null));
  ["n1", "n2", "n3"]
    .filter((id) => id !== survivor)
    .forEach((id) => cluster.machine(id).end("power"));
  await cluster.pass(5000);
  assert.deepEqual(leaders(), [null, null, null]);
});

test("a reader receives new shards, also those that were added while it was frozen", async () => {
  const { cluster, operator } = await withReader(3, { replaceAfterMs: 600_000 });
  const run = async (change: Parameters<typeof reshape>[1]) =>
    assert.equal((await ended(cluster, (await reshape(cluster, change)).id)).state, "done");
  await run({ type: "add", count: 1, request: "running" });
  await caughtUp(cluster);
  assert.equal(replicaCounts(cluster)[r1], 3);
  cluster.machine(r1).pause();
  await run({ type: "add", count: 2, request: "frozen" });
  await run({ type: "remove", shard: cluster.node("n1").router.shardOf(Buffer.from("a")) });
  await run({ type: "resize", factor: 1 });
  assert.ok(await operator.put("n1", "a", "second"));
  cluster.machine(r1).resume();
  await cluster.until(() => (replicaCounts(cluster)[r1] ?? 0) >= 5, moveMs);
  await cluster.pass(5000);
  await caughtUp(cluster);
  const { text, servedBy } = await readAtReader(cluster, { type: "stale", maxStalenessMs: 1000 });
  assert.deepEqual([text, servedBy], ["second", r1]);
});

test("a node with another role than its record is refused", async () => {
  const { cluster } = await withReader(3);
  for (const [id, role] of [
    [r1, "voter"],
    ["n3", "reader"],
  ] as const) {
    cluster.machine(id).end("killed");
    cluster.machine(id).configure({ role });
    await cluster.machine(id).start();
    await cluster.until(() => cluster.refusals.length > 0, moveMs);
    assert.match(cluster.refusals.splice(0).join(), new RegExp(`--role=${role} cannot change`));
    cluster.machine(id).end("killed");
  }
});

test("a reader that lost its data keeps its role", async () => {
  const { cluster } = await withReader(3);
  const lost = recordOfReader(cluster)?.instanceId;
  cluster.machine(r1).end("killed");
  const wrong = cluster.add(r1, "n1", "wrong", { role: "voter" });
  await wrong.start();
  await cluster.pass(8000);
  assert.equal(recordOfReader(cluster)?.instanceId, lost);
  wrong.end("killed");
  await cluster.add(r1, "n1", "new").start();
  await cluster.until(() => replicaCounts(cluster)[r1] === 2, moveMs);
  assert.notEqual(recordOfReader(cluster)?.instanceId, lost);
  assert.equal(recordOfReader(cluster)?.role, "reader");
});

test("a recovery takes the newest copy from a reader, and gives the vote to a voter", async () => {
  const { cluster, operator } = await withReader(3);
  operator.part([NodeId("n1")], [NodeId("n2"), NodeId("n3")]);
  await cluster.pass(3000);
  assert.ok(await operator.put("n2", "a", "second"));
  await cluster.pass(500);
  cluster.machine("n2").end("power");
  cluster.machine("n3").end("power");
  await cluster.pass(3000);
  assert.deepEqual(((await operator.plan("n1")) as RecoveryPlan).promotes, []);
  const result = await operator.recover("n1");
  assert.ok(!(result instanceof ServiceError), String(result));
  assert.ok(result.shards.some(({ node }) => node === r1));
  await cluster.until(
    () =>
      [...cluster.node("n1").multiRaft.replicas()].every(
        ({ raft }) => raft.isLeader && raft.configuration.learners.includes(r1),
      ),
    moveMs,
  );
  assert.equal(await operator.get("n1", "a"), "second");
  assert.equal(recordOfReader(cluster)?.role, "reader");
});

test("a recovery makes a reader a voter if no other node survives", async () => {
  const { cluster, operator } = await withReader(3);
  ["n1", "n2", "n3"].forEach((id) => cluster.machine(id).end("power"));
  await cluster.pass(3000);
  assert.deepEqual(((await operator.plan(r1)) as RecoveryPlan).promotes, [r1]);
  const result = await operator.recover(r1);
  assert.ok(!(result instanceof ServiceError), String(result));
  assert.equal(await operator.get(r1, "a"), "first");
  assert.ok(await operator.put(r1, "a", "second"));
  assert.ok(cluster.node(r1).meta.map?.nodes.every(({ role }) => role === undefined));
  assert.deepEqual(cluster.refusals, []);
});

test("a node keeps its replica of shard 0 while a map that knows the node gives it none", async () => {
  const { cluster } = await withReader(3);
  const node = recordOfReader(cluster) ?? assert.fail();
  const replicas = [{ id: metaShard, voters: votersOf(cluster, metaShard), learners: [] }];
  // A banned node that has returned with an empty directory is like this until a mover finds it.
  cluster.nodes.forEach(({ reconfigurations }) => reconfigurations.stop());
  await change(cluster, { type: "putNode", node: { ...node, state: "dead" } });
  await change(cluster, { type: "setReplicas", replicas });
  await cluster.pass(3000);
  await change(cluster, { type: "putNode", node });
  await cluster.pass(3000);
  const [own, newest] = [r1, "n1"].map((name) => cluster.node(name).meta.map?.epoch);
  assert.equal(own, newest);
});
