import assert from "node:assert/strict";
import { test } from "node:test";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { isActive } from "../../../cluster/sharding/reconfiguration.ts";
import { metaShard, NodeId } from "../../../cluster/types.ts";
import type { Config } from "../../../server/base/config/config.ts";
import { crowdedMachines } from "../../support/machine-rule.ts";
import { ask, change, ended, fill, moveMs, place } from "./moving.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const replaceAfterMs = 3000;

/** Starts a node for each letter, on the machine with that name. */
function start(machines: string, own: Partial<Config> = {}): Promise<ScriptedCluster> {
  return ScriptedCluster.start(machines.length, (at) => {
    return { shards: 4, replicationFactor: 3, replaceAfterMs, machine: machines[at] ?? "", ...own };
  });
}

function mapOf(cluster: ScriptedCluster): ClusterMap {
  return cluster.node("n1").meta.map ?? assert.fail();
}

function isSpread(map: ClusterMap): boolean {
  return map.shards.every(({ voters }) => crowdedMachines(map, voters).length === 0);
}

function deadOf(cluster: ScriptedCluster): number {
  return mapOf(cluster).nodes.filter(({ state }) => state === "dead").length;
}

test("the replicas of one dead machine of three wait for a fourth", async () => {
  const cluster = await start("aabbcc");
  const reconfigurations = () => cluster.node("n1").meta.reconfigurations.filter(isActive);
  const untilSpread = (isDone: () => boolean) =>
    cluster.until(() => (assert.ok(isSpread(mapOf(cluster))), isDone()), 2 * moveMs);
  ["n5", "n6"].forEach((id) => cluster.machine(id).end("killed"));
  await untilSpread(
    () => reconfigurations().filter((job) => job.waiting?.includes("a machine")).length === 2,
  );
  await cluster.add("n7", "n1", "n7", { machine: "d" }).start();
  await untilSpread(() => reconfigurations().length === 0);
  assert.ok(mapOf(cluster).shards.every(({ voters }) => voters.includes(NodeId("n7"))));
});

test("a namespace opens while one machine of three is down", async () => {
  const cluster = await start("aabbcc", { replaceAfterMs: 300_000 });
  ["n5", "n6"].forEach((id) => cluster.machine(id).end("killed"));
  const settings = { quotaBytes: 2 ** 20, historyMs: 0 };
  await change(cluster, { type: "addNamespace", name: "app", settings, node: NodeId("n1") });
  await cluster.until(() => mapOf(cluster).shards.at(-1)?.namespace?.isOpen === true, moveMs);
  assert.equal(mapOf(cluster).shards.at(-1)?.voters.length, 2);
  assert.ok(isSpread(mapOf(cluster)));
});

test("all nodes of a dead machine are replaced after one pause", async () => {
  const cluster = await start("abcdddddddd");
  cluster.machines.slice(3).forEach((machine) => machine.end("killed"));
  await cluster.until(() => deadOf(cluster) > 0, moveMs);
  await cluster.until(() => deadOf(cluster) === 8, replaceAfterMs - 1);
});

test("two dead nodes of a machine that runs are two failures", async () => {
  const cluster = await start("aaaaa");
  ["n4", "n5"].forEach((id) => cluster.machine(id).end("killed"));
  await cluster.until(() => deadOf(cluster) > 0, moveMs);
  const sinceMs = cluster.time.now;
  await cluster.until(() => deadOf(cluster) === 2, moveMs);
  assert.ok(cluster.time.now - sinceMs > replaceAfterMs / 2);
});

test("nodes that know only the first one find each other after a change of all addresses", async () => {
  const cluster = await start("a", { replaceAfterMs: 300_000 });
  const joined = ["n2", "n3", "n4"].map((id) => cluster.add(id, "n1", id, { machine: id }));
  await Promise.all(joined.map((machine) => machine.start()));
  const isCalm = (): boolean => !cluster.node("n1").meta.reconfigurations.some(isActive);
  await cluster.until(() => mapOf(cluster).nodes.length === 4, moveMs);
  await cluster.pass(5000);
  await cluster.until(isCalm, moveMs);
  const voters = joined.map(({ id }) => id);
  await place(cluster, metaShard, voters, [NodeId("n1")]);
  cluster.machines.forEach((machine) => machine.end("killed"));
  for (const machine of cluster.machines) {
    machine.move(new Map([[machine.id, `${machine.id}:9000`]]));
  }
  joined.forEach((machine) => machine.configure({ initialCluster: new Map(), join: ["n1:9000"] }));
  await Promise.all(cluster.machines.map((machine) => machine.start()));
  const addresses = () => cluster.node("n1").meta.map?.nodes.map((node) => node.peerAddress);
  await cluster.until(() => addresses()?.every((it) => it.endsWith(":9000")) === true, moveMs);
});

