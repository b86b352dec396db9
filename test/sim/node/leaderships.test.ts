import assert from "node:assert/strict";
import { test } from "node:test";
import type { MapChange } from "../../../cluster/sharding/cluster-map.ts";
import { metaShard, NodeId } from "../../../cluster/types.ts";
import { encodeMetaCommand } from "../../../storage/commands/meta-commands.ts";
import { make } from "../../support/shard-harness.ts";
import { ask } from "./moving.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const config = { shards: 8, replicationFactor: 3 };
const settleMs = 30_000;

/** Returns the number of groups that each node leads. */
function ledBy(cluster: ScriptedCluster): readonly number[] {
  return cluster.nodes.map(
    ({ multiRaft }) => [...multiRaft.replicas()].filter(({ raft }) => raft.isLeader).length,
  );
}

test("a new cluster begins with one leader for all shards", async () => {
  const cluster = await ScriptedCluster.start(3, config);
  assert.deepEqual(ledBy(cluster), [9, 0, 0]);
});

test("the leaderships of a lost node go to one node, and stay there when it returns", async () => {
  const cluster = await ScriptedCluster.start(3, config);
  cluster.machine("n1").end("killed");
  await cluster.until(() => ledBy(cluster).join() === "9,0", 1000);
  await cluster.machine("n1").start();
  await cluster.pass(settleMs);
  assert.deepEqual(ledBy(cluster), [0, 9, 0]);
});

test("leaderships spread while the leader is saturated, and gather again when load falls", async () => {
  const cluster = await ScriptedCluster.start(3, config);
  const { multiRaft } = cluster.node("n1");
  cluster.loads.set(cluster.machine("n1").id, { eventLoop: 0.95, idleProcessors: 0 });
  for (let step = 0; Math.max(...ledBy(cluster)) >= 5; step += 1) {
    assert.ok(step < 200, `n1 still leads ${ledBy(cluster)[0]} groups`);
    const led = [...multiRaft.replicas()].filter(({ raft }) => raft.isLeader);
    led.forEach(({ shard }) => multiRaft.read(shard, () => {}));
    await cluster.pass(100);
  }
  cluster.loads.calmDown();
  await cluster.until(() => cluster.loads.isGathered, settleMs);
  const led = ledBy(cluster);
  await cluster.pass(settleMs);
  assert.deepEqual(ledBy(cluster), led);
});

test("leaderships stay when all nodes are saturated", async () => {
  const cluster = await ScriptedCluster.start(3, config);
  for (const { id } of cluster.machines) {
    cluster.loads.set(id, { eventLoop: 0.95, idleProcessors: 0 });
  }
  await cluster.pass(settleMs);
  assert.deepEqual(ledBy(cluster), [9, 0, 0]);
});

test("a leader that an operator has chosen keeps its leadership", async () => {
  const cluster = await ScriptedCluster.start(3, config);
  const map = cluster.node("n1").meta.map ?? assert.fail();
  const shard = map.shards.find(({ id, voters }) => id !== metaShard && voters[0] !== "n3");
  const { id, voters, learners } = shard ?? assert.fail();
  const order = voters.toSorted((a, b) => (a > b ? -1 : 1));
  const change: MapChange = {
    type: "setReplicas",
    replicas: [{ id, voters: order, learners }],
  };
  const command = encodeMetaCommand({ type: "change", change, ifEpoch: null });
  await cluster.run(
    "n1",
    (node) => node.router.executeEncoded(metaShard, command, cluster.context("n1")),
    1000,
  );
  await cluster.until(() => ledBy(cluster).join() === "8,0,1", 5000);
  await cluster.pass(settleMs);
  assert.deepEqual(ledBy(cluster), [8, 0, 1]);
  // After a restart, the chosen node does not know the choice. The leadership must still settle.
  cluster.machine("n3").end("killed");
  await cluster.machine("n3").start();
  await cluster.pass(2 * settleMs);
  const { raft } = cluster.node("n1").multiRaft.replica(id) ?? assert.fail();
  const { term } = raft;
  await cluster.pass(settleMs);
  assert.equal(raft.term, term);
});

for (const count of [2, 3]) {
  test(`a transfer works if the map lists the new leader first of ${count} voters`, async () => {
    const cluster = await ScriptedCluster.start(count, { ...config, replicationFactor: count });
    const { meta, multiRaft } = cluster.node("n1");
    const { id } = meta.map?.shards.find(({ voters }) => voters[0] === "n2") ?? assert.fail();
    const { raft } = multiRaft.replica(id) ?? assert.fail();
    assert.equal(raft.leader, "n1");
    await ask(cluster, "n1", (requests, at) => requests.prefer(id, NodeId("n2"), at));
    await cluster.until(() => raft.leader === "n2", 2000);
    await cluster.pass(10_000);
    assert.equal(raft.leader, "n2");
  });
}

test("a transfer works if writes keep the new leader a little behind", async () => {
  const cluster = await ScriptedCluster.start(3, { shards: 1, replicationFactor: 3 });
  const { loop, node } = cluster.process("n1");
  const key = Buffer.from("k");
  const shard = node.router.shardOf(key);
  const to = node.meta.map?.shards[shard]?.voters.findLast((id) => id !== "n1") ?? assert.fail();
  cluster.network.distances.set(to, 35);
  const write = (): void => {
    loop.enter("io", () => {
      void node.router.execute(key, make.put("k", "v"), cluster.context("n1"), null);
    });
    cluster.time.after(20, write);
  };
  write();
  await cluster.pass(500);
  await ask(cluster, "n1", (requests, at) => requests.prefer(shard, to, at));
  await cluster.until(() => node.multiRaft.replica(shard)?.raft.leader === to, 2000);
});
