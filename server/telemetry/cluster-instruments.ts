import { firstFeatureLevel } from "../../cluster/feature-level.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import {
  isActive,
  isRingChange,
  type Reconfiguration,
  ringChangeBefore,
  progressOf,
} from "../../cluster/sharding/reconfiguration.ts";
import { machineOf } from "../../cluster/sharding/machines.ts";
import { isReader } from "../../cluster/sharding/readers.ts";
import { hasKeys, isDataShard, isUnfilled } from "../../cluster/sharding/shard-changes.ts";
import type { NodeId } from "../../cluster/types.ts";
import type { BackupStatus } from "../base/api/backups.ts";
import { requestSeconds } from "./buckets.ts";
import type { Usage } from "../base/budget/usage.ts";
import type { MetricDeclarations } from "./declarations.ts";
import type { NamespaceSnapshot, NodeSnapshot, PeerSnapshot } from "./observation.ts";

type Counts = [state: string, count: number][];

/** Declares the metrics of reconfigurations, of their arc moves, and of the number of shards. */
export function declareReconfigurations(declare: MetricDeclarations<NodeSnapshot>) {
  return {
    reconfigurations: declare.computed(
      "jobs",
      "Jobs that change the cluster: active, and those of them that are waiting for something.",
      ["state"],
      ({ reconfigurations }) => countReconfigurations(reconfigurations),
    ),
    clusterShards: declare.computed(
      "cluster_shards",
      "Data shards of the cluster: new (no keys yet), serving, or retired (no keys any more).",
      ["state"],
      ({ map }) => (map === null ? [] : countShards(map)),
    ),
    clusterMachines: declare.plainComputed(
      "cluster_machines",
      "Machines with nodes that are not readers, including dead and drained nodes.",
      ({ map }) => new Set(map?.nodes.filter((node) => !isReader(node)).map(machineOf)).size,
    ),
    replicationFactor: declare.plainComputed(
      "replication_factor",
      "Voters that each data shard should have.",
      ({ map }) => map?.replicationFactor,
    ),
    reconfigurationArcMoves: declare.computed(
      "job_arc_moves",
      "Arc moves of the job that adds or removes shards now: done, or open. 0 without such a job.",
      ["state"],
      ({ map, reconfigurations }) => (map === null ? [] : countArcMoves(reconfigurations)),
    ),
    reconfigurationMovedBytes: declare.plainComputed(
      "job_moved_bytes",
      "Data copied by the job that adds or removes shards now. 0 without such a job.",
      ({ reconfigurations }) => ringProgress(reconfigurations)?.bytes,
    ),
    recommendedShards: declare.plainComputed(
      "recommended_new_shards",
      "Shards that the cluster should add, because they are too large or too few for its nodes. 0 if none.",
      ({ recommendation }) => recommendation?.add,
    ),
    arcMoves: declare.counter(
      "arc_moves_total",
      "Arc moves that this node has driven to their end, by outcome: done, cancelled, refused.",
      ["outcome"],
    ),
    arcMovedKeys: declare.plainCounter(
      "arc_moved_keys_total",
      "Keys that the done ones of these moves have given to other shards.",
    ),
    arcMovedBytes: declare.plainCounter(
      "arc_moved_bytes_total",
      "Data that the done ones of these moves have copied.",
    ),
    arcMovePauseSeconds: declare.plainHistogram(
      "arc_move_pause_seconds",
      "Time from proposing the release of moving arcs until their new shard serves them.",
      requestSeconds,
    ),
    arcMoveReleased: declare.plainComputed(
      "arc_move_released",
      "1 while a job shows arcs that have left their old shard and are not served by the new one yet.",
      ({ reconfigurations }) =>
        reconfigurations.filter(isRingChange).find(isActive)?.ring.attempt?.stage === "released",
    ),
  };
}

