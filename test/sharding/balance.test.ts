import assert from "node:assert/strict";
import * as fc from "fast-check";
import { describe, test } from "node:test";
import { type BalanceOptions, planBalance } from "../../cluster/sharding/balance-plan.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import type { ReplicaMove } from "../../cluster/sharding/reconfiguration.ts";
import { planPlacement } from "../../cluster/sharding/placement.ts";
import { afterMove } from "../../cluster/sharding/replacement.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import { change, found, node, nodesArbitrary } from "../support/maps.ts";
import { Prng } from "../support/prng.ts";
import { fuzzParameters, seed } from "../support/seed.ts";

const plain: BalanceOptions = { weightOf: () => 1, busy: new Set(), evensWeights: false };

/** Runs the planner to its end. Also returns the processor time of each step. */
function run(
  map: ClusterMap,
  options: Partial<BalanceOptions> = {},
): { readonly moves: readonly ReplicaMove[]; readonly stepsMs: readonly number[] } {
  const steps = planBalance(map, { ...plain, ...options });
  const stepsMs: number[] = [];
  for (;;) {
    const before = process.threadCpuUsage();
    const { done, value } = steps.next();
    // Other processes may interrupt a step, so only the time on the processor counts.
    stepsMs.push(process.threadCpuUsage(before).user / 1000);
    if (done === true) {
      return { moves: value, stepsMs };
    }
  }
}

function apply(map: ClusterMap, moves: readonly ReplicaMove[]): ClusterMap {
  return moves.reduce((current, move) => {
    const shard = current.shards.find(({ id }) => id === move.shard);
    assert.ok(shard);
    assert.ok(
      move.from.every((id) => shard.voters.includes(id)),
      "only voters leave",
    );
    assert.ok(!move.to.some((id) => shard.voters.includes(id)), "only other nodes become voters");
    const replicas = [afterMove(current, shard, move)];
    return change(current, { type: "setReplicas", replicas });
  }, map);
}

/** Returns the number of voters of data shards on each active node. */
function countsOf({ nodes, shards }: Pick<ClusterMap, "nodes" | "shards">): readonly number[] {
  const voters = shards.filter(({ id }) => id !== 0).flatMap((shard) => shard.voters);
  return nodes
    .filter(({ state }) => state === "active")
    .map(({ id }) => voters.filter((voter) => voter === id).length);
}

function spread(counts: readonly number[]): number {
  return Math.max(...counts) - Math.min(...counts);
}

function join(map: ClusterMap, count: number, zones: readonly string[] = ["a"]): ClusterMap {
  const first = map.nodes.length + 1;
  return change(
    map,
    ...Array.from({ length: count }, (_, at) => {
      const added = node(first + at, zones[at % zones.length] ?? "a");
      return { type: "putNode" as const, node: added };
    }),
  );
}

/** Clusters to which random nodes were added after the founding. */
const grown = fc
  .record({
    founders: fc.array(fc.constantFrom("a", "b", "c"), { minLength: 1, maxLength: 5 }),
    joining: nodesArbitrary(5),
    shardCount: fc.integer({ min: 1, max: 16 }),
    replicationFactor: fc.integer({ min: 1, max: 5 }),
  })
  .map(({ founders, joining, shardCount, replicationFactor }) => {
    const map = found({ zones: founders, shardCount, replicationFactor });
    return join(
      map,
      joining.length,
      joining.map(({ zone }) => zone),
    );
  });

