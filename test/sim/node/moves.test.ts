import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import {
  ask,
  change,
  checkGroups,
  ended,
  leaderOf,
  moveMs,
  replicaCounts,
  start,
  votersOf,
} from "./moving.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const shard = ShardId(1);

test("a node deletes the replica of a move that was cancelled before it began to copy", async () => {
  const cluster = await ScriptedCluster.start(4, { shards: 1, replicationFactor: 3 });
  const before = votersOf(cluster, shard);
  const spare = cluster.machines.find(({ id }) => !before.includes(id))?.id ?? assert.fail();
  const place = (voters: readonly NodeId[]) =>
    change(cluster, { type: "setReplicas", replicas: [{ id: shard, voters, learners: [] }] });
  await place([...before.slice(0, 2), spare]);
  const replica = () => cluster.node(spare).multiRaft.replica(shard);
  await cluster.until(() => replica() !== null, moveMs);
  await place(before);
  await cluster.until(() => replica() === null, moveMs);
});

test("a node deletes a replica whose group had an outage right after it had left", async () => {
  const cluster = await start(4, { shards: 1 });
  const before = votersOf(cluster, shard);
  const leaver = before.find((id) => id !== leaderOf(cluster, shard)) ?? assert.fail();
  const others = cluster.machines.filter(({ id }) => id !== leaver);
  const voters = others.map(({ id }) => id);
  await change(cluster, { type: "setReplicas", replicas: [{ id: shard, voters, learners: [] }] });
  const replica = () => cluster.node(leaver).multiRaft.replica(shard);
  await cluster.until(() => replica()?.isMember === false, moveMs);
  others.forEach((machine) => machine.end("killed"));
  await cluster.pass(4000);
  assert.notEqual(replica(), null, "no majority has confirmed the removal");
  for (const machine of others) {
    await machine.start();
  }
  await cluster.until(() => replica() === null, moveMs);
});

test("a node answers reads of a shard that was moved away while the node was cut off", async () => {
  const cluster = await ScriptedCluster.start(4, { shards: 1, replicationFactor: 3 });
  const before = votersOf(cluster, shard);
  const spare = cluster.machines.find(({ id }) => !before.includes(id))?.id ?? assert.fail();
  const away = before.find((id) => id !== "n1") ?? assert.fail();
  const others = cluster.machines.map(({ id }) => id).filter((id) => id !== away);
  others.forEach((id) => {
    cluster.network.cut(id, away);
    cluster.network.cut(away, id);
    cluster.network.memory.reset(id, away);
  });
  const voters = before.map((id) => (id === away ? spare : id));
  await change(cluster, { type: "setReplicas", replicas: [{ id: shard, voters, learners: [] }] });
  const replicaOf = (id: NodeId) => cluster.node(id).multiRaft.replica(shard);
  await cluster.until(() => {
    const leader = others.map(replicaOf).find((replica) => replica?.raft.isLeader);
    return leader?.raft.configuration.voters.join() === [...voters].sort().join();
  }, moveMs);
  await cluster.until(() => replicaOf(away)?.raft.leader === null, moveMs);
  others.forEach((id) => cluster.network.mend(id, away));
  const epoch = cluster.node("n1").meta.map?.epoch;
  await cluster.until(() => cluster.node(away).meta.map?.epoch === epoch, moveMs);
  assert.notEqual(replicaOf(away), null, "the replica has not learned of its removal yet");
  const key = Buffer.from("k");
  await cluster.run(
    away,
    ({ router }) =>
      router.query(key, { type: "get", key }, { type: "linearizable" }, cluster.context(away)),
    200,
  );
});

