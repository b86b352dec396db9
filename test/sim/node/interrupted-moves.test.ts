import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import {
  ask,
  change,
  checkGroups,
  ended,
  jobOf,
  leaderOf,
  moveMs,
  place,
  start,
  votersOf,
} from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

// Each of these tests reproduces the conditions of a bug in another system.

const shard = ShardId(1);

function drain(cluster: ScriptedCluster, through: string, name: string) {
  return ask(cluster, through, (requests, at) => requests.vacate(NodeId(name), false, at));
}

/** Returns a node that has no replica of the shard and does not lead the meta shard. */
function spareOf(cluster: ScriptedCluster): NodeId {
  const busy: readonly string[] = [...votersOf(cluster, shard), leaderOf(cluster, ShardId(0))];
  return (
    cluster.machines.find(({ id }) => !busy.includes(id))?.id ?? assert.fail("every node is in use")
  );
}

test("with two of five replicas dead, no live voter leaves before them", async () => {
  const cluster = await start(7, { shards: 1, replicationFactor: 5, replaceAfterMs: 600_000 });
  const stays = [leaderOf(cluster, shard), leaderOf(cluster, ShardId(0)), "n1"];
  const dead = votersOf(cluster, shard)
    .filter((id) => !stays.includes(id))
    .slice(0, 2);
  dead.forEach((id) => cluster.machine(id).end("killed"));
  const reconfigurations = [
    await drain(cluster, "n1", dead[0] ?? ""),
    await drain(cluster, "n1", dead[1] ?? ""),
  ];
  await cluster.until(() => {
    for (const { multiRaft } of cluster.nodes) {
      const raft = multiRaft.replica(shard)?.raft;
      const alive = raft?.configuration.voters.filter((id) => !dead.includes(id)) ?? [];
      assert.ok(
        raft?.isLeader !== true || alive.length >= 3,
        `only the voters ${alive.join()} are alive`,
      );
    }
    return reconfigurations.every(({ id }) => jobOf(cluster, id).state === "done");
  }, 3 * moveMs);
  assert.equal(votersOf(cluster, shard).length, 5);
  assert.ok(!votersOf(cluster, shard).some((id) => dead.includes(id)));
});

test("when the new node dies before it has copied, the job chooses another one", async () => {
  const cluster = await start(5, { shards: 1 });
  const leaving = votersOf(cluster, shard).find((id) => id !== "n1") ?? assert.fail();
  const { id: job } = await drain(cluster, "n1", leaving);
  const target = (): NodeId | undefined =>
    jobOf(cluster, job).moves.find((move) => move.shard === shard && move.state === "moving")
      ?.to[0];
  await cluster.until(() => target() !== undefined, moveMs);
  const first = target() ?? assert.fail();
  cluster.machine(first).end("killed");
  assert.equal((await ended(cluster, job)).state, "done");
  assert.ok(!votersOf(cluster, shard).includes(first));
  checkGroups(cluster, 3);
});

test("a cancelled move is taken back while the new node is away", async () => {
  const cluster = await start(5, { shards: 1, replaceAfterMs: 600_000 });
  const before = votersOf(cluster, shard);
  const leaving = before.find((id) => id !== "n1") ?? assert.fail();
  const { id: job } = await drain(cluster, "n1", leaving);
  const target = (): NodeId | undefined =>
    jobOf(cluster, job).moves.find((move) => move.shard === shard && move.state === "moving")
      ?.to[0];
  await cluster.until(() => target() !== undefined, moveMs);
  cluster.machine(target() ?? assert.fail()).end("killed");
  await ask(cluster, "n1", (requests, at) => requests.cancel(job, at));
  assert.equal((await ended(cluster, job)).state, "cancelled");
  assert.deepEqual(votersOf(cluster, shard), before);
});

test("a group leaves the joint configuration when the new voter dies in it", async () => {
  const cluster = await start(4, { shards: 1, replaceAfterMs: 600_000 });
  const spare = spareOf(cluster);
  const [first, second, third] = votersOf(cluster, shard);
  const raftOf = (id: string) => cluster.machine(id).process?.node.multiRaft.replica(shard)?.raft;
  const voters = [first, second, spare].filter((id) => id !== undefined);
  await change(cluster, { type: "setReplicas", replicas: [{ id: shard, voters, learners: [] }] });
  const isJoint = (): boolean =>
    cluster.machines.some(({ id }) => (raftOf(id)?.configuration.votersOutgoing.length ?? 0) > 0);
  await cluster.until(isJoint, moveMs);
  cluster.machine(spare).end("killed");
  await cluster.until(() => {
    const leader = [first, second, third].find((id) => raftOf(id ?? "")?.isLeader === true);
    return leader !== undefined && raftOf(leader)?.configuration.votersOutgoing.length === 0;
  }, moveMs);
});

test("two drains end although one node dies during its drain and the other drain is cancelled", async () => {
  const cluster = await start(6);
  const [stopped, undone] = ["n5", "n6"];
  const reconfigurations = [
    await drain(cluster, "n1", stopped),
    await drain(cluster, "n1", undone),
  ];
  await cluster.until(
    () =>
      reconfigurations.some(({ id }) =>
        jobOf(cluster, id).moves.some(({ state }) => state === "moving"),
      ),
    moveMs,
  );
  cluster.machine(stopped).end("killed");
  await ask(cluster, "n2", (requests, at) => requests.undrain(NodeId(undone), at));
  const states = [];
  for (const { id } of reconfigurations) {
    states.push((await ended(cluster, id)).state);
  }
  assert.deepEqual(states, ["done", "cancelled"]);
  checkGroups(cluster, 3);
});

