import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, ShardId } from "../../cluster/types.ts";
import { type RoutedRequest, routedTo } from "../../server/routing/attempts.ts";
import {
  type RoutingTable,
  RetryLoop,
  type RetryLoopOptions,
} from "../../server/routing/retry-loop.ts";
import { n1, n2, n3 } from "./lone-groups.ts";
import { clock, contextOf, majorities } from "./lone-router.ts";

const shard = ShardId(1);
const reader = NodeId("r1");

/** Returns the first targets of six requests, while n1 has no replica and knows no leader. */
async function firstTargets(reachable: readonly NodeId[]): Promise<ReadonlySet<NodeId>> {
  const options = {
    nodeId: n1,
    multiRaft: { replica: () => null },
    leaders: { leader: () => null },
    majorities,
    clock,
    isReachable: (id: NodeId) => reachable.includes(id),
    recoveryTerm: () => 0,
  } as unknown as RetryLoopOptions;
  const table = {
    members: new Map([[shard, [n2, n3, reader]]]),
    voters: new Map([[shard, [n2, n3]]]),
  } as unknown as RoutingTable;
  const travel = new RetryLoop(options, () => table);
  const journey = { shard, routingKey: null, context: contextOf(60_000) } as RoutedRequest;
  const ask = () => travel.run(journey, (servedBy) => ({ type: "done", value: null, servedBy }));
  const answers = await Promise.all(Array.from({ length: 6 }, ask));
  return new Set(answers.map(({ servedBy }) => servedBy));
}

test("without a known leader, a request goes to a reader only if no voter is reachable", async () => {
  assert.deepEqual(await firstTargets([n2, n3, reader]), new Set([n2, n3]));
  assert.deepEqual(await firstTargets([reader]), new Set([reader]));
});

/** Returns the shards of the attempts of a write whose key moves during its first attempt. */
async function shardsTried(isRecovered: boolean): Promise<unknown[]> {
  const tried: unknown[] = [];
  const options = {
    nodeId: n1,
    multiRaft: { replica: () => ({ followsGroup: true }) },
    leaders: { leader: () => n1, changed: async () => {} },
    majorities,
    clock,
    recoveryTerm: () => (isRecovered ? tried.length : 0),
  } as unknown as RetryLoopOptions;
  const table = { ring: { shardOf: () => 2 }, members: new Map() } as unknown as RoutingTable;
  const journey = routedTo(shard, new Uint8Array(1), contextOf(60_000));
  await new RetryLoop(options, () => table)
    .run(journey, (servedBy) =>
      tried.push(journey.shard) === 1
        ? { type: "uncertain" }
        : { type: "done", value: null, servedBy },
    )
    .catch(({ code }) => tried.push(code));
  return tried;
}

test("a write with an unknown outcome stays with its shard, but not across a recovery", async () => {
  assert.deepEqual(await shardsTried(false), [1, 1]);
  assert.deepEqual(await shardsTried(true), [1, "outcome_unknown"]);
});