/** Declares the metrics of namespaces. Prometheus uses the label `namespace` for Kubernetes. */
export function declareNamespaces(declare: MetricDeclarations<NodeSnapshot>) {
  const perNamespace = (name: string, help: string, read: (each: NamespaceSnapshot) => number) =>
    declare.computed(name, help, ["name"], ({ namespaces }) =>
      namespaces.map((each) => [each.name, read(each)]),
    );
  return {
    namespaceUsedBytes: perNamespace(
      "namespace_used_bytes",
      "Size of all versions in a namespace. Each node with a working replica reports the metrics of a namespace.",
      (each) => each.usedBytes,
    ),
    namespaceQuotaBytes: perNamespace(
      "namespace_quota_bytes",
      "Size from which a namespace refuses puts and new leases.",
      (each) => each.quotaBytes,
    ),
    namespaceKeys: perNamespace(
      "namespace_keys",
      "Keys that exist in a namespace.",
      (each) => each.keys,
    ),
    namespaceLeases: perNamespace(
      "namespace_leases",
      "Leases of a namespace that have not ended.",
      (each) => each.leases,
    ),
    namespaceRevision: perNamespace(
      "namespace_revision",
      "Revision of a namespace, as etcd clients see it.",
      (each) => each.revision,
    ),
  };
}

/** Declares the metrics of the cluster map, and of the place of this node in it. */
export function declareRing(declare: MetricDeclarations<NodeSnapshot>) {
  return {
    clusterMembers: declare.computed(
      "cluster_members",
      "Nodes in the cluster map, by connection state.",
      ["state"],
      ({ peers }) => countConnected(peers, 1),
    ),
    clusterVoters: declare.computed(
      "cluster_voters",
      "Nodes in the cluster map that are not readers, by connection state.",
      ["state"],
      ({ peers, role }) =>
        countConnected(
          peers.filter((peer) => !peer.isReader),
          role === "reader" ? 0 : 1,
        ),
    ),
    featureLevel: declare.plainComputed(
      "feature_level",
      "Feature level of the cluster. It rises when every node runs the new release and --feature-level allows it.",
      ({ map }) => map?.featureLevel ?? firstFeatureLevel,
    ),
    ringEpoch: declare.plainComputed(
      "ring_epoch",
      "Epoch of the cluster map that this node uses.",
      ({ map }) => map?.epoch,
    ),
    nodeRole: declare.computed(
      "node_role",
      "1 for the role of this node, voter or reader.",
      ["role"],
      ({ role }) => ["voter", "reader"].map((each) => [each, each === role]),
    ),
    stalenessSeconds: declare.plainComputed(
      "staleness_seconds",
      "Greatest staleness of a replica on this node. +Inf if one has not caught up since the start.",
      ({ replicas }) => Math.max(0, ...replicas.map(({ stalenessMs }) => stalenessMs)) / 1000,
    ),
    ringOwnership: declare.computed(
      "ring_ownership_ratio",
      "Fraction of the shards with keys that each node leads, whatever their shares of the ring.",
      ["node"],
      ownership,
    ),
  };
}

/** Declares the metrics of stored backups. */
export function declareBackupHistory(
  declare: MetricDeclarations<{ readonly backups: BackupStatus }>,
) {
  return {
    backupAgeSeconds: declare.computed(
      "backup_age_seconds",
      "Time since the start of the last scheduled backup, which is verified, and of a newer manual one, which need not be. Absent if there is none.",
      ["kind"],
      ({ backups }) => [...newestBackups(backups)].map(([kind, { ageMs }]) => [kind, ageMs / 1000]),
    ),
    backupBytes: declare.computed(
      "backup_size_bytes",
      "Size of these backups.",
      ["kind"],
      ({ backups }) => [...newestBackups(backups)].map(([kind, { bytes }]) => [kind, bytes]),
    ),
    backupIntervalSeconds: declare.plainComputed(
      "backup_interval_seconds",
      "Interval of scheduled backups on this node. 0 if it takes none.",
      ({ backups }) => (backups.schedule?.intervalMs ?? 0) / 1000,
    ),
    backupFailures: declare.plainComputed(
      "backup_consecutive_failures",
      "Scheduled backups that have failed since the last verified one.",
      ({ backups }) => backups.failuresInRow,
    ),
    backupPointAgeSeconds: declare.plainComputed(
      "backup_point_age_seconds",
      "Age of the newest moment that continuous backup has confirmed as restorable. Before the first one, the time since the start of the node. 0 without continuous backup.",
      ({ backups }) => (backups.continuous?.ageMs ?? 0) / 1000,
    ),
    backupGaps: declare.plainComputed(
      "backup_gaps",
      "Gaps of continuous backup that this node has found since its start.",
      ({ backups }) => backups.continuous?.gaps,
    ),
    standbyPromoted: declare.plainComputed(
      "standby_promoted",
      "1 if the promotion of a standby has not closed this cluster, until an operator overrules that, otherwise 0.",
      ({ backups }) => Boolean(backups.continuous?.promotedStandbyId),
    ),
    standbyLagSeconds: declare.plainGauge(
      "standby_lag_seconds",
      "Age of the state of a standby. 0 in other clusters.",
    ),
  };
}

