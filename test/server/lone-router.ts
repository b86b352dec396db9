import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { Ring } from "../../cluster/sharding/ring.ts";
import type { ForwardRequest } from "../../cluster/multiraft/interfaces/transport.ts";
import { type NodeId, ShardId } from "../../cluster/types.ts";
import { Forwarder } from "../../server/routing/forwarder.ts";
import { anyone } from "../../server/base/api/principal.ts";
import { holdFreely, type RequestContext } from "../../server/base/api/service.ts";
import { ClientRights } from "../../server/routing/client-rights.ts";
import { FreeKeys } from "../../server/routing/free-keys.ts";
import type { LeaderTable } from "../../server/routing/leader-table.ts";
import { LocalReads } from "../../server/routing/local-reads.ts";
import { KeyQueues } from "../../server/routing/key-queues.ts";
import { LocalWrites } from "../../server/routing/local-writes.ts";
import { Majorities } from "../../server/routing/majorities.ts";
import { RequestWindow } from "../../server/routing/request-window.ts";
import { Router, type RouterOptions } from "../../server/routing/router.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import { MemoryAccess } from "./memory-access.ts";
import { change, found } from "../support/maps.ts";
import { type LoneGroups, n1, n2, n3 } from "./lone-groups.ts";
import { StageTimes } from "../../server/base/api/stage-times.ts";

const shard = ShardId(1);

export const clock = (): number => performance.now();
export const majorityOptions = {
  nodeId: n1,
  groupOf: () => null,
  isReachable: () => true,
  isDiskLow: () => false,
  isDiskHanging: () => false,
  haltOf: () => null,
  clock,
  timers: systemTimers,
};
export const majorities = new Majorities(majorityOptions);

export function forwarderTo(send: (to: NodeId, request: ForwardRequest) => void): Forwarder {
  return new Forwarder(systemTimers, majorities.limit, send);
}

export function readsOf({ groups }: LoneGroups): LocalReads {
  return new LocalReads({
    multiRaft: groups.multiRaft,
    machine: (id) => groups.machine(id),
    majorities,
    clock,
    timers: systemTimers,
    overdueTicks: () => 0,
    stalenessMs: () => 0,
    work: null,
  });
}

export function writesOf({ groups }: LoneGroups): LocalWrites {
  return new LocalWrites({
    machine: (id) => groups.machine(id),
    queues: new KeyQueues({ led: () => null, isLost: () => false, timers: systemTimers }),
    refusesWrites: () => false,
    shortageFor: () => null,
    clock,
  });
}

export function freeKeysOf(lone: LoneGroups): FreeKeys {
  return new FreeKeys({
    leads: () => false,
    localReads: readsOf(lone),
    machine: (id) => lone.groups.machine(id),
    clock: () => performance.now(),
  });
}

/** Returns a router of n1. According to its table, n2 and n3 have replicas of the shard. */
export function routerOf(
  lone: LoneGroups,
  leaders: LeaderTable,
  forwarder: Forwarder,
  access = new MemoryAccess(),
  changes: Partial<RouterOptions> = {},
): Router {
  const router = new Router({
    meta: () => ({ isClosed: () => false, isStillClosed: async () => false, owedGate: () => null }),
    nodeId: n1,
    multiRaft: lone.groups.multiRaft,
    forwarder,
    leaders,
    window: new RequestWindow("n1/1"),
    localReads: readsOf(lone),
    freeKeys: freeKeysOf(lone),
    rights: new ClientRights(access.control),
    localWrites: writesOf(lone),
    majorities,
    clock,
    timers: systemTimers,
    isReachable: () => true,
    recoveryTerm: () => 0,
    work: null,
    tracing: null,
    ...changes,
  });
  const map = change(found({ shardCount: 1, tokensPerShard: 1 }));
  router.setTable({
    lastMoves: new Map(),
    siblings: new Set(),
    epoch: 1,
    featureLevel: newestFeatureLevel,
    ring: new Ring(map),
    shards: [shard],
    members: new Map([[shard, [n2, n3]]]),
    voters: new Map([[shard, [n2, n3]]]),
  });
  return router;
}

export function contextOf(timeoutMs: number): RequestContext {
  return {
    requestId: "r",
    principal: anyone,
    deadlineMs: performance.now() + timeoutMs,
    signal: null,
    trace: "",
    timings: new StageTimes(),
    hold: holdFreely,
  };
}