/** Returns a check that fails if a node of the machine has gained a vote since its last call. */
function noGainsOn(cluster: ScriptedCluster, name: string): () => void {
  const votes = (): readonly string[] => {
    const { nodes, shards } = mapOf(cluster);
    const own = nodes.filter(({ machine }) => machine === name).map(({ id }) => id);
    return shards.flatMap(({ id, voters }) =>
      voters.filter((voter) => own.includes(voter)).map((voter) => `${id} ${voter}`),
    );
  };
  let before = votes();
  return () => {
    const now = votes();
    assert.deepEqual(
      now.filter((vote) => !before.includes(vote)),
      [],
    );
    before = now;
  };
}

for (const [machines, replicationFactor] of [
  ["azzz", 1],
  ["aazz", 1],
  ["abczz", 3],
] as const) {
  test(`no replica moves within the machine z of ${machines} while it is removed`, async () => {
    const cluster = await start(machines, { replicationFactor, replaceAfterMs: 300_000 });
    const leaving = cluster.machines.slice(machines.indexOf("z"));
    const remove = () => ask(cluster, "n1", (it, endMs) => it.vacateMachine("z", true, endMs));
    await fill(cluster, 20);
    const plans = cluster.node("n1").reconfigurations.requests.previewMachine("z", true);
    const targets = plans.flatMap(({ moves }) => moves.flatMap(({ to }) => to));
    assert.ok(targets.length > 0 && !leaving.some(({ id }) => targets.includes(id)));
    assert.ok(plans.every(({ waiting }) => waiting === null));

    const check = noGainsOn(cluster, "z");
    let activeAtFirstJob: number | null = null;
    const watch = (): void => {
      if (cluster.node("n1").meta.reconfigurations.some(({ kind }) => kind === "remove")) {
        activeAtFirstJob = mapOf(cluster).nodes.filter(({ state }) => state === "active").length;
      } else {
        cluster.time.after(0.1, watch);
      }
    };
    watch();
    const reconfigurations = await remove();
    assert.equal(activeAtFirstJob, machines.indexOf("z"));
    assert.deepEqual(
      (await remove()).map(({ id }) => id),
      reconfigurations.map(({ id }) => id),
    );
    const isEmpty = (): boolean =>
      cluster
        .node("n1")
        .meta.reconfigurations.every((job) => !isActive(job) || job.waiting?.includes("stops"));
    await cluster.until(() => (check(), isEmpty()), 3 * moveMs);
    leaving.forEach((machine) => machine.end("killed"));
    for (const { id } of reconfigurations) {
      assert.equal((await ended(cluster, id)).state, "done");
    }
    await cluster.until(() => mapOf(cluster).nodes.length === machines.indexOf("z"), moveMs);
  });
}

test("a drain of a machine that was cut off can be repeated, and undone", async () => {
  const cluster = await start("azz", { replicationFactor: 1, replaceAfterMs: 300_000 });
  const states = (): string => `${mapOf(cluster).nodes.map(({ state }) => state)}`;
  const node = mapOf(cluster).nodes[1] ?? assert.fail();
  await change(cluster, { type: "putNode", node: { ...node, state: "draining" } });
  const reconfigurations = await ask(cluster, "n1", (it, endMs) =>
    it.vacateMachine("z", false, endMs),
  );
  assert.deepEqual(
    reconfigurations.map((job) => job.node),
    ["n2", "n3"],
  );
  for (const { id } of reconfigurations) {
    await ended(cluster, id);
  }
  assert.ok(mapOf(cluster).shards.every(({ voters }) => voters.join() === "n1"));
  await ask(cluster, "n1", (it, endMs) => it.undrainMachine("z", endMs));
  assert.equal(states(), "active,active,active");
});