describe("A plan for balance", () => {
  test("leads to a balanced map, for which the next plan is empty", async () => {
    await fc.assert(
      fc.property(grown, (map) => {
        assert.deepEqual(run(apply(map, run(map).moves)).moves, []);
      }),
      fuzzParameters(200),
    );
  });

  test("spreads voters over zones, and evenly over the nodes, like the slower optimal search", async () => {
    await fc.assert(
      fc.property(grown, (map) => {
        const zoneOf = new Map(map.nodes.map(({ id, zone }) => [id, zone]));
        const crowding = (voters: readonly NodeId[]): number => {
          const zones = voters.map((id) => zoneOf.get(id));
          return zones.reduce((sum, zone) => sum + zones.filter((each) => each === zone).length, 0);
        };
        const { moves } = run(map);
        const planned = apply(map, moves);
        // The optimal search does not limit shards to odd numbers of voters, so it gets the number
        // that the plan has chosen.
        const [size] = planned.shards.slice(1).map(({ voters }) => voters.length);
        // The planner does not move the only replica of a shard that needs more nodes. Skip these
        // maps, because the optimal search would move it.
        fc.pre(map.replicationFactor === 1 || size !== 1);
        const best = planPlacement({ ...map, replicationFactor: size ?? 1 }).slice(1);
        const sum = (shards: readonly { voters: readonly NodeId[] }[]): number =>
          shards.reduce((total, { voters }) => total + crowding(voters), 0);
        assert.equal(sum(planned.shards.slice(1)), sum(best), "zones");
        const bestCounts = map.nodes.map(
          ({ id }) => best.filter(({ voters }) => voters.includes(id)).length,
        );
        const squares = (counts: readonly number[]): number =>
          counts.reduce((total, count) => total + count * count, 0);
        assert.equal(squares(countsOf(planned)), squares(bestCounts), "nodes");
      }),
      fuzzParameters(200),
    );
  });

  test("moves as few replicas as possible within one zone", async () => {
    await fc.assert(
      fc.property(
        fc.integer({ min: 3, max: 8 }),
        fc.integer({ min: 1, max: 5 }),
        (nodes, added) => {
          const zones = Array.from({ length: nodes }, () => "a");
          const map = join(found({ zones, shardCount: 24 }), added);
          const moves = run(map).moves.filter(({ shard }) => shard !== 0);
          const fair = Math.floor((24 * 3) / (nodes + added));
          assert.ok(spread(countsOf(apply(map, moves))) <= 1);
          assert.ok(moves.length <= added * (fair + 1), `${moves.length} moves`);
          assert.ok(moves.length >= added * fair);
        },
      ),
      fuzzParameters(50),
    );
  });

  test("lets a group of one voter grow to three at once, and keeps the number of voters odd", () => {
    const alone = found({ zones: ["a"], shardCount: 4 });
    assert.deepEqual(run(join(alone, 1)).moves, [], "a group must not grow from one voter to two");
    const { moves } = run(join(alone, 2));
    assert.deepEqual(
      moves.map(({ shard, from, to }) => [shard, from, to]),
      [0, 1, 2, 3, 4].map((shard) => [shard, [], ["n2", "n3"]]),
    );
    const four = join(alone, 3);
    const meta = apply(four, run(four).moves).shards[0];
    assert.equal(meta?.voters.length, 3);
  });

  test("does not change shards that are being moved, and gives no replicas to nodes that leave", () => {
    const map = change(join(found({ shardCount: 8 }), 2), {
      type: "putNode",
      node: node(5, "a", "draining"),
    });
    const busy = new Set(map.shards.slice(0, 4).map(({ id }) => id));
    for (const { shard, to } of run(map, { busy }).moves) {
      assert.ok(!busy.has(shard));
      assert.deepEqual(to, ["n4"]);
    }
  });

  test(`moves the ideal amount of data when a node joins, within 5 % (SEED=${seed})`, () => {
    const random = new Prng(seed);
    for (const [nodes, shardCount] of [
      [5, 64],
      [9, 128],
      [20, 256],
    ] as const) {
      const map = join(found({ zones: Array(nodes).fill("a"), shardCount }), 1);
      const weights = map.shards.map(({ id }) => (id === 0 ? 0 : 0.5 + random.next()));
      const weightOf = (shard: ShardId): number => weights[shard] ?? 0;
      const moved = run(map, { weightOf })
        .moves.map(({ shard }) => weightOf(shard))
        .reduce((sum, weight) => sum + weight, 0);
      const ideal = (3 * weights.reduce((sum, weight) => sum + weight, 0)) / (nodes + 1);
      const ratio = moved / ideal;
      assert.ok(ratio > 0.95 && ratio < 1.05, `${nodes} nodes: ${ratio.toFixed(3)} of the ideal`);
    }
  });

  test(`exchanges replicas if nodes have equally many, but not equally much data (SEED=${seed})`, () => {
    const random = new Prng(seed);
    const map = found({ zones: Array(6).fill("a"), shardCount: 48 });
    const weights = map.shards.map(() => random.pick([1, 1, 1, 10]));
    const weightOf = (shard: ShardId): number => weights[shard] ?? 0;
    const dataOf = ({ nodes, shards }: ClusterMap): readonly number[] =>
      nodes.map(({ id }) =>
        shards
          .filter((shard) => shard.id !== 0 && shard.voters.includes(id))
          .reduce((sum, shard) => sum + weightOf(shard.id), 0),
      );
    const { moves } = run(map, { weightOf, evensWeights: true });
    const after = apply(map, moves);
    const data = dataOf(after);
    const mean = data.reduce((sum, each) => sum + each, 0) / data.length;
    assert.ok(spread(data) <= 0.25 * mean, `${data.join()} after ${moves.length} moves`);
    assert.equal(spread(countsOf(after)), spread(countsOf(map)));
    assert.deepEqual(run(after, { weightOf, evensWeights: true }).moves, []);
  });

  test("for 1,024 shards on 64 nodes is made in short steps", () => {
    const zones = Array.from({ length: 63 }, (_, at) => "abc"[at % 3] ?? "a");
    const shardCount = 1024;
    // The optimal search needs seconds for so many shards. Instead, shard n uses three consecutive
    // nodes that begin at node n, which is also balanced.
    const small = found({ zones, shardCount: 1, tokensPerShard: 1 });
    const ids = small.nodes.map(({ id }) => id);
    const shards = Array.from({ length: shardCount + 1 }, (_, id) => ({
      ...(small.shards[Math.min(id, 1)] ?? assert.fail()),
      id: id as ShardId,
      voters: [0, 1, 2].map((at) => ids[(id + at) % ids.length] ?? assert.fail()),
    }));
    const map = { ...join(small, 1), shards };
    const { moves, stepsMs } = run(map);
    // Each shard has one voter in each zone, and the new node is one of 22 in its zone.
    assert.equal(moves.filter(({ to }) => to[0] === "n64").length, Math.floor(shardCount / 22));
    const weightOf = (id: ShardId): number => (id % 64 < 20 ? 10 : 1);
    const uneven = run(map, { weightOf, evensWeights: true });
    const slowest = Math.max(...stepsMs, ...uneven.stepsMs);
    assert.ok(slowest < 10, `a step took ${slowest.toFixed(1)} ms`);
  });
});
