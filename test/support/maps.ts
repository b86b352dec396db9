import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type FeatureLevel, firstFeatureLevel } from "../../cluster/feature-level.ts";
import { changeMap, foundingMap } from "../../cluster/sharding/map-change.ts";
import type {
  ClusterMap,
  MapChange,
  MapResult,
  NodeRecord,
  NodeState,
  ShardRecord,
} from "../../cluster/sharding/cluster-map.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";

/** Returns the record of the node `n<number>`, with its own addresses and instance id. */
export function node(number: number, zone: string, state: NodeState = "active"): NodeRecord {
  return {
    id: NodeId(`n${number}`),
    peerAddress: `host${number}:7001`,
    httpAddress: `host${number}:8001`,
    zone,
    instanceId: `instance-${number}`,
    state,
  };
}

/** Returns the new map after an accepted change. Fails the test if the change was refused. */
export function mapOf(result: MapResult): ClusterMap {
  assert.equal(result.type, "ok", result.type === "refused" ? result.reason : "");
  return result.map;
}

/** Returns the reason why a change was refused. Fails the test if the change was accepted. */
export function reasonOf(result: MapResult): string {
  assert.equal(result.type, "refused");
  return result.reason;
}

/** Returns the map of a new cluster. By default, it has three nodes in three zones. */
export function found(options: {
  readonly zones?: readonly string[];
  readonly shardCount?: number;
  readonly replicationFactor?: number;
  readonly tokensPerShard?: number;
  readonly featureLevel?: FeatureLevel;
}): ClusterMap {
  const zones = options.zones ?? ["a", "b", "c"];
  const founded = foundingMap({
    clusterId: "test",
    featureLevel: options.featureLevel ?? firstFeatureLevel,
    nodes: zones.map((zone, index) => node(index + 1, zone)),
    shardCount: options.shardCount ?? 8,
    replicationFactor: options.replicationFactor ?? 3,
    tokensPerShard: options.tokensPerShard ?? 64,
  });
  return mapOf(founded);
}

export function change(map: ClusterMap, ...changes: readonly MapChange[]): ClusterMap {
  return changes.reduce((current, step) => mapOf(changeMap(current, step)), map);
}

/** Returns a shard without replicas. */
export function bareShard(id: number, tokens: readonly number[], weight = 1): ShardRecord {
  return { id: ShardId(id), voters: [], learners: [], weight, tokens };
}

/** Random lists of nodes n1, n2, ... in up to three zones. At least one node is active. */
export function nodesArbitrary(nodesMax: number): fc.Arbitrary<readonly NodeRecord[]> {
  const zone = fc.constantFrom("a", "b", "c");
  const state = fc.constantFrom<NodeState>("active", "active", "active", "draining", "dead");
  return fc
    .array(fc.tuple(zone, state), { minLength: 1, maxLength: nodesMax })
    .map((specs) =>
      specs.map(([at, is], index) => node(index + 1, at, index === 0 ? "active" : is)),
    );
}

export function bytes(text: string): Uint8Array {
  return new TextEncoder().encode(text);
}

/** Runs a computation that works in slices to its end. */
export function finish<T>(steps: Generator<undefined, T, undefined>): T {
  for (;;) {
    const { done, value } = steps.next();
    if (done === true) {
      return value;
    }
  }
}
