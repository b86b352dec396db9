import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId } from "../../../cluster/types.ts";
import type { Config } from "../../../server/base/config/config.ts";
import { ask } from "./moving.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const names = ["n1", "n2", "n3"];
const settleMs = 30_000;

/** Starts three nodes in the zones z1 to z3, with three shards. */
function start(config: Partial<Config> = {}): Promise<ScriptedCluster> {
  const common = { shards: 2, replicationFactor: 3, ...config };
  return ScriptedCluster.start(3, (at) => ({ ...common, zone: `z${at + 1}` }));
}

function ledGroups({ nodes }: ScriptedCluster) {
  return nodes.flatMap(({ multiRaft }) =>
    [...multiRaft.replicas()].filter((it) => it.raft.isLeader),
  );
}

/** Returns the nodes that lead, or "" while a shard has no leader. */
function leadersOf(cluster: ScriptedCluster): string {
  const ids = ledGroups(cluster).map(({ raft }) => raft.id);
  return ids.length === 3 ? [...new Set(ids)].join() : "";
}

/** Asserts that no leadership moves for a while. */
async function staysCalm(cluster: ScriptedCluster, ms = settleMs): Promise<void> {
  const terms = () => ledGroups(cluster).map(({ raft }) => `${raft.id} ${raft.term}`);
  const before = terms();
  await cluster.pass(ms);
  assert.deepEqual(terms(), before);
}

function setZones(cluster: ScriptedCluster, ...zones: string[]): Promise<void> {
  return ask(cluster, "n1", (requests, atMs) => requests.setLeaderZones(zones, atMs));
}

/** Lets a node hand over its groups, as it does when it stops. */
async function handOver(cluster: ScriptedCluster, name: string): Promise<void> {
  const deadlineMs = cluster.process(name).loop.clock() + 5000;
  cluster.node(name).multiRaft.announceStop();
  await cluster.run(name, (node) => node.handOver(deadlineMs), 6000);
  await cluster.pass(500);
}

for (const far of names) {
  test(`leaders leave ${far} if it is 70 ms away, also after a stop and a kill`, async () => {
    const cluster = await start();
    cluster.network.distances.set(NodeId(far), 35);
    const near = names.filter((name) => name !== far);
    const isNear = (): boolean => near.includes(leadersOf(cluster));
    await cluster.pass(15_000);
    for (const isKill of [false, true, true]) {
      await cluster.until(isNear, settleMs);
      const leader = leadersOf(cluster);
      if (!isKill) {
        await handOver(cluster, leader);
        assert.equal(
          leadersOf(cluster),
          near.find((name) => name !== leader),
        );
      }
      cluster.machine(leader).end("killed");
      await cluster.until(() => leadersOf(cluster) !== "", settleMs);
      await cluster.machine(leader).start();
    }
    await cluster.until(isNear, settleMs);
    await staysCalm(cluster);
    const timeOf = (name = "") => cluster.node(name).multiRaft.peers.distances().majorityMs ?? NaN;
    assert.deepEqual(
      [far, ...near].map((name) => Math.floor(timeOf(name) / 10)),
      [7, 0, 0],
    );
  });
}

test("leaders stay where they are if distances are equal, but vary", async () => {
  const cluster = await start();
  cluster.machines.forEach(({ id }) => cluster.network.distances.set(id, 5));
  cluster.links.delayMs = 15;
  await staysCalm(cluster, 4 * settleMs);
});

test("a saturated leader does not take its late answers for a distance", async () => {
  const cluster = await start();
  await cluster.pass(5000);
  for (const { id } of cluster.machines) {
    cluster.loads.set(id, { eventLoop: id === "n1" ? 1 : 0.3, idleProcessors: 0 });
  }
  cluster.network.distances.set(NodeId("n1"), 10);
  await staysCalm(cluster);
  cluster.loads.calmDown();
  await cluster.until(() => leadersOf(cluster) === "n2", settleMs);
});

test("a leader on a busy machine does not take its late answers for a distance", async () => {
  const cluster = await start();
  await cluster.pass(5000);
  for (const { id } of cluster.machines) {
    cluster.loads.set(id, { eventLoop: id === "n1" ? 0.7 : 0.3, idleProcessors: 0 });
  }
  cluster.network.distances.set(NodeId("n1"), 8);
  await staysCalm(cluster);
  cluster.network.distances.set(NodeId("n1"), 35);
  await cluster.until(() => leadersOf(cluster) === "n2", settleMs);
});

test("a saturated leader spreads no work to a far node", async () => {
  const cluster = await start();
  cluster.network.distances.set(NodeId("n2"), 35);
  await cluster.pass(15_000);
  cluster.loads.set(NodeId("n1"), { eventLoop: 1, idleProcessors: 1 });
  for (let step = 0; step < 200; step += 1) {
    const { multiRaft } = cluster.node("n1");
    [...multiRaft.replicas()].forEach(({ shard }) => multiRaft.read(shard, () => {}));
    await cluster.pass(100);
    assert.doesNotMatch(leadersOf(cluster), /n2/);
  }
  assert.equal(leadersOf(cluster), "n1,n3");
});

test("leaders go to the first leader zone however far it is, leave it when it dies, and return", async () => {
  const cluster = await start();
  cluster.network.distances.set(NodeId("n3"), 35);
  await setZones(cluster, "z3", "z2");
  await cluster.until(() => leadersOf(cluster) === "n3", settleMs);
  await staysCalm(cluster);
  cluster.machine("n3").end("killed");
  await cluster.until(() => leadersOf(cluster) === "n2", settleMs);
  await cluster.machine("n3").start();
  await cluster.until(() => leadersOf(cluster) === "n3", settleMs);
  await setZones(cluster);
  await cluster.until(() => leadersOf(cluster) === "n1", settleMs);
});

test("a node that stops hands over to the next leader zone", async () => {
  const cluster = await start();
  await setZones(cluster, "z1", "z3");
  await handOver(cluster, "n1");
  assert.equal(leadersOf(cluster), "n3");
});

test("a drained node in a leader zone takes no leadership", async () => {
  const cluster = await start();
  await ask(cluster, "n1", (requests, atMs) => requests.vacate(NodeId("n3"), false, atMs));
  await setZones(cluster, "z3");
  await staysCalm(cluster, 10_000);
});

test("a transfer outranks the leader zones, until they change", async () => {
  const cluster = await start();
  await setZones(cluster, "z1");
  const { shard } = ledGroups(cluster)[1] ?? assert.fail();
  await ask(cluster, "n1", (requests, atMs) => requests.prefer(shard, NodeId("n3"), atMs));
  await cluster.until(() => leadersOf(cluster) === "n1,n3", settleMs);
  await staysCalm(cluster, 10_000);
  await setZones(cluster, "z2");
  await cluster.until(() => leadersOf(cluster) === "n2", settleMs);
});
