import assert from "node:assert/strict";
import { NodeId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { Consistency } from "../../../server/base/api/service.ts";
import type { Config } from "../../../server/base/config/config.ts";
import { moveMs, start } from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { Operator } from "../recovery/operator.ts";

export const r1 = NodeId("r1");

/** Starts voters with the key `a`, and adds the reader r1 at a distance of `distanceMs`. */
export async function withReader(count: number, config: Partial<Config> = {}, distanceMs = 0) {
  const cluster = await start(count, { shards: 2, ...config });
  const operator = new Operator(cluster);
  assert.ok(await operator.put("n1", "a", "first"));
  cluster.network.distances.set(r1, distanceMs);
  await cluster.add(r1, "n1", r1, { role: "reader", zone: "far" }).start();
  await caughtUp(cluster);
  return { cluster, operator };
}

/** Waits until the reader has a recent copy of every shard. */
export function caughtUp(cluster: ScriptedCluster): Promise<void> {
  return cluster.until(() => {
    const { meta, multiRaft } = cluster.node(r1);
    return (
      meta.map?.shards.every(({ id }) => {
        const replica = multiRaft.replica(id);
        return replica?.canServe === true && multiRaft.freshness.ageMs(replica) < 500;
      }) === true
    );
  }, moveMs);
}

/** Reads the key `a` through the reader. Resolves to the code of the error if the read fails. */
export function readAtReader(cluster: ScriptedCluster, consistency: Consistency) {
  const key = Buffer.from("a");
  const context = cluster.context(r1);
  return cluster.run(
    r1,
    ({ router }) =>
      router.query(key, { type: "get", key }, consistency, context).then(
        ({ value, servedBy, stalenessMs }) => {
          const bytes = value.type === "get" ? value.record?.value : undefined;
          return { text: Buffer.from(bytes ?? []).toString(), servedBy, stalenessMs };
        },
        (error: unknown) => {
          assert.ok(error instanceof ServiceError, String(error));
          return { text: error.code, servedBy: null, stalenessMs: 0 };
        },
      ),
    moveMs,
  );
}

/** Returns the record of the reader in the map of n1. */
export function recordOfReader(cluster: ScriptedCluster) {
  return cluster.node("n1").meta.map?.nodes.find(({ id }) => id === r1);
}
