import { lowestServedLevel } from "../../cluster/feature-level.ts";
import { type Halt, haltText } from "../../cluster/halt.ts";
import { startedFromCopies } from "../../cluster/health/old-copies.ts";
import { metaShard, type NodeId, type ShardId } from "../../cluster/types.ts";
import type { CheckProgress } from "../../storage/leveldb/store-check.ts";

/** The state of the node at one moment, as far as health checks need it. */
export interface HealthSnapshot {
  readonly nodeId: NodeId;
  /** The reason why the store no longer accepts writes, or null. */
  readonly storeFailure: string | null;
  /** Number of milliseconds since the last tick, or null before the first tick. */
  readonly tickSilenceMs: number | null;
  /** Whether the node is shutting down. */
  readonly isStopping: boolean;
  /** Epoch of the cluster map, or null if the node has no map yet. */
  readonly epoch: number | null;
  /** Whether the feature level of that map is still too low to serve. */
  readonly awaitsLevel?: boolean;
  /** Whether `hasCaughtUp` has ever returned true since the start of this node. */
  readonly hasCaughtUp: boolean;
  readonly isReader?: boolean;
  /** All shards with keys and all open namespaces, on whichever nodes they are. */
  readonly shards: readonly ShardHealth[];
  readonly isMetaLost: boolean;
  readonly replicas: readonly ReplicaHealth[];
  /** Shards of which this node should have a replica, and has no working one. */
  readonly incomplete: readonly ShardId[];
}

/** The state of a shard, as far as this node knows. */
export interface ShardHealth {
  readonly shard: ShardId;
  /** The name of the namespace, if the shard is one. */
  readonly namespace?: string;
  readonly leader: NodeId | null;
  /** The missing voters, if the shard has lost its majority. */
  readonly missingVoters: readonly NodeId[];
  /** The voters that run without their data, while the shard has no leader. */
  readonly emptyVoters?: readonly NodeId[];
  /** The voters that wait with old copies of their data directories. */
  readonly oldCopies?: readonly NodeId[];
  /** Set if the shard, or its replica on this node, has halted. */
  readonly halt?: Halt | null;
}

/** The state of one replica on this node. */
export interface ReplicaHealth {
  readonly shard: ShardId;
  readonly leader: NodeId | null;
  readonly isQuarantined: boolean;
  readonly isReceivingSnapshot: boolean;
  /** Whether it has had all committed entries at some moment since the start of this node. */
  readonly hasBeenCurrent: boolean;
  /** Index of the last entry that the leader has committed, even if this replica lacks it. */
  readonly commitIndex: number;
  readonly appliedIndex: number;
}

/** Limits beyond which a node is not healthy. */
export interface HealthLimits {
  /** Maximum time between ticks. After a longer silence, the event loop counts as blocked. */
  readonly tickSilenceMaxMs: number;
}

/** A replica counts as caught up if it lacks at most this number of committed entries. */
const applyLagMaxEntries = 1000;

/**
 * The answer of /livez and /readyz. `ok` is true if all required checks have succeeded. The answer
 * lists the checks if one of them has failed, or if the client asked for `?verbose`.
 */
export interface HealthReport {
  readonly ok: boolean;
  readonly checks: readonly HealthCheck[];
}

/** The result of one check. */
export interface HealthCheck {
  readonly name: string;
  readonly ok: boolean;
  /** Whether a failure makes the node unready. Other checks only inform operators. */
  readonly required: boolean;
  /** One sentence that says what is wrong and where, or that all is well. */
  readonly detail: string;
  /** The shard of the replica that was checked, or null for checks of the whole node. */
  readonly shard: number | null;
}

/**
 * Checks whether the process should keep running. It fails only for problems that a restart can
 * solve: a blocked event loop, or a store that refuses writes. It does not fail when the quorum is
 * lost, because a restart would not help.
 */
export function liveness(node: HealthSnapshot, limits: HealthLimits): HealthReport {
  const silence = node.tickSilenceMs;
  return report([
    check(
      "event-loop",
      silence === null || silence <= limits.tickSilenceMaxMs,
      silence === null ? "starting" : `last tick ${Math.round(silence)} ms ago`,
    ),
    check("store", node.storeFailure === null, node.storeFailure ?? "accepts writes"),
  ]);
}

/**
 * Checks whether this node can serve requests. The node must be alive, know the cluster map, not be
 * shutting down, and reach the leader of at least one shard. After a start, its replicas must first
 * have caught up, so that a rolling restart does not stop the next node too early.
 *
 * The node is ready even if single shards have no leader, because no other node could serve them
 * either. A reader is also ready while it is cut off, because it serves reads by itself.
 */
export function readiness(node: HealthSnapshot, limits: HealthLimits): HealthReport {
  return report([
    ...liveness(node, limits).checks,
    check("serving", !node.isStopping, node.isStopping ? "shutting down" : "takes requests"),
    mapCheck(node),
    shardsCheck(node),
    check("start", node.hasCaughtUp || behind(node).length === 0, startDetail(node)),
    ...node.shards.map((shard) => shardCheck(shard, node.replicas)),
  ]);
}

/** Returns the liveness of a node that opens its data directory. A restart would only delay it. */
export function openingLiveness(progress: CheckProgress): HealthReport {
  return report([{ ...check("directory", false, openingText(progress)), required: false }]);
}

/** Returns the readiness of a node that opens its data directory. */
export function openingReadiness(progress: CheckProgress): HealthReport {
  return report([check("directory", false, openingText(progress))]);
}

