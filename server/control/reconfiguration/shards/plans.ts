import { counted } from "../../../../cluster/plural.ts";
import {
  idsFrom,
  ownersOf,
  planAdding,
  planRemoving,
  type Sliced,
} from "../../../../cluster/sharding/arc-plan.ts";
import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import {
  type PlacementHealth,
  newGroupSize,
  planFirstVoters,
  planGrowth,
  planResize,
} from "../../../../cluster/sharding/group-sizes.ts";
import {
  isActive,
  isRingChange,
  type Reconfiguration,
  reconfigurationLimits,
  newReconfiguration,
  nextId,
  plannedMove,
  plannedTransfer,
  type RingChange,
} from "../../../../cluster/sharding/reconfiguration.ts";
import { mapLimits } from "../../../../cluster/sharding/map-check.ts";
import { votingNodes } from "../../../../cluster/sharding/readers.ts";
import {
  hasKeys,
  isDataShard,
  isUnfilled,
  nextShardId,
  wasCreated,
} from "../../../../cluster/sharding/shard-changes.ts";
import { metaShard, type NodeId, type ShardId } from "../../../../cluster/types.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import type { ShardChange } from "../../../base/api/operations.ts";
import { behindText, leavingShards, tooFewNodes } from "./wait-reasons.ts";

/** Returns the reconfiguration that an earlier copy of a request has started. */
export function sameReconfiguration(
  reconfigurations: readonly Reconfiguration[],
  change: ShardChange,
): Reconfiguration | undefined {
  if (change.type === "add") {
    const same = reconfigurations.find(({ ring }) => ring?.request === change.request);
    if (same !== undefined && same.ring?.count !== change.count) {
      const detail = `job ${same.id} has the same Idempotency-Key, and another number of shards`;
      throw new ServiceError("idempotency_mismatch", detail);
    }
    return same;
  }
  const running = reconfigurations.filter(({ state }) => state === "running");
  return change.type === "remove"
    ? running.find((it) => leavingShards([it]).has(change.shard))
    : running.find(({ resize }) => resize?.to === change.factor);
}

/** Returns the reconfiguration for a request, without a plan. Throws if it is impossible. */
export function reconfigurationFor(
  map: ClusterMap,
  reconfigurations: readonly Reconfiguration[],
  change: ShardChange,
): Reconfiguration {
  const active = reconfigurations.filter(isActive);
  const id = nextId(reconfigurations);
  if (change.type === "resize") {
    checkFactor(map, active, change.factor);
    const resize = { from: map.replicationFactor, to: change.factor };
    return { ...newReconfiguration(id, "resize", null, []), resize };
  }
  if (active.filter(isRingChange).length >= reconfigurationLimits.ring) {
    refuse(
      `${reconfigurationLimits.ring} jobs add or remove shards already: wait until one has ended`,
    );
  }
  const empty = { transfers: [], attempt: null, keys: 0, bytes: 0 };
  const waiting = behindText(reconfigurations, id);
  if (change.type === "add") {
    checkAdding(map, active, change.count);
    const ring = { ...empty, request: change.request, count: change.count, shards: [] };
    return { ...newReconfiguration(id, "add_shards", null, []), waiting, ring };
  }
  checkRemoving(map, active, change.shard);
  const ring = { ...empty, request: null, count: 0, shards: [change.shard] };
  return { ...newReconfiguration(id, "remove_shard", null, []), waiting, ring };
}

