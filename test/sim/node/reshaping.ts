import assert from "node:assert/strict";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { Reconfiguration } from "../../../cluster/sharding/reconfiguration.ts";
import type { ShardChange } from "../../../server/base/api/operations.ts";
import { ask, moveMs } from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

/** Starts a job through a node, and checks that the node knows it when it answers. */
export async function reshape(
  cluster: ScriptedCluster,
  change: ShardChange,
  name = "n1",
): Promise<Reconfiguration> {
  const job = await ask(cluster, name, (requests, deadlineMs) =>
    requests.reshape(change, deadlineMs),
  );
  assert.ok(cluster.node(name).meta.reconfigurations.some(({ id }) => id === job.id));
  return job;
}

/** Returns the newest map that a running node has. */
export function newestMap(cluster: ScriptedCluster): ClusterMap {
  const maps = cluster.nodes.flatMap(({ meta }) => meta.map ?? []);
  return maps.sort((a, b) => b.epoch - a.epoch)[0] ?? assert.fail("no node has a map");
}

/** Checks that a node reads the keys that `fill` has written. */
export async function checkFilled(cluster: ScriptedCluster, count: number, name = "n1") {
  const keys = Array.from({ length: count }, (_, at) => `k${at}`);
  const values = await cluster.run(
    name,
    ({ router }) =>
      Promise.all(
        keys.map(async (text) => {
          const key = Buffer.from(text);
          const linearizable = { type: "linearizable" } as const;
          const { value } = await router.query(
            key,
            { type: "get", key },
            linearizable,
            cluster.context(name),
          );
          const record = value.type === "get" ? value.record : null;
          return Buffer.from(record?.value ?? [])
            .toString()
            .trim();
        }),
      ),
    moveMs,
  );
  assert.deepEqual(values, keys);
}