test("the leader of a group leaves it only after another voter has taken over", async () => {
  const cluster = await ScriptedCluster.start(4, { shards: 1, replicationFactor: 3 });
  const before = votersOf(cluster, shard);
  const spare = cluster.machines.find(({ id }) => !before.includes(id))?.id ?? assert.fail();
  const raftOf = (id: NodeId) => cluster.node(id).multiRaft.replica(shard)?.raft;
  const leader = before.find((id) => raftOf(id)?.isLeader) ?? assert.fail();
  const voters = before.map((id) => (id === leader ? spare : id));
  await change(cluster, { type: "setReplicas", replicas: [{ id: shard, voters, learners: [] }] });
  await cluster.until(() => {
    const configuration = raftOf(leader)?.configuration;
    const isLeaving = configuration !== undefined && configuration.votersOutgoing.length > 0;
    assert.ok(!isLeaving || raftOf(leader)?.isLeader !== true, "the old leader changes the group");
    return raftOf(leader) === undefined;
  }, moveMs);
  assert.deepEqual(raftOf(spare)?.configuration.voters, [...voters].sort());
});

test("a drained node has no replicas and no leaderships, and stays a member", async () => {
  const cluster = await start(5);
  const job = await ask(cluster, "n3", (requests, at) => requests.vacate(NodeId("n2"), false, at));
  const { state, moves } = await ended(cluster, job.id);
  assert.equal(state, "done");
  assert.ok(moves.length > 0 && moves.every((move) => move.state === "done"));
  assert.equal(replicaCounts(cluster)["n2"], 0);
  checkGroups(cluster, 3);
  const again = await ask(cluster, "n1", (requests, at) =>
    requests.vacate(NodeId("n2"), false, at),
  );
  assert.deepEqual((await ended(cluster, again.id)).moves, [], "there is nothing left to move");
});

test("a removed node stops, and leaves the map when no group contains it", async () => {
  const cluster = await start(5);
  const job = await ask(cluster, "n2", (requests, at) => requests.vacate(NodeId("n2"), true, at));
  const isListed = (): boolean =>
    cluster.node("n1").meta.map?.nodes.some(({ id }) => id === "n2") ?? true;
  await cluster.until(() => {
    const raftsOfOthers = cluster.nodes
      .flatMap(({ multiRaft }) => [...multiRaft.replicas()])
      .filter(({ raft }) => raft.isLeader);
    const members = raftsOfOthers.flatMap(({ raft }) => {
      const { voters, votersOutgoing, learners } = raft.configuration;
      return [...voters, ...votersOutgoing, ...learners];
    });
    assert.ok(isListed() || !members.includes(NodeId("n2")), "n2 is still a member of a group");
    return !isListed();
  }, 3 * moveMs);
  assert.equal((await ended(cluster, job.id)).state, "done");
  assert.ok(!cluster.machine("n2").isUp, "its process has stopped by itself");
});

test("a dead node is replaced, and becomes a spare when it returns", async () => {
  const cluster = await start(5);
  cluster.machine("n4").end("killed");
  await cluster.until(() => cluster.node("n1").meta.reconfigurations.length > 0, moveMs);
  const { state, kind } = await ended(cluster, 1);
  assert.deepEqual([state, kind], ["done", "replace"]);
  checkGroups(cluster, 3);
  await cluster.machine("n4").start();
  const stateOf = (): string | undefined =>
    cluster.node("n1").meta.map?.nodes.find(({ id }) => id === "n4")?.state;
  await cluster.until(() => stateOf() === "active" && replicaCounts(cluster)["n4"] === 0, moveMs);
});

test("without a spare node no group shrinks, and the job reports what is missing", async () => {
  const cluster = await start(3);
  const before = cluster.node("n1").meta.map?.shards;
  cluster.machine("n3").end("killed");
  await cluster.until(() => cluster.node("n1").meta.reconfigurations.length > 0, moveMs);
  await cluster.until(() => cluster.node("n1").meta.reconfigurations[0]?.waiting !== null, moveMs);
  assert.match(
    cluster.node("n1").meta.reconfigurations[0]?.waiting ?? "",
    /no other active node .* add a node/,
  );
  assert.deepEqual(cluster.node("n1").meta.map?.shards, before);
  await cluster.machine("n3").start();
  assert.equal((await ended(cluster, 1)).state, "cancelled");
});