/** Adds the plan that a new reconfiguration would get if it began now. */
export function* withPlan(
  map: ClusterMap,
  reconfigurations: readonly Reconfiguration[],
  reconfiguration: Reconfiguration,
  isConnected: (id: NodeId) => boolean,
): Sliced<Reconfiguration> {
  const health: PlacementHealth = { mayTake: isConnected, isDown: (_, id) => !isConnected(id) };
  const inputs = { map, silentMs: (id: NodeId) => Number(!isConnected(id)) };
  if (!isRingChange(reconfiguration)) {
    const { from = 0, to = 0 } = reconfiguration.resize ?? {};
    const { moves, stuck } = yield* planResize(
      { ...map, replicationFactor: to },
      to < from,
      health,
    );
    const waiting = stuck.length > 0 ? tooFewNodes(inputs, stuck, to) : null;
    return { ...reconfiguration, moves: moves.map(plannedMove), waiting };
  }
  const owners = yield* ownersOf(map.shards);
  const [removed] = reconfiguration.ring.shards;
  if (removed !== undefined) {
    const transfers = yield* planRemoving(
      owners,
      removed,
      leavingShards(reconfigurations.filter(isActive)),
    );
    return {
      ...reconfiguration,
      ring: { ...reconfiguration.ring, transfers: transfers.map(plannedTransfer) },
    };
  }
  const shards = idsFrom(nextShardId(map), reconfiguration.ring.count);
  const transfers = (yield* planAdding(owners, shards)).map(plannedTransfer);
  const nodes = yield* planFirstVoters(map, shards.length, health);
  const born = shards.map((id, at) => {
    return { id, voters: nodes.slice(at, at + 1), learners: [], weight: 1, tokens: [] };
  });
  const size = newGroupSize(map);
  const grown = { ...map, shards: [...map.shards, ...born] };
  const { moves, stuck } = yield* planGrowth(grown, born, size, health);
  const waiting =
    reconfiguration.waiting ?? (stuck.length > 0 ? tooFewNodes(inputs, stuck, size) : null);
  const added = new Map(moves.map(({ shard, to }) => [shard, to]));
  const all = born.map(({ id, voters }) => {
    return plannedMove({ shard: id, from: [], to: [...voters, ...(added.get(id) ?? [])] });
  });
  const ring: RingChange["ring"] = { ...reconfiguration.ring, shards, transfers };
  return { ...reconfiguration, moves: all, waiting, ring };
}

function checkFactor(map: ClusterMap, active: readonly Reconfiguration[], factor: number): void {
  const other = active.find(({ kind }) => kind === "resize");
  if (other !== undefined) {
    refuse(`job ${other.id} changes the replication factor: wait until it has ended, or cancel it`);
  }
  const count = votingNodes(map).length;
  if (factor > count) {
    const has = counted(count, "active node");
    refuse(`a factor of ${factor} needs as many nodes, and the cluster has ${has} that can vote`);
  }
}

function checkAdding(map: ClusterMap, active: readonly Reconfiguration[], count: number): void {
  const queued = active.filter(isRingChange).filter(({ ring }) => ring.shards.length === 0);
  const existing = map.shards.filter(isDataShard).length;
  const present = queued.reduce((sum, { ring }) => sum + ring.count, existing);
  if (present + count > mapLimits.dataShards) {
    const others = present - map.shards.filter(hasKeys).length;
    const including = others > 0 ? `, including ${others} that are planned or retired` : "";
    refuse(
      `a cluster has at most ${mapLimits.dataShards} shards, and this one has ${present}${including}`,
    );
  }
}

function checkRemoving(map: ClusterMap, active: readonly Reconfiguration[], id: ShardId): void {
  const shard = map.shards.find((each) => each.id === id);
  if (id === metaShard) {
    refuse("shard 0 holds the cluster map, and cannot be removed");
  }
  if (shard?.namespace !== undefined) {
    const { name } = shard.namespace;
    refuse(`shard ${id} is the namespace ${name}: use \`flotilla namespace delete ${name}\``);
  }
  if (shard === undefined || shard.retired === true) {
    const detail = wasCreated(map, id) ? `shard ${id} was removed` : `there is no shard ${id}`;
    throw new ServiceError("no_such_shard", detail);
  }
  const leaving = leavingShards(active);
  const own = active.findLast(({ ring }) => ring?.shards.includes(id));
  if (isUnfilled(shard) || leaving.has(id)) {
    const what = leaving.has(id)
      ? "is being cancelled: wait until it has ended"
      : "adds it: cancel that job";
    refuse(`shard ${id} cannot be removed now, because job ${own?.id} ${what}`);
  }
  if (!map.shards.some((each) => hasKeys(each) && each.id !== id && !leaving.has(each.id))) {
    const left = leaving.size > 0 ? " that no job removes" : "";
    refuse(`shard ${id} is the last shard${left}, and a cluster needs one`);
  }
}

function refuse(detail: string): never {
  throw new ServiceError("cluster_refuses", detail);
}
