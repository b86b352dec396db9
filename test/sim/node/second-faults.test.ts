import assert from "node:assert/strict";
import { test } from "node:test";
import { isActive } from "../../../cluster/sharding/reconfiguration.ts";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import {
  ask,
  checkGroups,
  ended,
  fill,
  groupOf,
  jobOf,
  leaderOf,
  moveMs,
  place,
  start,
  votersOf,
} from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

const shard = ShardId(1);
const a = NodeId("n1");
const b = NodeId("n2");
const c = NodeId("n3");
const d = NodeId("n4");
const e = NodeId("n5");
const failing = { chunkMs: 100, failsAfter: 2 };
const never = 600_000;

/** Starts a cluster whose only data shard is on a, b and c. Its snapshot has dozens of chunks. */
async function begin(count: number, replaceAfterMs: number): Promise<ScriptedCluster> {
  const config = {
    shards: 1,
    replaceAfterMs,
    snapshotChunkBytes: 300,
    logRetainedEntries: 4,
    logDiskBytes: 0,
    rowCacheBytes: 64 * 1024,
  };
  const cluster = await start(count, config);
  await place(cluster, shard, [a, b, c]);
  await fill(cluster, 40);
  return cluster;
}

async function drain(cluster: ScriptedCluster, id: NodeId): Promise<number> {
  return (await ask(cluster, a, (requests, at) => requests.vacate(id, false, at))).id;
}

/** Empties the directory of a node, whose copies then fail. Waits until it has lost its vote. */
async function breakReplica(cluster: ScriptedCluster, id: NodeId): Promise<void> {
  const machine = cluster.machine(id);
  machine.end("killed");
  machine.disk.wipe();
  machine.copyFault = failing;
  await machine.start();
  const isDemoted = () => groupOf(cluster, shard)?.configuration.learners.includes(id) === true;
  await cluster.until(isDemoted, moveMs);
}

function isReceiving(cluster: ScriptedCluster, id: NodeId): boolean {
  return cluster.node(id).multiRaft.snapshots.isReceiving(shard);
}

function stateOf(cluster: ScriptedCluster, id: NodeId) {
  return cluster.node(a).meta.map?.nodes.find((node) => node.id === id)?.state;
}

/** Drains c. While d copies, b loses its log and dies. Resolves to the job when d votes. */
async function loseVoterDuringMove(cluster: ScriptedCluster): Promise<number> {
  cluster.machine(d).copyFault = { chunkMs: 1000 };
  const job = await drain(cluster, c);
  await cluster.until(() => isReceiving(cluster, d), moveMs);
  await breakReplica(cluster, b);
  await cluster.pass(2000);
  cluster.machine(b).end("killed");
  cluster.machine(d).copyFault = null;
  const hasVote = () => groupOf(cluster, shard)?.configuration.voters.includes(d) === true;
  await cluster.until(hasVote, moveMs);
  return job;
}

test("a voter that loses its log and dies during a move is replaced, and the move ends", async () => {
  const cluster = await begin(5, 5000);
  const job = await loseVoterDuringMove(cluster);
  assert.equal((await ended(cluster, job)).state, "done");
  assert.deepEqual(votersOf(cluster, shard).toSorted(), [a, d, e]);
});

test("the old replica of a move stays while another is lost, and the job says so and can be cancelled", async () => {
  const cluster = await begin(5, never);
  const job = await loseVoterDuringMove(cluster);
  await cluster.pass(8000);
  assert.deepEqual(groupOf(cluster, shard)?.configuration.voters, [a, c, d]);
  assert.match(jobOf(cluster, job).waiting ?? "", /^shard 1: n2 is down/);
  await ask(cluster, a, (requests, at) => requests.cancel(job, at));
  assert.equal((await ended(cluster, job)).state, "cancelled");
});

test("a dead voter is replaced although a drain of another voter waits for it", async () => {
  const cluster = await begin(5, 5000);
  cluster.machine(b).end("killed");
  await cluster.pass(3000);
  assert.equal((await ended(cluster, await drain(cluster, c))).state, "done");
  assert.deepEqual(votersOf(cluster, shard).toSorted(), [a, d, e]);
});

test("a drain names the broken replica that it waits for, and does not hold up its repair", async () => {
  const cluster = await begin(5, 1500);
  await breakReplica(cluster, b);
  const job = await drain(cluster, c);
  await cluster.pass(8000);
  assert.match(jobOf(cluster, job).waiting ?? "", /^shard 1: the replica on n2 does not work/);
  assert.equal((await ended(cluster, job)).state, "done");
  assert.deepEqual(votersOf(cluster, shard).toSorted(), [a, d, e]);
});