/** Says how far a node is in opening its data directory. */
export function openingText({ checkedBytes, totalBytes }: CheckProgress): string {
  const mebibytes = (bytes: number): number => Math.floor(bytes / 2 ** 20);
  const percent = Math.floor((100 * checkedBytes) / totalBytes);
  return checkedBytes < totalBytes
    ? `checking its data directory: ${percent} % (${mebibytes(checkedBytes)} of ${mebibytes(totalBytes)} MiB)`
    : "opening its data directory";
}

/**
 * Returns whether the start is over: each replica on this node has caught up, or cannot catch up
 * because its shard has lost its majority. A node that is cut off has yet to learn what it lacks.
 */
export function hasCaughtUp(node: HealthSnapshot): boolean {
  const isConnected = node.shards.some(({ leader }) => leader !== null);
  return node.epoch !== null && isConnected && behind(node).length === 0;
}

function behind(node: HealthSnapshot): readonly ShardId[] {
  const { replicas, shards, incomplete, isMetaLost, isReader = false } = node;
  const lost = new Set(shards.flatMap((each) => (each.missingVoters.length > 0 ? each.shard : [])));
  const late = replicas.flatMap((each) => (whyNotReady(each) === null ? [] : each.shard));
  const awaited = [...late, ...incomplete].filter(
    (shard) => !(shard === metaShard ? isMetaLost : lost.has(shard)),
  );
  // A reader promises reads without a majority, so it needs its copies in any case.
  return [...new Set([...awaited, ...(isReader ? incomplete : [])])].sort((a, b) => a - b);
}

function mapCheck({ epoch, awaitsLevel = false }: HealthSnapshot): HealthCheck {
  if (awaitsLevel) {
    const need = "that needs a majority of shard 0, on nodes of this release";
    return check(
      "map",
      false,
      `the feature level must first rise to ${lowestServedLevel}: ${need}`,
    );
  }
  return check("map", epoch !== null, epoch === null ? "no cluster map yet" : `epoch ${epoch}`);
}

function startDetail(node: HealthSnapshot): string {
  const waiting = behind(node);
  return node.hasCaughtUp || waiting.length === 0
    ? "the replicas on this node have caught up"
    : `replicas on this node are still catching up: shard ${waiting.join(", ")}`;
}

function shardsCheck({ shards, replicas, isReader = false }: HealthSnapshot): HealthCheck {
  const led = shards.filter(({ leader }) => leader !== null).length;
  const detail = `this node reaches the leaders of ${led} of ${shards.length} shards`;
  const held = new Set(replicas.filter((each) => !each.isQuarantined).map(({ shard }) => shard));
  return led === 0 && isReader && shards.every(({ shard }) => held.has(shard))
    ? check("shards", true, `${detail}, and serves reads from its own replicas`)
    : check("shards", led > 0, detail);
}

function shardCheck(shard: ShardHealth, replicas: readonly ReplicaHealth[]): HealthCheck {
  const replica = replicas.find((candidate) => candidate.shard === shard.shard);
  const complaint = whyUnserved(shard) ?? (replica === undefined ? null : whyNotReady(replica));
  const subject = shard.namespace === undefined ? "" : `namespace ${shard.namespace}: `;
  return {
    name: `shard-${shard.shard}`,
    ok: complaint === null,
    required: false,
    detail: subject + (complaint ?? `led by ${shard.leader}${progressOf(replica)}`),
    shard: shard.shard,
  };
}

function progressOf(replica: ReplicaHealth | undefined): string {
  return replica === undefined
    ? ""
    : `, applied ${replica.appliedIndex} of ${replica.commitIndex} entries`;
}

function whyUnserved(shard: ShardHealth): string | null {
  const { leader, missingVoters, emptyVoters = [], oldCopies = [], halt = null } = shard;
  if (halt !== null) {
    return `halted at ${haltText(halt)}; see \`flotilla status\``;
  }
  if (missingVoters.length > 0 && oldCopies.length > 0) {
    return `no majority: ${startedFromCopies(oldCopies)}; see \`flotilla status\``;
  }
  if (missingVoters.length > 0 && emptyVoters.length > 0) {
    const away = missingVoters.filter((id) => !emptyVoters.includes(id));
    const also = away.length > 0 ? `, and this node cannot reach ${away.join(", ")}` : "";
    return `no majority: the data is gone from ${emptyVoters.join(", ")}${also}; see \`flotilla status\` and \`flotilla recover plan\``;
  }
  if (missingVoters.length > 0) {
    return `no majority: this node cannot reach ${missingVoters.join(", ")}`;
  }
  return leader === null ? "no leader known" : null;
}

function whyNotReady(replica: ReplicaHealth): string | null {
  if (replica.isQuarantined) {
    return "waiting for a copy from the leader, because its own data is missing or differs";
  }
  if (replica.isReceivingSnapshot) {
    return "receiving a snapshot";
  }
  if (replica.leader === null) {
    return "no leader known";
  }
  const lag = replica.commitIndex - replica.appliedIndex;
  if (lag > applyLagMaxEntries) {
    return `catching up: ${lag} entries behind what the leader has committed`;
  }
  return replica.hasBeenCurrent ? null : "catching up with the writes from before the start";
}

function check(name: string, ok: boolean, detail: string): HealthCheck {
  return { name, ok, required: true, detail, shard: null };
}

function report(checks: readonly HealthCheck[]): HealthReport {
  return { ok: checks.every(({ ok, required }) => ok || !required), checks };
}
