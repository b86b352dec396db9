import assert from "node:assert/strict";
import { test } from "node:test";
import type { Reconfiguration } from "../../../cluster/sharding/reconfiguration.ts";
import { Ring } from "../../../cluster/sharding/ring.ts";
import { hasKeys } from "../../../cluster/sharding/shard-changes.ts";
import { metaShard, NodeId, ShardId } from "../../../cluster/types.ts";
import type { Config } from "../../../server/base/config/config.ts";
import { retirementMs } from "../../../server/control/reconfiguration/shards/shard-steps.ts";
import { ask, checkGroups, ended, fill, jobOf, leaderOf, moveMs, start } from "./moving.ts";
import { checkFilled, newestMap, reshape } from "./reshaping.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

const keys = 80;
const two = { shards: 2, replaceAfterMs: 600_000 };

async function filled(nodes: number, config: Partial<Config> = two): Promise<ScriptedCluster> {
  const cluster = await start(nodes, config);
  await fill(cluster, keys);
  return cluster;
}

const add = (cluster: ScriptedCluster, count: number): Promise<Reconfiguration> =>
  reshape(cluster, { type: "add", count, request: String(cluster.time.now) });

const cancel = (cluster: ScriptedCluster, id: number): Promise<Reconfiguration> =>
  ask(cluster, "n1", (requests, deadlineMs) => requests.cancel(id, deadlineMs));

const idsOf = (cluster: ScriptedCluster) => newestMap(cluster).shards.map(({ id }) => id);

async function checkDone(cluster: ScriptedCluster, id: number, shards: number): Promise<void> {
  assert.equal((await ended(cluster, id)).state, "done");
  const shares = [...new Ring(newestMap(cluster)).shares().values()];
  assert.equal(shares.length, shards);
  shares.forEach((share) => assert.ok(Math.abs(share * shards - 1) < 0.02));
  await checkFilled(cluster, keys);
}

/** Waits until the running nodes have replicas of these shards and of no other. */
function untilOnly(cluster: ScriptedCluster, ids: readonly number[]): Promise<void> {
  const held = () => cluster.nodes.flatMap(({ multiRaft }) => [...multiRaft.replicas()]);
  return cluster.until(() => held().every(({ shard }) => ids.includes(shard)), moveMs);
}

test("shards come and go without pauses between the moves, and no key moves twice", async () => {
  const cluster = await filled(3);
  const added = await add(cluster, 4);
  await checkDone(cluster, added.id, 6);
  checkGroups(cluster, 3);
  const before = new Ring(newestMap(cluster));
  const inShards = (ids: readonly number[]) =>
    Array.from({ length: keys }, (_, at) => before.shardOf(Buffer.from(`k${at}`))).filter((id) =>
      ids.includes(id),
    ).length;
  assert.equal(jobOf(cluster, added.id).ring?.keys, inShards([3, 4, 5, 6]));
  const startedMs = cluster.time.now;
  const removals: Reconfiguration[] = [];
  for (const id of [1, 4, 6]) {
    removals.push(await reshape(cluster, { type: "remove", shard: ShardId(id) }));
  }
  await checkDone(cluster, removals.at(-1)?.id ?? 0, 3);
  const moves = removals.flatMap(({ id }) => jobOf(cluster, id).ring?.transfers ?? []);
  assert.equal(moves.filter(({ to }) => [4, 6].includes(to)).length, 0);
  const tookMs = cluster.time.now - startedMs;
  assert.ok(tookMs < 2000 + 100 * moves.length, `${tookMs}`);
});

test("a retired shard is deleted after ten minutes, and its id is not used again", async () => {
  const cluster = await filled(1, { ...two, tickMs: 500 });
  await checkDone(cluster, (await reshape(cluster, { type: "remove", shard: ShardId(2) })).id, 1);
  await cluster.pass(retirementMs - 10_000);
  assert.deepEqual(idsOf(cluster), [0, 1, 2]);
  await untilOnly(cluster, [0, 1]);
  await checkDone(cluster, (await add(cluster, 1)).id, 2);
  assert.deepEqual(idsOf(cluster), [0, 1, 3]);
});

test("a new leader of the meta shard neither prolongs nor shortens the ten minutes", async () => {
  const cluster = await filled(3, { ...two, tickMs: 500 });
  await checkDone(cluster, (await reshape(cluster, { type: "remove", shard: ShardId(2) })).id, 1);
  await cluster.pass(retirementMs / 2);
  cluster.machine(leaderOf(cluster, metaShard)).end("power");
  await cluster.pass(retirementMs / 2 - 10_000);
  assert.deepEqual(idsOf(cluster), [0, 1, 2]);
  await cluster.pass(30_000);
  assert.deepEqual(idsOf(cluster), [0, 1]);
});

const moments: Readonly<
  Record<string, (cluster: ScriptedCluster, job: Reconfiguration) => boolean>
