import { unreachable } from "../assert.ts";
import { predates } from "../feature-level.ts";
import { ShardId } from "../types.ts";
import type {
  ArchiverRecord,
  ClusterMap,
  FoundingSettings,
  MapChange,
  MapResult,
  NodeRecord,
  ShardRecord,
  ShardReplicas,
} from "./cluster-map.ts";
import {
  isCount,
  mapLimits,
  repeatedAddress,
  whatIsWrong,
  whatIsWrongBesideTokens,
  whatIsWrongWithMembers,
} from "./map-check.ts";
import { withNamespace, withNewNamespace } from "./namespace-changes.ts";
import { metaVotersWanted, planPlacement } from "./placement.ts";
import { roleOf, withReaders } from "./readers.ts";
import { noRoutingRules } from "./routing.ts";
import { isDataShard, withArcsMoved, withNewShards, withoutShard } from "./shard-changes.ts";
import { chooseTokens } from "./tokens.ts";

/**
 * Returns the first map of a cluster, at epoch 1. The meta shard has a replica on every node. Data
 * shards 1 to `shardCount` have replicas and tokens. The same options give the same map on every
 * node, whatever the order of `nodes`.
 */
export function foundingMap(options: FoundingSettings): MapResult {
  const { clusterId, featureLevel, replicationFactor, tokensPerShard, shardCount } = options;
  if (!isCount(shardCount, mapLimits.dataShards)) {
    return refused(`shard count must be 1 to ${mapLimits.dataShards}, not ${shardCount}`);
  }
  const members: ClusterMap = {
    epoch: 1,
    clusterId,
    featureLevel,
    replicationFactor,
    tokensPerShard,
    nodes: sortedById(options.nodes).map((node) => ({ ...node, state: "active" })),
    shards: [],
  };
  const reason = whatIsWrongWithMembers(members) ?? repeatedAddress(members.nodes);
  if (reason !== null) {
    return refused(reason);
  }
  const joining = Array.from({ length: shardCount }, () => ({ weight: 1, count: tokensPerShard }));
  const shards = [[], ...chooseTokens([], joining)].map((tokens, id): ShardRecord => {
    return { id: ShardId(id), voters: [], learners: [], weight: 1, tokens };
  });
  const metaVoters = metaVoterCount(members);
  const replicas = planPlacement({ ...members, shards }, metaVoters);
  return checked({ ...members, shards: withReplicas(shards, replicas) });
}

/**
 * Returns the number of voters of the meta shard in a new cluster. It is odd from three nodes on,
 * because a fourth voter tolerates no more failures. But at feature level 1, it may be even,
 * because a stored log entry must lead to the same map whenever it is applied.
 */
function metaVoterCount(map: ClusterMap): number {
  const count = Math.min(map.nodes.length, metaVotersWanted(map));
  const isEven = count > 2 && count % 2 === 0;
  return isEven && !predates(map.featureLevel, "jobs") ? count - 1 : count;
}

/** Returns the changed map at the next epoch, or the reason why the change is refused. */
export function changeMap(map: ClusterMap, change: MapChange): MapResult {
  const changed = applyChange(map, change);
  if (typeof changed === "string") {
    return refused(changed);
  }
  const {
    lastShardId = 0,
    leaderZones = [],
    archivers: all = [],
    ...rest
  } = { ...map, ...changed };
  const archivers = all.filter(({ id }) => rest.nodes.some((node) => node.id === id));
  const highest = rest.shards.findLast(isDataShard)?.id ?? 0;
  const merged = {
    ...rest,
    ...(lastShardId > highest && { lastShardId }),
    ...(leaderZones.length > 0 && { leaderZones }),
    ...(archivers.length > 0 && { archivers }),
  };
  const next = { ...merged, shards: withReaders(merged), epoch: map.epoch + 1 };
  const hasNewTokens = change.type === "putShard" || change.type === "removeShard";
  return checked(next, hasNewTokens ? whatIsWrong : whatIsWrongBesideTokens);
}

/**
 * Does the same as `changeMap` for a cluster that holds data. Refuses every change that could give
 * keys to another shard without an arc move, because the keys would be lost.
 */