test("a job names a node whose copies fail, and then chooses another one", async () => {
  const cluster = await begin(5, 1000);
  cluster.machine(d).copyFault = failing;
  const job = await drain(cluster, c);
  await cluster.until(
    () => /^shard 1: the copy to n4/.test(jobOf(cluster, job).waiting ?? ""),
    moveMs,
  );
  assert.equal((await ended(cluster, job)).state, "done");
  assert.deepEqual(votersOf(cluster, shard).toSorted(), [a, b, e]);
});

test("can-stop does not count a voter that still receives a snapshot", async () => {
  const cluster = await begin(3, never);
  cluster.machine(b).end("killed");
  for (let round = 0; round < 20; round++) {
    await fill(cluster, 10);
    await cluster.pass(500);
  }
  cluster.machine(b).copyFault = { chunkMs: 500 };
  await cluster.machine(b).start();
  await cluster.until(() => isReceiving(cluster, b), moveMs);
  await cluster.pass(1000);
  const objections = async () =>
    (await ask(cluster, a, (requests) => requests.canStop([c]))).objections;
  assert.deepEqual(await objections(), [
    { shard, detail: "of n1, n2, n3, only n1 would be left; n2 has not caught up yet" },
  ]);
  cluster.machine(b).copyFault = null;
  await cluster.pass(5000);
  assert.deepEqual(await objections(), []);
});

for (const when of ["after", "during", "before"]) {
  test(`a node that goes off for long ${when} its drain returns drained`, async () => {
    const cluster = await begin(4, 1000);
    if (when === "before") {
      cluster.machine(c).end("killed");
      await cluster.until(() => stateOf(cluster, c) === "dead", moveMs);
    }
    const job = await drain(cluster, c);
    if (when === "after") {
      await ended(cluster, job);
    }
    cluster.machine(c).end("killed");
    await ended(cluster, job);
    await cluster.pass(5000);
    await cluster.machine(c).start();
    await cluster.pass(5000);
    assert.equal(stateOf(cluster, c), "draining");
  });
}

test("the replacement of a node ends when it returns, even if it was undrained meanwhile", async () => {
  const cluster = await begin(3, 5000);
  cluster.machine(c).end("killed");
  await cluster.until(() => stateOf(cluster, c) === "dead", moveMs);
  await ask(cluster, a, (requests, at) => requests.undrain(c, at));
  await cluster.machine(c).start();
  assert.equal((await ended(cluster, 1)).state, "cancelled");
});

test("a copy that progresses may take any time", async () => {
  const cluster = await begin(4, 1000);
  cluster.machine(d).copyFault = { chunkMs: 800 };
  const startedMs = cluster.time.now;
  const job = await drain(cluster, c);
  await cluster.until(() => {
    const { moves, waiting } = jobOf(cluster, job);
    assert.ok(!moves.some(({ state }) => state === "dropped"), "the move was taken back");
    assert.equal(waiting?.match(/copy/) ?? null, null);
    return !isActive(jobOf(cluster, job));
  }, 4 * moveMs);
  assert.ok(cluster.time.now - startedMs > 24_000, "the copy was too quick for this test");
  checkGroups(cluster, 3);
});

for (const how of ["hands over", "is paused"]) {
  test(`the copy of a leader that ${how} does not block the copy of the next leader`, async () => {
    const cluster = await begin(4, never);
    cluster.machine(d).copyFault = { chunkMs: 2000 };
    await drain(cluster, c);
    await cluster.until(() => isReceiving(cluster, d), moveMs);
    await cluster.pass(3000);
    const old = cluster.machine(leaderOf(cluster, shard));
    const { term } = groupOf(cluster, shard) ?? assert.fail();
    if (how === "is paused") {
      old.pause();
    } else {
      const next = old.id === a ? b : a;
      await ask(cluster, a, (requests, at) => requests.prefer(shard, next, at));
    }
    await cluster.until(() => (groupOf(cluster, shard)?.term ?? 0) > term, moveMs);
    await cluster.until(() => !isReceiving(cluster, d), 1000);
    cluster.machine(d).copyFault = null;
    const hasVote = () => groupOf(cluster, shard)?.configuration.voters.includes(d) === true;
    await cluster.until(hasVote, moveMs);
  });
}
