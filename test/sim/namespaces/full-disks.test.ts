import assert from "node:assert/strict";
import { test } from "node:test";
import { namespacesOf } from "../../../cluster/sharding/namespace-changes.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";

async function startWithLow(...names: string[]) {
  const cluster = await ScriptedCluster.start(3, { shards: 1, replicationFactor: 3 });
  names.forEach((name) => (cluster.machine(name).space = "low"));
  await cluster.pass(1000);
  return cluster;
}

const create = (cluster: ScriptedCluster) =>
  cluster.run(
    "n1",
    ({ elastic }) =>
      elastic.namespaces.put("a").then(
        ({ voters }) => voters.toSorted().join(),
        (error) => error.code,
      ),
    60_000,
  );
const namespaces = (cluster: ScriptedCluster) =>
  namespacesOf(cluster.node("n1").reconciler.map ?? assert.fail());

for (const [low, others] of [
  ["n1", "n2,n3"],
  ["n3", "n1,n2"],
] as const) {
  test(`a namespace opens without the nearly full ${low}, and gets it later`, async () => {
    const cluster = await startWithLow(low);
    assert.equal(await create(cluster), others);
    cluster.machine(low).space = "ok";
    await cluster.until(() => namespaces(cluster)[0]?.voters.length === 3, 120_000);
  });
}

test("no namespace is created while most disks are nearly full", async () => {
  const cluster = await startWithLow("n2", "n3");
  assert.equal(await create(cluster), "disk_full");
  assert.deepEqual(namespaces(cluster), []);
});
