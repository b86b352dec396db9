import assert from "node:assert/strict";
import { describe, test } from "node:test";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import type { Reconfiguration } from "../../cluster/sharding/reconfiguration.ts";
import { LogIndex, NodeId, ShardId } from "../../cluster/types.ts";
import { Balancer } from "../../server/control/reconfiguration/balancer.ts";
import type { NodeReport } from "../../server/control/reconfiguration/replicas/node-report.ts";
import { idleCost, ShardCosts } from "../../server/control/reconfiguration/shard-costs.ts";
import { createLog } from "../../server/base/runtime/log.ts";
import { found } from "../support/maps.ts";

const minuteMs = 60_000;

/** A balancer on the leader of the meta shard. `costs` has the cost of each shard. */
function balancing(map: ClusterMap, costs: Map<ShardId, number>) {
  const state = { nowMs: 0, leadsMeta: true };
  const reconfigurations: Reconfiguration[] = [];
  const report = (): NodeReport => ({
    epoch: map.epoch,
    held: [],
    copies: [],
    needed: [],
    led: map.shards.map(({ id, voters, learners }) => ({
      shard: id,
      term: 1,
      commitIndex: LogIndex(1),
      isJoint: false,
      voters,
      learners,
      alive: voters,
      following: voters,
      cost: costs.get(id) ?? idleCost,
    })),
  });
  const balancer = new Balancer({
    log: createLog({ node: NodeId("n1"), level: "silent", format: "text" }),
    clock: () => state.nowMs,
    timers: { after: () => assert.fail("the planner must finish without a timer") } as never,
    map: () => map,
    reconfigurations: () => reconfigurations,
    leadsMeta: () => state.leadsMeta,
    isConnected: () => true,
    ask: () => Promise.resolve(new Map([[NodeId("n1"), report()]])),
    propose: (command) => {
      assert.ok(command.type === "job");
      reconfigurations.push({ ...command.job, state: "done" });
      return Promise.resolve({ type: "changed", epoch: map.epoch });
    },
  });
  /** Lets time pass, in steps of ten seconds. */
  const pass = async (minutes: number): Promise<void> => {
    for (let passedMs = 0; passedMs < minutes * minuteMs; passedMs += 10_000) {
      state.nowMs += 10_000;
      balancer.check();
      await new Promise((resolve) => setImmediate(resolve));
    }
  };
  return { state, reconfigurations, pass };
}

describe("nodes with equally many replicas", () => {
  /** Six nodes. All heavy shards are on the first three of them. */
  function uneven() {
    const map = found({ zones: Array(6).fill("a"), shardCount: 8, featureLevel: 2 });
    const heavy = map.shards.filter(({ id, voters }) => id !== 0 && voters.includes(NodeId("n1")));
    const costs = new Map(heavy.map(({ id }) => [id, 10 * idleCost]));
    return { map, costs, ...balancing(map, costs) };
  }

  test("exchange replicas if one has much more data or load for ten minutes", async () => {
    const { reconfigurations, pass } = uneven();
    await pass(9);
    assert.equal(reconfigurations.length, 0);
    await pass(3);
    assert.deepEqual(
      reconfigurations.map(({ kind }) => kind),
      ["balance"],
    );
    assert.ok(reconfigurations[0]?.moves.some(({ from }) => from[0] === "n1"));
    await pass(8);
    assert.equal(reconfigurations.length, 1, "a shard moves at most once in ten minutes");
  });

  test("keep their replicas if the difference ends earlier, or another node decides", async () => {
    const { costs, state, reconfigurations, pass } = uneven();
    await pass(8);
    const heavy = new Map(costs);
    costs.clear();
    await pass(2);
    heavy.forEach((cost, shard) => costs.set(shard, cost));
    await pass(8);
    state.leadsMeta = false;
    await pass(2);
    state.leadsMeta = true;
    await pass(8);
    assert.equal(reconfigurations.length, 0);
  });

  test("keep their replicas if the load moves between the shards all the time", async () => {
    const { map, costs, reconfigurations, pass } = uneven();
    const data = map.shards.filter(({ id }) => id !== 0).map(({ id }) => id);
    for (let minute = 0; minute < 30; minute += 1) {
      await pass(1);
      const heavy = data.filter((id) => !costs.has(id));
      costs.clear();
      heavy.forEach((id) => costs.set(id, 10 * idleCost));
    }
    assert.equal(reconfigurations.length, 0);
  });
});

test("the cost of a shard grows with its data and its requests", async () => {
  let nowMs = 0;
  const gigabyte = 1024 ** 3;
  const costs = new ShardCosts({
    clock: () => nowMs,
    sizeOf: (shard) => Promise.resolve(shard === 1 ? 2 * gigabyte : 0),
  });
  const [data, load] = [ShardId(1), ShardId(2)];
  const read = (requestsTotal: number) =>
    [data, load].map((shard) =>
      costs.of({ shard, requestsTotal: shard === load ? requestsTotal : 0 }),
    );
  assert.deepEqual(read(500_000), [idleCost, idleCost], "earlier requests do not count");
  await Promise.resolve();
  assert.deepEqual(read(500_000), [3 * idleCost, idleCost]);
  nowMs = 60_000;
  assert.deepEqual(read(500_000 + 60 * 4000), [3 * idleCost, 3 * idleCost]);
  nowMs = 120_000;
  assert.deepEqual(read(0), [3 * idleCost, idleCost], "the replica was removed and has returned");
});