/**
 * Counts the active reconfigurations, and how many of them are blocked. One that only waits for its
 * turn needs no operator, so it does not count as blocked.
 */
function countReconfigurations(reconfigurations: readonly Reconfiguration[]): Counts {
  const active = reconfigurations.filter(isActive);
  const waiting = active
    .filter((it) => !isRingChange(it) || ringChangeBefore(reconfigurations, it.id) === undefined)
    .filter((it) => it.waiting !== null || it.moves.some((move) => move.waiting !== null));
  return Object.entries({ active: active.length, waiting: waiting.length });
}

function countShards({ shards }: ClusterMap): Counts {
  return Object.entries({
    new: shards.filter(isDataShard).filter(isUnfilled).length,
    serving: shards.filter(hasKeys).length,
    retired: shards.filter(({ retired }) => retired === true).length,
  });
}

/** Returns the progress of the reconfiguration that adds or removes shards now. */
function ringProgress(
  reconfigurations: readonly Reconfiguration[],
): ReturnType<typeof progressOf> | undefined {
  const reconfiguration = reconfigurations.filter(isRingChange).find(isActive);
  return reconfiguration && progressOf(reconfiguration.ring);
}

function countArcMoves(reconfigurations: readonly Reconfiguration[]): Counts {
  const { moves = 0, movesDone = 0 } = ringProgress(reconfigurations) ?? {};
  return Object.entries({ done: movesDone, open: moves - movesDone });
}

/** Counts nodes by the state of their connections. `own` is 1 if this node counts, too. */
function countConnected(peers: readonly PeerSnapshot[], own: 0 | 1): Counts {
  const connected = peers.filter(({ isConnected }) => isConnected).length;
  return Object.entries({ connected: connected + own, disconnected: peers.length - connected });
}

/**
 * Returns the fraction of the shards that each node leads, as far as this node knows. The sum is
 * below 1 while shards have no leader.
 */
function ownership({ map, leaderOf }: NodeSnapshot): ReadonlyMap<NodeId, number> {
  const shards = (map?.shards ?? []).filter((shard) => shard.tokens.length > 0);
  const led = new Map<NodeId, number>();
  for (const { id } of shards) {
    const leader = leaderOf(id);
    if (leader !== null) {
      led.set(leader, (led.get(leader) ?? 0) + 1 / shards.length);
    }
  }
  return led;
}

/** Returns the backup to show for each kind. Of two scheduled ones, that is the verified one. */
function newestBackups({ last, verified }: BackupStatus) {
  return new Map([last, verified].filter((each) => each !== null).map((each) => [each.kind, each]));
}

/** Declares the metrics by user. The number of users is limited, and deleted ones disappear. */
export function declareUsage(
  declare: MetricDeclarations<{ readonly parts: { readonly usage: Usage } }>,
) {
  return {
    userOperations: declare.computed(
      "user_operations_total",
      "Operations that each user has asked this node for. See docs/usage.md.",
      ["user"],
      ({ parts }) => parts.usage.list().map(({ user, total }) => [user, total.operations]),
    ),
    userBytes: declare.computed(
      "user_bytes_total",
      "Bytes of each user by direction: in (bodies of requests), out (bodies of answers).",
      ["user", "direction"],
      ({ parts }) =>
        parts.usage.list().flatMap(({ user, total }) => [
          [user, "in", total.inBytes],
          [user, "out", total.outBytes],
        ]),
    ),
    userLimited: declare.computed(
      "user_limited_total",
      "Requests of each user that its limit has refused or delayed, and pauses of its streams.",
      ["user"],
      ({ parts }) => parts.usage.list().map(({ user, total }) => [user, total.limited]),
    ),
  };
}
