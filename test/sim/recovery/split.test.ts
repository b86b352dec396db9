import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { intactReplicas } from "../../../server/control/recovery/plan.ts";
import { Operator } from "./operator.ts";

const [n1, n2, n3] = [NodeId("n1"), NodeId("n2"), NodeId("n3")];

/** Cuts off n1, and recovers the cluster there. */
async function recoveredOnN1() {
  const cluster = await ScriptedCluster.start(3, { shards: 1, replicationFactor: 3 });
  const operator = new Operator(cluster);
  await cluster.pass(1000);
  assert.ok(await operator.put(n1, "a", "before"));
  await cluster.pass(500);
  operator.part([n1], [n2, n3]);
  await cluster.pass(3000);
  const recover = async (via: string) => {
    const result = await operator.recover(via);
    assert.ok(!(result instanceof ServiceError), String(result));
  };
  await recover(n1);
  const heal = () => (cluster.network.heal(), cluster.pass(6000));
  return { cluster, operator, recover, heal };
}

test("a majority that has gone on writing outlives its ban, and the operator can keep it", async () => {
  const { cluster, operator, heal } = await recoveredOnN1();
  assert.ok(await operator.put(n2, "a", "majority"));
  assert.ok(await operator.put(n1, "a", "alone"));
  await heal();
  assert.deepEqual(cluster.refusals, []);
  for (const id of [n2, n3]) {
    cluster.machine(id).end("killed");
    await cluster.machine(id).start();
    await cluster.pass(3000);
  }
  assert.deepEqual(cluster.refusals, []);
  assert.equal(await operator.get(n3, "a"), "majority");
  assert.equal(await operator.get(n1, "a"), "alone");

  const machine = cluster.machine(n1);
  machine.end("killed");
  machine.disk.wipe();
  await machine.start();
  await cluster.until(() => operator.isRedundant(3), 30_000);
  assert.equal(await operator.get(n1, "a"), "majority");
});

test("a majority without new writes yields to the recovery", async () => {
  const { cluster, operator, heal } = await recoveredOnN1();
  await heal();
  assert.deepEqual(new Set(cluster.refusals.map((text) => text.slice(0, 2))), new Set([n2, n3]));
  assert.equal(await operator.get(n1, "a"), "before");
});

test("two recoveries that have banned each other stop neither side", async () => {
  const { cluster, operator, recover, heal } = await recoveredOnN1();
  cluster.machine(n3).end("power");
  await cluster.pass(3000);
  await recover(n2);
  await heal();
  assert.deepEqual(cluster.refusals, []);
  assert.ok(await operator.put(n1, "a", "one"));
  assert.ok(await operator.put(n2, "a", "two"));
  assert.equal(await operator.get(n1, "a"), "one");
});

test("of the survivors, the one with the latest term and then the longest log comes first", () => {
  const logs = { n1: [2, 90], n2: [3, 40], n3: [3, 50], n4: [1, 99] };
  const nodes = Object.entries(logs).map(([id, [lastTerm, lastIndex]]) => {
    const replica = { shard: 1, isIntact: true, voters: [id], lastTerm, lastIndex };
    return [id, { replicas: [replica] }] as const;
  });
  const ranked = intactReplicas({ nodes: new Map(nodes) } as never, 1 as never);
  assert.deepEqual(
    ranked.map(({ node }) => node),
    ["n3", "n2", "n1", "n4"],
  );
});
