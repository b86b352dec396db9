import assert from "node:assert/strict";
import { test } from "node:test";
import { nextEra } from "../../../cluster/raft/force.ts";
import { isBanned } from "../../../cluster/sharding/ban.ts";
import { metaShard, NodeId, recoveryJump, Revision, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { Config } from "../../../server/base/config/config.ts";
import { bareShards, Operator } from "../recovery/operator.ts";
import { ask, ended, place } from "./moving.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const ids = (...names: string[]) => names.map(NodeId);
const first = ShardId(1);

/** Starts a cluster with the key `a`, and ends the nodes in `lost`. */
async function afterLoss(count: number, lost: readonly string[], config: Partial<Config> = {}) {
  const cluster = await ScriptedCluster.start(count, {
    shards: 1,
    replicationFactor: 3,
    ...config,
  });
  const operator = new Operator(cluster);
  await cluster.pass(1000);
  assert.ok(await operator.put("n1", "a", "kept"));
  await cluster.pass(500);
  lost.forEach((name) => cluster.machine(name).end("power"));
  await cluster.pass(3000);
  return { cluster, operator };
}

function accepted<T>(result: T | ServiceError): T {
  return result instanceof ServiceError ? assert.fail(result.message) : result;
}

function assertRefused(result: unknown, text: RegExp): void {
  assert.ok(result instanceof ServiceError, JSON.stringify(result));
  assert.equal(result.code, "cluster_refuses");
  assert.match(result.message, text);
}

const banned = (cluster: ScriptedCluster) =>
  cluster
    .node("n1")
    .meta.map?.nodes.filter(isBanned)
    .map(({ id }) => id);

test("nothing is recovered while a majority is alive, or after a node has returned", async () => {
  const { cluster, operator } = await afterLoss(3, ["n3"]);
  assert.deepEqual(await operator.plan("n1"), {
    id: null,
    bans: [],
    promotes: [],
    shards: [],
    lostKeys: [],
    openTransactions: 0,
  });
  cluster.machine("n2").end("power");
  await cluster.pass(3000);
  const plan = accepted(await operator.plan("n1"));
  assert.deepEqual(plan.bans, ["n2", "n3"]);
  assert.deepEqual(await operator.plan("n1"), plan);
  assertRefused(await operator.apply("n1", "0123456789ab"), /no such plan/);
  await cluster.machine("n2").start();
  await cluster.pass(3000);
  assertRefused(await operator.apply("n1", plan.id), /every shard has a majority/);
  cluster.machine("n2").end("power");
  await cluster.pass(3000);
  assertRefused(await operator.apply("n1", plan.id), /has changed since plan/);
  assert.deepEqual(banned(cluster), []);
});

test("a node that another survivor still hears is not lost", async () => {
  const { cluster, operator } = await afterLoss(5, ["n4", "n5"], { replicationFactor: 5 });
  operator.part(ids("n1"), ids("n3"));
  await cluster.pass(5000);
  assertRefused(await operator.plan("n1"), /n3 does not answer n1, but it runs/);
});

test("epochs jump, locks and claims end, and other nodes bring the redundancy back", async () => {
  const { cluster, operator } = await afterLoss(3, []);
  const execute = async (owner: string) => {
    const key = Buffer.from("a");
    const take = { type: "take", key, owner, ttlMs: 5000 } as const;
    const context = cluster.context("n1");
    const served = cluster.run(
      "n1",
      ({ router }) => router.execute(key, take, context, null),
      9000,
    );
    return (await served).value.result.type;
  };
  assert.equal(await execute("old"), "taken");
  assert.ok(await operator.lock("n1", "lock", "old"));
  await cluster.pass(200);
  ["n2", "n3"].forEach((name) => cluster.machine(name).end("power"));
  await cluster.pass(1000);
  accepted(await operator.recover("n1"));
  const { meta, replicas } = cluster.node("n1");
  assert.ok((meta.map?.epoch ?? 0) > recoveryJump);
  assert.ok((meta.access?.epoch ?? 0) >= recoveryJump);
  const query = { type: "locks", prefix: Buffer.of(), start: null, limit: 9 } as const;
  const listed = await cluster.run("n1", async () => replicas.machine(first)?.query(query), 1000);
  assert.deepEqual(listed?.type === "locks" && listed.locks, []);
  assert.equal(await execute("new"), "taken");
  await Promise.all(["n4", "n5"].map((name) => cluster.add(name, "n1").start()));
  await cluster.until(() => operator.isRedundant(3), 60_000);
  for (const id of ids("n2", "n3")) {
    const job = await ask(cluster, "n1", (requests, at) => requests.vacate(id, true, at));
    assert.equal((await ended(cluster, job.id)).state, "done");
  }
  assert.deepEqual(banned(cluster), []);
  // The new replicas have the end of the locks from a snapshot.
  cluster.machine("n1").end("power");
  await cluster.pass(2000);
  assert.ok(await operator.lock("n4", "lock", "new"));
  assert.equal(await operator.get("n5", "a"), "kept");
});

test("the same plan can be applied again, whenever all survivors lose power", async () => {
  for (const delayMs of [0.5, 1.2, 2, 4, 55, 250, 700]) {
    const lost = ["n3", "n4", "n5"];
    const { cluster, operator } = await afterLoss(5, lost, { replicationFactor: 5 });
    const { id } = accepted(await operator.plan("n2"));
    operator.begin("n2", id ?? "", []);
    await cluster.pass(delayMs);
    const survivors = ["n1", "n2"].map((name) => cluster.machine(name));
    survivors.forEach((machine) => machine.end("power"));
    await Promise.all(survivors.map((machine) => machine.start()));
    await cluster.pass(3000);
    assert.deepEqual(accepted(await operator.apply("n1", id)).banned, lost, `${delayMs} ms`);
    assert.ok(await operator.lock("n2", "lock", "first"));
    accepted(await operator.apply("n2", id));
    assert.equal(await operator.lock("n2", "lock", "second"), null, "a repetition ends no lock");
    assert.equal(await operator.get("n2", "a"), "kept");
  }
});

test("another survivor gives up its log for the new leader, and for nobody else", async () => {
  const { cluster, operator } = await afterLoss(5, ["n3", "n4", "n5"], { replicationFactor: 5 });
  const { shards } = accepted(await operator.plan("n1"));
  const chosen = shards.find(({ shard }) => shard === first)?.survivor?.node ?? assert.fail();
  const other = NodeId(chosen === "n1" ? "n2" : "n1");
  const { multiRaft } = cluster.node(other);
  const old = multiRaft.replica(first) ?? assert.fail();
  const { term } = old.raft;
  const answer = { type: "HeartbeatResponse", from: chosen, to: other, round: 0 } as const;
  multiRaft.inbox.onFrame(chosen, {
    ...{ requests: [], responses: [], digests: [], leads: [], floor: Revision(0), epoch: 0 },
    ...{ isStopping: false, isDiskLow: false, needsLongLog: false, sentMs: 0, echoMs: 0 },
    messages: [{ shard: first, message: { ...answer, term: nextEra(term) } }],
  });
  assert.deepEqual([old.isStopped, old.raft.term], [false, term]);
  accepted(await operator.recover("n1"));
  await cluster.until(() => operator.isRedundant(2), 20_000);
  assert.ok(old.raft.term >= nextEra(term));
  assert.ok(cluster.node(other).replicas.machine(first)?.get(Buffer.from("a")));
});

test("wiped voters are never the survivor, and shard 0 keeps its history", async () => {
  const { cluster, operator } = await afterLoss(5, []);
  await place(cluster, first, ids("n1", "n2", "n5"));
  for (const machine of ["n1", "n2"].map((name) => cluster.machine(name))) {
    machine.end("power");
    machine.disk.wipe();
    await machine.start();
  }
  await cluster.pass(10_000);
  const { shards } = accepted(await operator.plan("n3"));
  assert.deepEqual(
    shards.map(({ shard, survivor, lostVoters }) => [shard, survivor?.node, lostVoters]),
    [[1, "n5", ["n1", "n2"]]],
  );
  accepted(await operator.recover("n3"));
  assert.ok((cluster.node("n3").multiRaft.replica(metaShard)?.raft.term ?? 0) < recoveryJump);
  assert.equal(await operator.get("n3", "a"), "kept");
});

test("a shard without a survivor starts empty only by name", async () => {
  const { cluster, operator } = await afterLoss(3, [], { replicationFactor: 1 });
  await place(cluster, first, ids("n3"));
  await cluster.pass(5000);
  const holder = cluster.machines.find(({ process }) => process?.node.multiRaft.replica(first));
  const via = holder?.id === "n1" ? "n2" : "n1";
  holder?.end("power");
  await cluster.pass(3000);
  const plan = accepted(await operator.plan(via));
  assert.deepEqual(bareShards(plan), [1]);
  assertRefused(await operator.apply(via, plan.id), /--empty 1$/);
  assertRefused(await operator.apply(via, plan.id, [metaShard, first]), /not 0$/);
  assert.equal(cluster.node(via).meta.recovery, null);
  accepted(await operator.apply(via, plan.id, [first]));
  assert.equal(await operator.get(via, "a"), null);
  assert.ok(((await operator.put(via, "a", "new")) ?? 0) > recoveryJump);
});

test("a survivor whose store was once damaged can start a shard empty", async () => {
  const { cluster, operator } = await afterLoss(4, ["n1"]);
  cluster.machine("n1").disk.loseFolders(["log"]);
  await cluster.machine("n1").start();
  await cluster.pass(5000);
  assert.ok(cluster.node("n1").replicas.store.hasLostTurns);
  await place(cluster, first, ids("n2", "n3", "n4"));
  await cluster.pass(5000);
  ["n2", "n3", "n4"].forEach((name) => cluster.machine(name).end("power"));
  await cluster.pass(3000);
  accepted(await operator.recover("n1"));
  assert.ok(await operator.put("n1", "a", "new"));
});

test("a node that was lost during its drain gets the map when it returns empty", async () => {
  const { cluster, operator } = await afterLoss(3, []);
  await ask(cluster, "n1", (requests, at) => requests.vacate(NodeId("n3"), false, at));
  await cluster.pass(500);
  for (const machine of [cluster.machine("n2"), cluster.machine("n3")]) {
    machine.end("power");
    machine.disk.wipe();
  }
  await Promise.all(["n2", "n3"].map((name) => cluster.machine(name).start()));
  await cluster.pass(1000);
  accepted(await operator.recover("n1"));
  await cluster.until(() => cluster.node("n3").meta.map !== null, 10_000);
  assert.equal(await operator.get("n3", "a"), "kept");
});

test("a recovery waits for a node that it has admitted with an empty directory", async () => {
  const { cluster, operator } = await afterLoss(3, ["n2", "n3"]);
  const n2 = cluster.machine("n2");
  const n3 = cluster.machine("n3");
  const id = accepted(await operator.plan("n1")).id ?? "";
  // A deadline that has passed ends the request between shard 0 and the data shard.
  const { loop, node } = cluster.process("n1");
  loop.enter("io", () => void node.recovery.apply(id, [], 0).catch(() => {}));
  await cluster.pass(3000);
  assert.deepEqual(banned(cluster), ["n2", "n3"]);
  [n2, n3].forEach(({ disk }) => disk.wipe());
  await Promise.all([n2.start(), n3.start()]);
  await cluster.pass(10_000);
  assert.deepEqual(banned(cluster), []);
  n3.end("killed");
  await cluster.pass(1000);
  assertRefused(await operator.apply("n1", id), /n3 does not answer/);
  operator.begin("n1", id, []);
  await cluster.pass(200);
  await n3.start();
  await cluster.pass(5000);
  assert.equal(await operator.get("n1", "a"), "kept");
});

test("a node without a cluster map lets the command try again", async () => {
  const { cluster, operator } = await afterLoss(3, ["n2", "n3"]);
  cluster.machine("n2").disk.wipe();
  void cluster.machine("n2").start();
  await cluster.pass(1000);
  await assert.rejects(cluster.node("n2").recovery.plan(), { code: "starting" });
  accepted(await operator.plan("n1"));
});
