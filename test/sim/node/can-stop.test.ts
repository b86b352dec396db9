import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId } from "../../../cluster/types.ts";
import type { StopAnswer } from "../../../server/base/api/operations.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const timeoutMs = 10_000;

function ask(cluster: ScriptedCluster, ...names: readonly string[]): Promise<StopAnswer> {
  return cluster.run(
    "n1",
    (node) => node.reconfigurations.requests.canStop(names.map(NodeId)),
    timeoutMs,
  );
}

test("nodes can be stopped as long as every shard keeps a majority", async () => {
  const cluster = await ScriptedCluster.start(3, { shards: 2, replicationFactor: 3 });
  // Idle groups send no heartbeats. Their members must count as alive nevertheless.
  await cluster.pass(10_000);
  assert.deepEqual(await ask(cluster, "n2"), { objections: [], alone: ["n2"] });
  const both = await ask(cluster, "n2", "n3");
  assert.deepEqual(both.alone, ["n2", "n3"]);
  assert.deepEqual(
    both.objections.map(({ shard, detail }) => [shard, detail]),
    [0, 1, 2].map((shard) => [shard, "of n1, n2, n3, only n1 would be left"]),
  );
  cluster.machine("n3").end("killed");
  await cluster.pass(5_000);
  const { objections, alone } = await ask(cluster, "n2");
  assert.equal(objections.length, 3);
  assert.deepEqual(alone, []);
  assert.deepEqual((await ask(cluster, "n3")).objections, [], "n3 is down already");
});
