import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { changeMap, foundingMap } from "../../../cluster/sharding/map-change.ts";
import { chooseArcs, ownersOf, type Sliced } from "../../../cluster/sharding/arc-plan.ts";
import { planBalance } from "../../../cluster/sharding/balance-plan.ts";
import type { ClusterMap, ShardRecord } from "../../../cluster/sharding/cluster-map.ts";
import { hash32 } from "../../../cluster/sharding/hash.ts";
import { planLeaving } from "../../../cluster/sharding/replacement.ts";
import { Ring } from "../../../cluster/sharding/ring.ts";
import { chooseTokens } from "../../../cluster/sharding/tokens.ts";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import type { ShardChange } from "../../../server/base/api/operations.ts";
import {
  reconfigurationFor,
  withPlan,
} from "../../../server/control/reconfiguration/shards/plans.ts";

/**
 * Measures the cost of sharding: hashing a key, finding its shard, and planning where replicas are
 * placed.
 */

/**
 * Combines the results of all measured calls. Without any use of the results, the compiler could
 * remove the calls.
 */
let sink = 0;

benchHash(20);
benchHash(300);
benchLookup(3, 64);
benchLookup(16, 256);
benchFounding(3, 64);
benchFounding(16, 256);
benchPlanning(64, 1024);
if (sink === -1) {
  console.log(sink);
}

function benchHash(length: number): void {
  const bytes = new Uint8Array(length);
  report(`hash32 of ${length} bytes`, () => {
    bytes[0] = (bytes[0] ?? 0) + 1;
    sink ^= hash32(bytes);
  });
}

/**
 * Measures the search for a key's shard. The keys are random, because repeated keys would profit
 * from caches and branch prediction.
 */
function benchLookup(nodeCount: number, shardCount: number): void {
  const ring = new Ring(found(nodeCount, shardCount));
  const encoder = new TextEncoder();
  const keys = Array.from({ length: 65536 }, (_, i) => {
    return encoder.encode(`key-${hash32(encoder.encode(String(i)))}`.padEnd(20, "x"));
  });
  let next = 0;
  report(`lookup, ${shardCount} shards x 64 tokens`, () => {
    next = (next + 1) & 65535;
    sink ^= ring.shardOf(keys[next] ?? new Uint8Array());
  });
}

function benchFounding(nodeCount: number, shardCount: number): void {
  const startedMs = performance.now();
  found(nodeCount, shardCount);
  const tookMs = performance.now() - startedMs;
  console.log(`${nodeCount} nodes, ${shardCount} shards: founding ${tookMs.toFixed(1)} ms`);
}

/**
 * Measures for how long plans for a large cluster block the event loop. Prints processor time,
 * because other programs may interrupt a step.
 */
function benchPlanning(nodeCount: number, shardCount: number): void {
  const { nodes, ...rest } = found(nodeCount, 1);
  const joining = Array.from({ length: shardCount }, () => ({ weight: 1, count: 64 }));
  const tokens = [[], ...chooseTokens([], joining)];
  // Place the replicas by a simple rule, because `foundingMap` would take seconds for so many
  // shards. The last node gets no replicas, like a node that has just joined.
  const shards = Array.from({ length: shardCount + 1 }, (_, id): ShardRecord => {
    const voters = [0, 1, 2].map((at) => nodes[(id + at) % (nodeCount - 1)]?.id ?? NodeId("n1"));
    return { id: ShardId(id), voters, learners: [], weight: 1, tokens: tokens[id] ?? [] };
  });
  const map = { ...rest, nodes, shards };
  const weightOf = (id: ShardId): number => (id % nodeCount < nodeCount / 3 ? 10 : 1);
  for (const evensWeights of [false, true]) {
    const what = evensWeights ? "even data" : "even numbers of replicas";
    benchSteps(`plan for ${what}`, planBalance(map, { weightOf, busy: new Set(), evensWeights }));
  }
  const leavingMs = processorMs(() => planLeaving(map, NodeId("n1"), [], () => true));
  console.log(`plan to drain a node: ${leavingMs.toFixed(1)} ms`);
  benchReshaping(map);
}

function benchReshaping(map: ClusterMap): void {
  const changes: Readonly<Record<string, ShardChange>> = {
    "add a shard": { type: "add", count: 1, request: "" },
    "double the shards": { type: "add", count: map.shards.length - 1, request: "" },
    "remove a shard": { type: "remove", shard: ShardId(1) },
    "raise the factor": { type: "resize", factor: 5 },
    "lower the factor": { type: "resize", factor: 1 },
  };
  for (const [what, change] of Object.entries(changes)) {
    benchSteps(
      `plan to ${what}`,
      withPlan(map, [], reconfigurationFor(map, [], change), () => true),
    );
  }
  const ends = { from: ShardId(1), to: ShardId(2) };
  const owners = benchSteps("arcs of all shards", ownersOf(map.shards));
  const arcs = chooseArcs(owners, { ...ends, hashes: 2 ** 20 }, { ...map, isRemoval: false });
  const move = { ...ends, id: 1, arcs };
  const changeMs = meanMs(() => changeMap(map, { type: "moveArcs", move }));
  const ringMs = meanMs(() => new Ring(map));
  console.log(`after an arc move: new map ${changeMs.toFixed(1)} ms, ring ${ringMs.toFixed(1)} ms`);
}

function meanMs(run: () => unknown): number {
  const rounds = 10;
  return processorMs(() => Array.from({ length: rounds }, run)) / rounds;
}

function benchSteps<T>(what: string, steps: Sliced<T>): T {
  for (let [count, longestMs] = [1, 0]; ; count++) {
    const before = process.threadCpuUsage();
    const { done, value } = steps.next();
    const { user, system } = process.threadCpuUsage(before);
    longestMs = Math.max(longestMs, (user + system) / 1000);
    if (done === true) {
      console.log(`${what}: ${count} steps, the longest takes ${longestMs.toFixed(1)} ms`);
      return value;
    }
  }
}

function processorMs(run: () => unknown): number {
  const before = process.threadCpuUsage();
  run();
  return process.threadCpuUsage(before).user / 1000;
}

function found(nodeCount: number, shardCount: number): ClusterMap {
  const founded = foundingMap({
    featureLevel: newestFeatureLevel,
    clusterId: "bench",
    nodes: Array.from({ length: nodeCount }, (_, index) => ({
      id: NodeId(`n${index + 1}`),
      peerAddress: `host${index}:7001`,
      httpAddress: `host${index}:8001`,
      zone: `zone${index % 3}`,
      instanceId: `instance${index}`,
    })),
    shardCount,
    replicationFactor: 3,
    tokensPerShard: 64,
  });
  if (founded.type === "refused") {
    throw new Error(founded.reason);
  }
  return founded.map;
}

/**
 * Prints the time per call in nanoseconds. Uses the best of five rounds, because other programs on
 * the machine can only add time.
 */
function report(what: string, run: () => void): void {
  const calls = 2_000_000;
  let best = Infinity;
  for (let round = 0; round < 5; round++) {
    const started = performance.now();
    for (let call = 0; call < calls; call++) {
      run();
    }
    best = Math.min(best, ((performance.now() - started) * 1e6) / calls);
  }
  console.log(`${what}: ${best.toFixed(1)} ns`);
}
