import assert from "node:assert/strict";
import { test } from "node:test";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { isActive } from "../../../cluster/sharding/reconfiguration.ts";
import { metaShard } from "../../../cluster/types.ts";
import { Prng } from "../../support/prng.ts";
import { seed } from "../../support/seed.ts";
import { make } from "../../support/shard-harness.ts";
import type { Machine } from "./machine.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";
import { text } from "./simulated-door.ts";

const settings = { shards: 2, replicationFactor: 3 };
const key = Buffer.from("k");
const timeoutMs = 20_000;

/** Returns whether a node has received the cluster map through its own healthy replica. */
function hasMap({ process }: Machine): boolean {
  const replica = process?.node.multiRaft.replica(metaShard);
  return process?.node.router.hasTable === true && replica?.raft.isQuarantined === false;
}

function mapOf(cluster: ScriptedCluster, name: string): ClusterMap {
  const { map } = cluster.node(name).meta;
  assert.ok(map);
  return map;
}

async function write(cluster: ScriptedCluster, name: string, value: string): Promise<void> {
  await cluster.run(
    name,
    ({ router }) => router.execute(key, make.put("k", value), cluster.context(name), null),
    timeoutMs,
  );
}

async function read(cluster: ScriptedCluster, name: string): Promise<string | null> {
  const { value } = await cluster.run(
    name,
    ({ router }) =>
      router.query(key, { type: "get", key }, { type: "linearizable" }, cluster.context(name)),
    timeoutMs,
  );
  return value.type === "get" && value.record !== null ? text(value.record.value) : null;
}

test("a node joins through any member, and the same settings restart it", async () => {
  const cluster = await ScriptedCluster.start(3, settings);
  await write(cluster, "n1", "before");
  const joining = cluster.add("n4", "n2");
  await joining.start();
  await cluster.until(() => hasMap(joining), timeoutMs);
  assert.equal(await read(cluster, "n4"), "before");
  const [meta] = mapOf(cluster, "n4").shards;
  assert.deepEqual([meta?.voters.length, meta?.learners], [3, ["n4"]]);
  joining.end("power");
  // When the node restarts, it does not need the member through which it has joined the cluster.
  cluster.machine("n2").end("killed");
  await joining.start();
  await cluster.until(() => hasMap(joining), timeoutMs);
  await write(cluster, "n4", "after");
  assert.equal(await read(cluster, "n1"), "after");
  assert.equal(mapOf(cluster, "n1").nodes.length, 4);
});

/** Returns the number of voters of each group, according to its leader. */
function groupSizes(cluster: ScriptedCluster): readonly number[] {
  return cluster.nodes.flatMap(({ multiRaft }) =>
    [...multiRaft.replicas()]
      .filter(({ raft }) => raft.isLeader && raft.configuration.votersOutgoing.length === 0)
      .map(({ raft }) => raft.configuration.voters.length),
  );
}

/** Returns whether no job runs, and all groups have the voters that the map wants. */
function isBalanced(cluster: ScriptedCluster): boolean {
  const { reconfigurations, map } = cluster.node("n1").meta;
  const isDone = reconfigurations.length > 0 && !reconfigurations.some(isActive);
  return isDone && groupSizes(cluster).length === map?.shards.length;
}

test("a cluster of one node grows to three and keeps its data", async () => {
  const cluster = await ScriptedCluster.start(1, settings);
  await write(cluster, "n1", "alone");
  const joining = ["n2", "n3"].map((name) => cluster.add(name, "n1"));
  await Promise.all(joining.map((machine) => machine.start()));
  await cluster.until(() => joining.every(hasMap), timeoutMs);
  assert.equal(mapOf(cluster, "n1").nodes.length, 3);
  await cluster.until(() => {
    const sizes = groupSizes(cluster);
    assert.ok(!sizes.includes(2), "no group may have two voters");
    return isBalanced(cluster) && sizes.every((size) => size === 3);
  }, timeoutMs);
  cluster.machine("n1").end("killed");
  assert.equal(await read(cluster, "n3"), "alone");
});

test("nodes that join receive their share of the replicas", async () => {
  const cluster = await ScriptedCluster.start(3, { ...settings, shards: 8 });
  await write(cluster, "n1", "before");
  const joining = ["n4", "n5"].map((name) => cluster.add(name, "n1"));
  await Promise.all(joining.map((machine) => machine.start()));
  await cluster.until(() => joining.every(hasMap), timeoutMs);
  await cluster.until(() => isBalanced(cluster), 60_000);
  const counts = (): readonly number[] =>
    cluster.nodes.map(({ multiRaft }) => {
      const replicas = [...multiRaft.replicas()].filter(({ shard }) => shard !== metaShard);
      return replicas.length;
    });
  // A node deletes its replica only when the other members know that the replica has left the
  // group.
  await cluster.until(() => counts().toSorted().join() === "4,5,5,5,5", timeoutMs);
  assert.equal(cluster.node("n1").meta.reconfigurations.length, 1, "the nodes share one plan");
  assert.equal(await read(cluster, "n4"), "before");
  await cluster.pass(20_000);
  assert.equal(cluster.node("n1").meta.reconfigurations.length, 1, "replicas do not move again");
});

test(`a node that dies at any moment of its admission joins once (SEED=${seed})`, async () => {
  const cluster = await ScriptedCluster.start(3, settings);
  const random = new Prng(seed);
  const runs = Number(process.env["RUNS"] ?? 10);
  for (let run = 0; run < runs; run++) {
    const name = `n${run + 4}`;
    const joining = cluster.add(name, random.pick(["n1", "n2", "n3"]));
    for (let death = random.between(1, 4); death > 0; death--) {
      await joining.start();
      await cluster.pass(random.next() * random.pick([3, 30, 150]));
      joining.end(random.pick(["killed", "power"]));
    }
    await joining.start();
    await cluster.until(() => hasMap(joining), timeoutMs);
    const records = mapOf(cluster, name).nodes.filter(({ id }) => id === name);
    const own = joining.process?.node.member.hello().instanceId;
    assert.deepEqual(
      records.map(({ instanceId }) => instanceId),
      [own],
      `${name}, seed ${seed}`,
    );
    joining.end("killed");
  }
  assert.deepEqual(cluster.refusals, []);
});

test("of two processes that join with one node id, the cluster accepts one", async () => {
  const cluster = await ScriptedCluster.start(3, settings);
  const twins = [cluster.add("n4", "n1"), cluster.add("n4", "n2", "n4-twin")];
  await Promise.all(twins.map((machine) => machine.start()));
  await cluster.until(() => cluster.refusals.length > 0, 60_000);
  assert.match(cluster.refusals[0] ?? "", /another process runs as n4/);
  assert.equal(twins.filter(hasMap).length, 1);
  assert.equal(mapOf(cluster, "n1").nodes.length, 4);
});

test("a node that was first started alone refuses to run as a member of another cluster", async () => {
  const cluster = await ScriptedCluster.start(3, settings);
  const machine = cluster.machine("n3");
  const addresses = new Map(cluster.machines.map(({ id }) => [id, `${id}:7080`]));
  machine.end("killed");
  machine.disk.wipe();
  machine.move(new Map([[machine.id, "n3:7080"]]));
  await machine.start();
  await cluster.until(() => hasMap(machine), timeoutMs);
  machine.end("killed");
  machine.move(addresses);
  await machine.start();
  await cluster.until(() => cluster.refusals.length > 0, timeoutMs);
  assert.match(cluster.refusals.join(), /^n3: .* n3 was once started alone/);
});