export function changeLiveMap(map: ClusterMap, change: MapChange): MapResult {
  const reroutes =
    change.type === "putShard" ||
    (change.type === "removeShard" &&
      map.shards.some(({ id, tokens }) => id === change.id && tokens.length > 0));
  if (reroutes) {
    return refused("only an arc move may give keys to another shard");
  }
  const isNew = change.type === "addShards" || change.type === "moveArcs";
  return isNew && predates(map.featureLevel, "shard_jobs")
    ? refused(`the feature level of the cluster is ${map.featureLevel}`)
    : changeMap(map, change);
}

/** Returns the changed fields of the map, or the reason why the change is refused. */
function applyChange(map: ClusterMap, change: MapChange): Partial<ClusterMap> | string {
  switch (change.type) {
    case "putNode": {
      const known = map.nodes.find(({ id }) => id === change.node.id) ?? change.node;
      return roleOf(known) === roleOf(change.node)
        ? { nodes: put(map.nodes, change.node) }
        : `${known.id} is a ${roleOf(known)}, and the role of a node cannot change`;
    }
    case "removeNode":
      return map.nodes.some((node) => node.id === change.id)
        ? { nodes: map.nodes.filter((node) => node.id !== change.id) }
        : `there is no node ${change.id}`;
    case "setReplicas": {
      const unknown = change.replicas.find(
        ({ id }) => !map.shards.some((shard) => shard.id === id),
      );
      return unknown === undefined
        ? { shards: withReplicas(map.shards, change.replicas) }
        : `there is no shard ${unknown.id}`;
    }
    case "putShard":
      return { shards: put(map.shards, change.shard) };
    case "addShards":
      return withNewShards(map, change.nodes);
    case "moveArcs":
      return withArcsMoved(map, change.move);
    case "addNamespace":
      return withNewNamespace(map, change);
    case "setNamespace":
      return withNamespace(map, change.id, change.settings);
    case "openNamespace":
      return withNamespace(map, change.id, { isOpen: true });
    case "noteLoad":
      return withNamespace(map, change.id, { hasLoad: true });
    case "removeShard":
      return withoutShard(map, change.id);
    case "setRouting":
      return noRoutingRules;
    case "setReplicationFactor":
      return { replicationFactor: change.replicationFactor };
    case "setLeaderZones":
      return { leaderZones: change.zones };
    case "putArchiver":
      return { archivers: put(map.archivers ?? [], change.archiver) };
    case "removeArchiver":
      return { archivers: (map.archivers ?? []).filter(({ id }) => id !== change.id) };
    case "raiseFeatureLevel":
      return change.featureLevel > map.featureLevel
        ? { featureLevel: change.featureLevel }
        : `the feature level is already ${map.featureLevel} and cannot be lowered`;
    default:
      return unreachable(change);
  }
}

function withReplicas(
  shards: readonly ShardRecord[],
  replicas: readonly ShardReplicas[],
): readonly ShardRecord[] {
  const byId = new Map(replicas.map((entry) => [entry.id, entry]));
  return shards.map((shard) => {
    const entry = byId.get(shard.id);
    if (entry === undefined) {
      return shard;
    }
    const { bornOn: _, ...born } = shard;
    return { ...born, voters: entry.voters, learners: entry.learners };
  });
}

function put<T extends NodeRecord | ShardRecord | ArchiverRecord>(
  list: readonly T[],
  item: T,
): readonly T[] {
  return sortedById([...list.filter((other) => other.id !== item.id), item]);
}

/** Sorts by number or by UTF-16 code units, because locales differ between machines. */
function sortedById<T extends { readonly id: string | number }>(list: readonly T[]): readonly T[] {
  return list.toSorted((a, b) => (a.id < b.id ? -1 : 1));
}

function checked(map: ClusterMap, check = whatIsWrong): MapResult {
  const reason = check(map);
  return reason === null ? { type: "ok", map } : refused(reason);
}

function refused(reason: string): MapResult {
  return { type: "refused", reason };
}
