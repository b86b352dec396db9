import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import type { ServiceError } from "../../../server/base/api/errors.ts";
import type { Config } from "../../../server/base/config/config.ts";
import { lossOf } from "../../../server/routing/failures.ts";
import { make } from "../../support/shard-harness.ts";
import { todayMs } from "./machine.ts";
import { isSettled, ScriptedCluster } from "./scripted-cluster.ts";
import { text } from "./simulated-door.ts";

const key = Buffer.from("k");
const timeoutMs = 30_000;

/** A cluster with the value "old", and functions that stop, copy and start its nodes. */
async function start(count = 3, replicationFactor = count, config: Partial<Config> = {}) {
  const cluster = await ScriptedCluster.start(count, { shards: 1, replicationFactor, ...config });
  cluster.machines.forEach((each) => (each.startOfTimeMs = todayMs));
  const notes: string[] = [];
  cluster.onNote = (note) => notes.push(note);
  const scene = {
    cluster,
    hasLogged: (pattern: RegExp) => notes.some((note) => pattern.test(note)),
    write: (name: string, value: string) =>
      cluster.run(
        name,
        (node) => node.router.execute(key, make.put("k", value), cluster.context(name), null),
        timeoutMs,
      ),
    read: (name: string, type: "linearizable" | "stale" = "linearizable") =>
      cluster.run(
        name,
        (node) =>
          node.router.query(key, { type: "get", key }, { type }, cluster.context(name)).then(
            ({ value }) => (value.type === "get" && value.record ? text(value.record.value) : ""),
            (error: unknown) => (error as ServiceError).code,
          ),
        timeoutMs,
      ),
    stop: (...names: string[]) => names.forEach((name) => cluster.machine(name).end("killed")),
    run: async (...names: string[]) => {
      await Promise.all(names.map((name) => cluster.machine(name).start()));
      await cluster.pass(100);
    },
    /** Copies a disk. The result stops the node, and puts the copy back. */
    snapshot: (name: string) => {
      const { disk } = cluster.machine(name);
      const copy = disk.copy();
      return () => {
        scene.stop(name);
        disk.rollBack(copy);
      };
    },
    accept: (acceptOldCopy = true) =>
      cluster.machines.forEach((each) => each.configure({ acceptOldCopy })),
    /** Waits until all nodes vote in all shards, and returns the value that each one has. */
    values: async () => {
      const isWhole = () =>
        cluster.machines.every(isSettled) &&
        cluster.nodes.every(({ multiRaft }) =>
          [...multiRaft.replicas()].every(
            ({ canServe, raft }) =>
              canServe && raft.configuration.voters.length === replicationFactor,
          ),
        );
      await cluster.until(isWhole, timeoutMs);
      await cluster.pass(1000);
      const values = [];
      for (const { id } of cluster.machines) {
        values.push(await scene.read(id, "stale"));
      }
      return values.join();
    },
  };
  await scene.write("n1", "old");
  await cluster.pass(1000);
  return scene;
}

for (const later of ["start", "turn"]) {
  test(`an old copy forms no majority with a node that has seen a later ${later} of it`, async () => {
    const { cluster, snapshot, stop, run, write, read, values, hasLogged } = await start();
    const rollBack = snapshot("n2");
    if (later === "start") {
      stop("n2");
      await run("n2");
    } else {
      await write("n1", "old");
    }
    await cluster.pass(1000);
    stop("n3");
    await write("n1", "new");
    stop("n1");
    rollBack();
    // Starts and turns of the copy must not make up for those that it lacks.
    for (let starts = 0; starts < 20; starts++) {
      await run("n2");
      stop("n2");
    }
    await run("n2", "n3");
    await cluster.pass(10_000);
    assert.equal(await read("n3"), "no_leader");
    assert.equal(await read("n2", "stale"), "no_leader");
    assert.ok(hasLogged(/^n2 this data directory is an old copy.*shards 0, 1 .*--accept-old-copy/));
    await run("n1");
    assert.equal(await values(), "new,new,new");
  });
}

test("an old copy remembers that it is old when its witness is gone", async () => {
  const { cluster, snapshot, stop, run, write, read } = await start();
  const rollBack = snapshot("n2");
  stop("n3");
  await write("n1", "new");
  rollBack();
  await run("n2");
  await cluster.pass(1000);
  stop("n1", "n2");
  await run("n2", "n3");
  await cluster.pass(10_000);
  assert.equal(await read("n3"), "no_leader");
});

