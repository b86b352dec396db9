import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import type { Reconfiguration } from "../../cluster/sharding/reconfiguration.ts";
import { recommendShards } from "../../cluster/sharding/recommendation.ts";

const GiB = 2 ** 30;

function mapOf(shards: number, voters: number, others: readonly object[] = []): ClusterMap {
  return {
    featureLevel: newestFeatureLevel,
    nodes: [...Array.from({ length: voters }, () => ({ state: "active" })), ...others],
    shards: Array.from({ length: shards + 1 }, (_, id) => ({ id, tokens: id === 0 ? [] : [id] })),
  } as unknown as ClusterMap;
}

function advice(
  map: ClusterMap,
  gibibytes: readonly number[] = [],
  reconfigurations: readonly Reconfiguration[] = [],
) {
  return recommendShards(map, reconfigurations, {
    bytes: gibibytes.map((n) => n * GiB),
    bytesMax: 8 * GiB,
  });
}

test("the default shards suffice for up to eight voting nodes", () => {
  const others = [{ state: "active", role: "reader" }, { state: "draining" }, { state: "dead" }];
  assert.equal(advice(mapOf(8, 8, others), [8, 8]), null);
  assert.deepEqual(advice(mapOf(8, 9)), {
    add: 10,
    detail: "The cluster has 9 voting nodes and only 8 shards, so some nodes cannot lead any.",
  });
});

test("large shards are halved, but one shard that a tag has filled gives no advice", () => {
  assert.equal(advice(mapOf(8, 3), [1, 500, 1]), null);
  assert.deepEqual(advice(mapOf(8, 3), [9, 10, 11]), {
    add: 12,
    detail: "A typical shard holds 10 GiB, more than 8 GiB, so copying a replica takes long.",
  });
});

test("there is no advice that the cluster would refuse, or that a job may follow already", () => {
  assert.equal(advice(mapOf(4090, 3), [100])?.add, 6);
  assert.equal(advice(mapOf(4096, 3), [100]), null);
  const job = (state: string) => ({ state, ring: {} }) as Reconfiguration;
  assert.equal(advice(mapOf(1, 3), [], [job("running")]), null);
  assert.equal(advice(mapOf(1, 3), [], [job("done")])?.add, 5);
});