> = {
  "it is named": (_, { ring }) => ring?.shards.length === 1,
  "it leads the group": ({ nodes }) =>
    nodes.some(({ multiRaft }) => multiRaft.replica(ShardId(3))?.raft.isLeader),
  "the group grows": (_, { moves }) => moves[0]?.state === "moving",
  "arcs begin to move": (_, { ring }) => ring?.attempt?.move !== undefined,
  "the first arcs are published": (cluster) => newestMap(cluster).shards.filter(hasKeys).length > 2,
};

for (const [moment, isNow] of Object.entries(moments)) {
  test(`a new shard survives a power loss of its first node and of the mover when ${moment}`, async () => {
    const cluster = await filled(3);
    const { id } = await add(cluster, 1);
    await cluster.until(() => isNow(cluster, jobOf(cluster, id)), moveMs);
    const first = newestMap(cluster).shards[3]?.voters[0] ?? assert.fail();
    const victims = [...new Set([first, leaderOf(cluster, metaShard)])];
    victims.forEach((name) => cluster.machine(name).end("power"));
    await cluster.pass(500);
    await Promise.all(victims.map((name) => cluster.machine(name).start()));
    await cluster.until(() => cluster.node("n1").meta.reconfigurations.length > 0, moveMs);
    await checkDone(cluster, id, 3);
    checkGroups(cluster, 3);
  });
}

test("a new shard whose first node stays away is replaced, and that node deletes it later", async () => {
  const cluster = await filled(4);
  const { id } = await add(cluster, 1);
  await cluster.until(
    () => moments["it leads the group"]?.(cluster, jobOf(cluster, id)) === true,
    moveMs,
  );
  const first = cluster.machine(leaderOf(cluster, ShardId(3)));
  first.end("killed");
  assert.deepEqual((await ended(cluster, id)).ring?.shards, [4]);
  await first.start();
  await untilOnly(cluster, [0, 1, 2, 4]);
  await checkDone(cluster, id, 3);
});

test("a job waits for a node that a new shard needs, and cancelling removes the empty shards", async () => {
  const cluster = await filled(3);
  cluster.machine("n3").end("killed");
  await cluster.pass(3000);
  const { id } = await add(cluster, 2);
  await cluster.until(
    () => /2 shards need 3 voters, but n3 is down/.test(jobOf(cluster, id).waiting ?? ""),
    moveMs,
  );
  await cancel(cluster, id);
  assert.equal((await ended(cluster, id)).state, "cancelled");
  assert.deepEqual(idsOf(cluster), [0, 1, 2]);
  await untilOnly(cluster, [0, 1, 2]);
});

test("cancelling keeps the finished moves, and a later job evens the shares out", async () => {
  const cluster = await filled(3);
  const { id } = await add(cluster, 6);
  await cluster.until(() => jobOf(cluster, id).ring?.transfers[0]?.state === "done", moveMs);
  await cancel(cluster, id);
  const { state, ring } = await ended(cluster, id);
  const takers = new Set(
    ring?.transfers.filter((each) => each.state === "done").map(({ to }) => to),
  );
  assert.deepEqual([state, idsOf(cluster)], ["cancelled", [0, 1, 2, ...takers]]);
  await checkFilled(cluster, keys);
  for (const shard of takers) {
    await ended(cluster, (await reshape(cluster, { type: "remove", shard })).id);
  }
  await checkDone(cluster, id + takers.size, 2);
});

test("it is too late to cancel a job whose last move is released", async () => {
  const cluster = await filled(3);
  const { id } = await reshape(cluster, { type: "remove", shard: ShardId(2) });
  const mover = leaderOf(cluster, metaShard);
  await cluster.until(() => cluster.node(mover).meta.map?.shards[2]?.retired === true, moveMs);
  const refusal = ask(cluster, mover, (requests, deadlineMs) =>
    requests.cancel(id, deadlineMs).catch(String),
  );
  assert.match(String(await refusal), /too late to cancel the move from shard 2 to shard 1/);
  await checkDone(cluster, id, 1);
});

test("a drain and the replacement of a dead node go on beside new shards", async () => {
  const cluster = await filled(5, { shards: 2, replaceAfterMs: 2000 });
  const { id } = await add(cluster, 3);
  const drain = await ask(cluster, "n1", (requests, deadlineMs) =>
    requests.vacate(NodeId("n4"), false, deadlineMs),
  );
  await cluster.until(() => jobOf(cluster, id).moves.length > 0, moveMs);
  cluster.machine("n5").end("killed");
  await checkDone(cluster, id, 5);
  assert.equal((await ended(cluster, drain.id)).state, "done");
  const isRescued = () =>
    newestMap(cluster).shards.every(({ voters }) => voters.toSorted().join() === "n1,n2,n3");
  await cluster.until(isRescued, 3 * moveMs);
});