test("an old copy returns to running nodes that have met later starts, also twice", async () => {
  const { cluster, snapshot, stop, run, write, values } = await start();
  for (const [at, rollBack] of [snapshot("n2"), snapshot("n2")].entries()) {
    stop("n2");
    cluster.machine("n2").disk.incarnationStep = 1e9;
    await run("n2");
    await write("n2", `v${at}`);
    rollBack();
    await run("n2");
    await cluster.pass(1000);
    assert.equal(await values(), `v${at},v${at},v${at}`);
  }
});

test("the old copy of one of two voters catches up from the other one", async () => {
  const { cluster, snapshot, run, write, values } = await start(2);
  const rollBack = snapshot("n2");
  await write("n1", "new");
  rollBack();
  await run("n2");
  await cluster.pass(1000);
  assert.equal(await values(), "new,new");
});

test("nodes that were put back to different moments wait for the operator's word", async () => {
  const { cluster, snapshot, stop, run, write, read, values, accept, hasLogged } = await start();
  const early = [snapshot("n2"), snapshot("n3")];
  await write("n1", "middle");
  await cluster.pass(1000);
  const late = snapshot("n1");
  await write("n1", "new");
  [...early, late].forEach((rollBack) => rollBack());
  await run("n1", "n2", "n3");
  await cluster.pass(10_000);
  assert.equal(await read("n1"), "no_leader");
  for (const name of ["n1", "n2"]) {
    const { message } = lossOf(ShardId(1), cluster.node(name).majorities) ?? assert.fail();
    assert.match(message, /n2, n3 have started from old copies.*--accept-old-copy/);
    assert.doesNotMatch(message, /is gone|without the shard's data|cannot reach n[23]/);
  }
  assert.equal(hasLogged(/is gone/), false);
  stop("n1", "n2", "n3");
  accept();
  await run("n1", "n2", "n3");
  assert.match(await values(), /^(old|middle),\1,\1$/);
});

for (const isFlagKept of [false, true]) {
  test(`a node that starts after a decision joins as an empty one${isFlagKept ? ", also if the flag stays" : ""}`, async () => {
    const { cluster, snapshot, stop, run, write, values, accept } = await start();
    // The second rollback returns to a time before the first decision, which only n3 then has.
    const rollBacks = [1, 2].map(() => [snapshot("n1"), snapshot("n2")]);
    for (const [at, rollBack] of rollBacks.entries()) {
      stop("n1", "n2", "n3");
      accept(false);
      await run("n1", "n2", "n3");
      await write("n1", "unwanted");
      await cluster.run(
        "n1",
        ({ reconfigurations }) => reconfigurations.namespaces.put(`unwanted-${at}`, {}),
        timeoutMs,
      );
      await cluster.pass(500);
      stop("n3");
      rollBack.forEach((each) => each());
      accept();
      await run("n1", "n2");
      await write("n1", `new ${at}`);
      stop("n1", "n2");
      accept(isFlagKept);
      await run("n3", "n2");
      await cluster.pass(4000);
      await run("n1");
      assert.equal(await values(), Array(3).fill(`new ${at}`).join());
      const shardCounts = cluster.nodes.map(({ meta }) => meta.newestMap?.shards.length);
      assert.deepEqual(shardCounts, [2, 2, 2]);
    }
    assert.deepEqual(cluster.refusals, []);
  });
}

test("copies of one moment need no word", async () => {
  const { snapshot, run, write, values, hasLogged } = await start();
  const copies = ["n1", "n2", "n3"].map(snapshot);
  await write("n1", "new");
  copies.forEach((rollBack) => rollBack());
  await run("n1", "n2", "n3");
  assert.equal(await values(), "old,old,old");
  assert.equal(hasLogged(/old copy/), false);
});

test("a node that returns with a write that the others lack stops, and keeps it", async () => {
  const { cluster, snapshot, stop, run, write, values, accept } = await start();
  const rollBack = snapshot("n2");
  stop("n3");
  await write("n1", "acknowledged");
  await cluster.pass(2000);
  stop("n1");
  rollBack();
  await run("n2", "n3");
  await write("n3", "other");
  await run("n1");
  await cluster.until(() => cluster.refusals.length > 0, timeoutMs);
  assert.match(cluster.refusals[0] ?? "", /^n1: n1 has acknowledged writes of shard 1 that its/);
  stop("n1", "n2");
  accept();
  await run("n1", "n2");
  await cluster.pass(1000);
  assert.equal(await values(), "other,other,other");
});

for (const way of ["a snapshot", "its removal", "the repair of its damage"]) {
  test(`a replica with a write that the others lack does not give way to ${way}`, async () => {
    const short = { logRetainedEntries: 4, logRetainedBytes: 2000, logDiskBytes: 0 };
    const { cluster, snapshot, stop, run, write } = await start(3, 3, short);
    const shard = ShardId(1);
    if (way === "its removal") {
      cluster.add("n4", "n2");
      await run("n4");
      await cluster.pass(500);
      stop("n4");
    }
    const rollBack = snapshot("n2");
    stop("n3");
    await write("n1", "acknowledged");
    await cluster.pass(2000);
    stop("n1");
    rollBack();
    await run("n2", "n3");
    for (let at = 0; at < 30; at++) {
      await write("n3", "other");
    }
    if (way === "its removal") {
      await run("n4");
      const replicas = [{ id: shard, voters: ["n2", "n3", "n4"].map(NodeId), learners: [] }];
      const change = { type: "setReplicas", replicas } as const;
      await cluster.run(
        "n3",
        ({ meta }) => meta.propose({ type: "change", change, ifEpoch: null }),
        timeoutMs,
      );
      await cluster.pass(2000);
    }
    await cluster.pass(2000);
    const { disk } = cluster.machine("n1");
    // Otherwise n2 would learn that it is old, and leave the others without a majority.
    disk.seen.clear();
    if (way === "the repair of its damage") {
      disk.loseFolders(["log"]);
      disk.hasRotted = true;
    }
    await run("n1");
    await cluster.until(() => cluster.refusals.length > 0, timeoutMs);
    await cluster.pass(2000);
    assert.ok(cluster.refusals.some((it) => it.includes("acknowledged writes of shard 1 ")));
    const found = cluster.node("n1").replicas.machine(shard)?.query({ type: "get", key });
    const value = found?.type === "get" && found.record ? text(found.record.value) : "";
    assert.equal(value, way === "the repair of its damage" ? "" : "acknowledged");
  });
}

test("a replica with a write that the others lack does not take its state for a wrong one", async () => {
  const { cluster, snapshot, stop, run, write } = await start();
  const rollBack = snapshot("n2");
  stop("n3");
  await write("n1", "acknowledged");
  await cluster.pass(2000);
  stop("n1");
  rollBack();
  await run("n2", "n3");
  await cluster.pass(4000);
  // The leader's no-op has the index of the write. Only its digest gets through to n1.
  const shard = ShardId(1);
  cluster.machine("n1").disk.seen.clear();
  cluster.machine("n1").missesEntries = () => true;
  await run("n1");
  const replica = cluster.node("n1").multiRaft.replica(shard) ?? assert.fail();
  await cluster.until(() => replica.isOutOfService, timeoutMs);
  await cluster.pass(3000);
  assert.equal(replica.isStopped, false);
});

test("an old copy elects no second leader for a term that it has forgotten", async () => {
  const { cluster, snapshot, stop, run, write } = await start();
  const rollBack = snapshot("n2");
  stop("n1", "n2", "n3");
  await run("n1", "n2");
  await write("n1", "acknowledged");
  await cluster.pass(2000);
  stop("n1");
  rollBack();
  await run("n2", "n3");
  await write("n3", "other");
  await cluster.pass(2000);
  await run("n1");
  await cluster.until(() => cluster.refusals.length > 0, timeoutMs);
  assert.match(cluster.refusals[0] ?? "", /has acknowledged writes of shard/);
});

test("a process that has gone back with its memory stops", async () => {
  const { cluster } = await start();
  const n1 = NodeId("n1");
  const n2 = NodeId("n2");
  const { seen } = cluster.machine(n1).disk;
  const watermark = seen.get(n2) ?? assert.fail();
  seen.set(n2, { ...watermark, turn: watermark.turn + 10 });
  cluster.network.memory.reset(n1, n2);
  await cluster.until(() => cluster.refusals.length > 0, timeoutMs);
  assert.match(cluster.refusals[0] ?? "", /^n2: the process of n2 has gone back/);
});

for (const isRestarted of [false, true]) {
  test(`a copy from before the others joined does not serve alone${isRestarted ? ", also after a restart without a map" : ""}`, async () => {
    const { cluster, snapshot, stop, run, write, read, values } = await start(1, 3);
    const rollBack = snapshot("n1");
    for (const name of ["n2", "n3"]) {
      cluster.add(name, "n1");
      await run(name);
    }
    await cluster.pass(10_000);
    await values();
    await write("n1", "new");
    rollBack();
    await cluster.pass(1000);
    await run("n1");
    await cluster.pass(2500);
    assert.notEqual(await read("n1"), "old");
    if (isRestarted) {
      await cluster.until(() => !cluster.machine("n1").disk.isOldCopy, timeoutMs);
      stop("n1");
      await run("n1");
    }
    assert.equal(await values(), "new,new,new");
  });
}