test("a request to drain or undrain a node succeeds even through a lagging node", async () => {
  const cluster = await start(5, { shards: 1 });
  const leader = leaderOf(cluster, ShardId(0));
  const leaving = spareOf(cluster);
  const lagging = cluster.machines.find(({ id }) => id !== leader && id !== leaving)?.id ?? "";
  const undrain = (through: string) =>
    ask(cluster, through, (requests, at) => requests.undrain(leaving, at));
  const stateOf = (name: string) =>
    cluster.node(name).meta.map?.nodes.find(({ id }) => id === leaving)?.state;

  const first = await drain(cluster, leader, leaving);
  await cluster.until(() => stateOf(lagging) === "draining", moveMs);
  await undrain(leader);
  assert.equal(stateOf(lagging), "draining", "the node does not lag");
  const second = await drain(cluster, lagging, leaving);
  assert.notEqual(second.id, first.id);
  assert.equal(stateOf(leader), "draining");

  await ended(cluster, second.id);
  await undrain(leader);
  await cluster.until(() => stateOf(lagging) === "active", moveMs);
  await drain(cluster, leader, leaving);
  assert.equal(stateOf(lagging), "active", "the node does not lag");
  await undrain(lagging);
  assert.equal(stateOf(leader), "active");
});

test("a drained node stays drained when its address changes", async () => {
  const cluster = await start(4);
  const { id } = await drain(cluster, "n1", "n4");
  await ended(cluster, id);
  const machine = cluster.machine("n4");
  machine.end("killed");
  machine.move(
    new Map(
      cluster.machines.map((each) => [each.id, `${each.id}:${each === machine ? 7999 : 7080}`]),
    ),
  );
  await machine.start();
  const record = () => cluster.node("n1").meta.map?.nodes.find((node) => node.id === "n4");
  await cluster.until(() => record()?.peerAddress === "n4:7999", moveMs);
  assert.equal(record()?.state, "draining");
});

test("a paused leader of the meta shard changes nothing when it resumes after a job has ended", async () => {
  const cluster = await start(5);
  const mover = leaderOf(cluster, ShardId(0));
  const [through, leaving] = cluster.machines.map(({ id }) => id).filter((id) => id !== mover);
  const { id } = await drain(cluster, through ?? "", leaving ?? "");
  await cluster.until(
    () => jobOf(cluster, id).moves.some(({ state }) => state === "moving"),
    moveMs,
  );
  cluster.machine(mover).pause();
  const done = await ended(cluster, id);
  assert.equal(done.state, "done");
  cluster.machine(mover).resume();
  await cluster.pass(5000);
  assert.deepEqual(jobOf(cluster, id), done);
  checkGroups(cluster, 3);
});

test("replaced replicas cannot elect a leader together with a disconnected member", async () => {
  const cluster = await start(5, { shards: 1, replaceAfterMs: 600_000 });
  const meta = leaderOf(cluster, ShardId(0));
  const others = cluster.machines.map(({ id }) => id).filter((id) => id !== meta && id !== "n1");
  const [cutOff, replaced, fifth] = others.slice(-3) as [NodeId, NodeId, NodeId];
  const stays = cluster.machines
    .map(({ id }) => id)
    .filter((id) => ![cutOff, replaced, fifth].includes(id));
  const [one, two] = stays as [NodeId, NodeId];
  await place(cluster, shard, [one, cutOff, replaced]);
  cluster.machine(replaced).end("killed");
  await place(cluster, shard, [one, cutOff, two]);
  for (const id of [one, two, fifth]) {
    cluster.network.cut(id, cutOff);
    cluster.network.cut(cutOff, id);
    cluster.network.cut(id, replaced);
    cluster.network.cut(replaced, id);
  }
  await place(cluster, shard, [one, fifth, two]);
  await cluster.machine(replaced).start();
  const terms = () =>
    [cutOff, replaced].map((id) => cluster.node(id).multiRaft.replica(shard)?.raft);
  const until = cluster.time.now + 10_000;
  while (cluster.time.now < until) {
    assert.ok(!terms().some((raft) => raft?.isLeader === true), "a replaced replica leads");
    await cluster.pass(100);
  }
});

test("a replica that cannot be repaired moves to another node, even if its node is healthy", async () => {
  const cluster = await start(5, { shards: 1, replaceAfterMs: 1000 });
  const spare = spareOf(cluster);
  const [first, second] = votersOf(cluster, shard) as [NodeId, NodeId];
  const replica = () => cluster.node(spare).multiRaft.replica(shard);
  const voters = [first, second, spare];
  await change(cluster, { type: "setReplicas", replicas: [{ id: shard, voters, learners: [] }] });
  await cluster.until(() => replica() !== null, moveMs);
  Object.assign(replica()?.machine ?? assert.fail(), {
    receiveSnapshot: () => {
      throw new Error("the disk refuses this file");
    },
  });
  await cluster.until(() => !votersOf(cluster, shard).includes(spare), 3 * moveMs);
  await cluster.until(() => replica() === null, moveMs);
  assert.equal((await ended(cluster, 1)).state, "done");
  checkGroups(cluster, 3);
});
