import { type Halt, haltManual, haltText } from "../../cluster/halt.ts";
import { oldCopyAdvice, startedFromCopies } from "../../cluster/health/old-copies.ts";
import { type NodeId, ShardId } from "../../cluster/types.ts";
import { type ErrorCode, ServiceError } from "../base/api/errors.ts";
import { stateLimits } from "../../storage/state/state-limits.ts";
import { limitText } from "../base/api/limits.ts";
import { clusterClosed, isOfClosedCluster } from "../base/api/restores.ts";
import type { Majorities } from "./majorities.ts";
import { writeRefused, WrongRows } from "./damage.ts";

/* The errors for requests that a shard did not serve in time. */

const retryAfterMs = 1000;

/** Returns the error for a request that was not applied, because it found no leader in time. */
export function noLeader(shard: ShardId, leader: NodeId | null): ServiceError {
  return new ServiceError(
    "no_leader",
    `shard ${shard} had no reachable leader before the request's deadline; nothing was done`,
    { shard, leader, retryAfterMs },
  );
}

/** Returns the error for a request that was not applied, because its shard has no majority. */
function noMajority(shard: ShardId, majorities: Majorities): ServiceError {
  const missing = majorities.missing(shard);
  const empty = majorities.emptyVoters(shard);
  const extra = { missing_voters: missing, ...(empty.length > 0 && { empty_voters: empty }) };
  const old = majorities.oldCopies(shard);
  if (old.length > 0 && !majorities.isGone(shard)) {
    const detail = `shard ${shard} cannot have a leader, because ${startedFromCopies(old)}; nothing was done. ${oldCopyAdvice}`;
    return new ServiceError("no_leader", detail, { shard, retryAfterMs, extra });
  }
  const away = missing.filter((id) => !empty.includes(id));
  const without = `${empty.join(", ")} ${empty.length === 1 ? "runs" : "run"} without the shard's data`;
  const also = empty.length > 0 ? `, and ${without}` : "";
  const detail = majorities.isGone(shard)
    ? `shard ${shard} cannot have a leader, because the data of a majority is gone: ${without}; nothing was done. ` +
      "If a node was started with the wrong directory, start it with its own. If the cluster refuses that one, keep it. Then, or if the data is lost, run `flotilla recover plan`"
    : `shard ${shard} cannot have a leader until more of its nodes are back: this node cannot reach ${away.join(", ")}${also}; nothing was done. ` +
      "Start the nodes that are away. If their data is lost for good, run `flotilla recover plan`";
  return new ServiceError("no_leader", detail, { shard, retryAfterMs, extra });
}

/** Returns the error for a shard that has lost its majority or has halted, otherwise null. */
export function lossOf(shard: ShardId, majorities: Majorities): ServiceError | null {
  if (majorities.lacksMajority(shard)) {
    return noMajority(shard, majorities);
  }
  const halt = majorities.haltOf(shard);
  if (halt === null) {
    return null;
  }
  const detail = `shard ${shard} has halted at ${haltText(halt)}; nothing was done. This is a bug in Flotilla: see ${haltManual}`;
  return new ServiceError("no_leader", detail, { shard, retryAfterMs, extra: { is_halted: true } });
}

/** Returns the error for a request that was not applied, because all replicas are stopping. */
export function shuttingDown(shard: ShardId): ServiceError {
  return new ServiceError(
    "shutting_down",
    `this node is shutting down, and shard ${shard} has no leader; nothing was done: ask another node`,
    { shard, retryAfterMs },
  );
}

/** Returns the error for a read that no quorum confirmed before its deadline. */
export function readNotConfirmed(shard: ShardId): ServiceError {
  return new ServiceError(
    "no_leader",
    `no leader of shard ${shard} confirmed the read before its deadline`,
    { shard, retryAfterMs },
  );
}

/** Returns the error for a command that was refused, because most voters' disks are nearly full. */
export function diskFull(shard: ShardId): ServiceError {
  return new ServiceError(
    "disk_full",
    `the disks of most nodes with shard ${shard} are nearly full; nothing was done: delete keys, or give the nodes more space`,
    { shard },
  );
}

/** Returns the error for a command that was refused, because too many disks of its shard hang. */
export function disksHang(shard: ShardId, nodes: readonly NodeId[]): ServiceError {
  return new ServiceError(
    "overloaded",
    `shard ${shard} cannot store writes, because syncs hang on ${nodes.join(", ")}; nothing was done: check these disks`,
    { shard, retryAfterMs },
  );
}

/** Returns the error for a command that found its queue full, or has waited there too long. */
export function tooMuchQueued(shard: ShardId): ServiceError {
  return new ServiceError(
    "overloaded",
    `shard ${shard} has too much work queued (see --inflight-requests-max and --memory-budget); nothing was done`,
    { shard, retryAfterMs, limit: "queue" },
  );
}

/** Returns the error for a step that found no room among the open transactions of its shard. */
export function tooManyTransactions(shard: ShardId): ServiceError {
  const { openTransactionsMax, preparedBytesMax } = stateLimits;
  const detail = `shard ${shard} has too many open transactions: it may have up to ${openTransactionsMax}, with ${preparedBytesMax} bytes together; nothing was done`;
  return new ServiceError("overloaded", detail, { shard, retryAfterMs, limit: "transactions" });
}

/** Returns the error for a command that was refused because its deadline would need memory. */
function tooManyDeadlines(shard: ShardId, bytesMax: number): ServiceError {
  return new ServiceError(
    "overloaded",
    `the leader of shard ${shard} has no memory for the deadlines of more locks, claims and TTL groups: ${limitText("deadlines", bytesMax)}; nothing was done: wait until some expire, delete some, or raise --memory-budget`,
    { shard, retryAfterMs, limit: "deadlines" },
  );
}

/** The resource that a shard lacks for a command. It is the payload of a response `overloaded`. */
export type Shortage = "disk" | `deadlines ${number}` | Fault;

/** What a shard lacks whose copies are all damaged or wrong. */
export type Fault = "intact_disk" | "right_rows";

const tooLarge = "too_large ";
const atLimit = "at_limit ";
const deadlines = "deadlines";

/** Returns the reason that tells another node of a refusal, or null if the error is none. */
export function reasonOf(error: unknown): string | null {
  if (isOfClosedCluster(error)) {
    return "closed";
  }
  if (!(error instanceof ServiceError)) {
    return null;
  }
  if (error instanceof WrongRows) {
    return "right_rows" satisfies Fault;
  }
  if (error.code === "key_locked") {
    return lockedReason(error.options.extra?.["home_shard"]);
  }
  if (error.code === "body_too_large") {
    return tooLarge + error.message;
  }
  return error.code === "overloaded" || error.code === "client_limit"
    ? atLimit + error.message
    : null;
}

/** Returns the error for a `Shortage` or a `reasonOf`. By default, too much work is queued. */
export function overloadOf(shard: ShardId, reason: string): ServiceError {
  if (reason.startsWith(tooLarge)) {
    return new ServiceError("body_too_large", reason.slice(tooLarge.length));
  }
  if (reason.startsWith(atLimit)) {
    const detail = `another node has refused the request for shard ${shard}: ${reason.slice(atLimit.length)}`;
    return new ServiceError("overloaded", detail, { shard, retryAfterMs, limit: "forwarded" });
  }
  if (reason === "disk") {
    return diskFull(shard);
  }
  if (reason === "closed") {
    return clusterClosed();
  }
  if (reason === "intact_disk") {
    return writeRefused(shard);
  }
  if (reason === "right_rows") {
    return new WrongRows(shard);
  }
  return reason.startsWith(deadlines)
    ? tooManyDeadlines(shard, Number(reason.slice(deadlines.length)))
    : tooMuchQueued(shard);
}

/** Returns the error for a read that was refused because the queue of its shard is full. */
export function tooManyReads(shard: ShardId): ServiceError {
  const detail = `too many reads wait on shard ${shard} (see --inflight-requests-max)`;
  return new ServiceError("overloaded", detail, { shard, retryAfterMs, limit: "queue" });
}

/**
 * Returns the error for a request whose key a transaction has locked. `home` is the home shard of
 * that transaction, or null if it is not known. The error names an outage of that shard.
 */
export function keyLocked(
  shard: ShardId,
  home: ShardId | null,
  majorities?: Majorities,
): ServiceError {
  const failure = (why: string, extra: Readonly<Record<string, unknown>>): ServiceError =>
    new ServiceError("key_locked", `${why}; nothing was done`, { shard, retryAfterMs, extra });
  if (home === null) {
    return failure("other transactions wait for a key of this request", {});
  }
  const locked = "a transaction has locked a key of this request";
  const missing = majorities?.missing(home) ?? [];
  if (missing.length > 0) {
    const why = `${locked}, and cannot end until shard ${home} has a majority again: start ${missing.join(", ")}, or run \`flotilla recover plan\` if their data is lost`;
    return failure(why, { home_shard: home, missing_voters: missing });
  }
  if (majorities?.haltOf(home)) {
    const why = `${locked}, and cannot end because shard ${home} has halted: see ${haltManual}`;
    return failure(why, { home_shard: home, is_halted: true });
  }
  return failure(`${locked}, and shard ${home} decides it`, { home_shard: home });
}

/** Returns the error for a request whose keys were between two shards. */
export function keyMoving(shard: ShardId): ServiceError {
  const detail = `a key of this request is moving from or to shard ${shard}; nothing was done. If this lasts, see \`flotilla jobs\``;
  return new ServiceError("key_moving", detail, { shard, retryAfterMs });
}

/** Returns whether a request can succeed after it has been divided among shards again. */
export function isKeyMoving(error: unknown): error is ServiceError {
  return error instanceof ServiceError && error.code === "key_moving";
}

/** Returns the payload of the response `overloaded` for a locked key. */
export function lockedReason(home: unknown): string {
  return `locked ${typeof home === "number" ? home : ""}`;
}

/** Returns the home shard in a `lockedReason`. Returns undefined for any other reason. */
export function homeInReason(reason: string): ShardId | null | undefined {
  const digits = /^locked (\d*)$/.exec(reason)?.[1];
  return digits === undefined ? undefined : digits === "" ? null : ShardId(Number(digits));
}

/** Returns how much of its remaining time a request may wait for a locked key. */
export function lockWaitMs(leftMs: number): number {
  // The rest is for the commit, so that the outcome is known at the deadline.
  return Math.max(leftMs / 2, leftMs - 500);
}

/** Returns the error for a command that may or may not have been applied. */
export function outcomeUnknown(
  shard: ShardId,
  leader: NodeId | null,
  halt: Halt | null = null,
): ServiceError {
  const why =
    halt === null
      ? `shard ${shard} did not confirm the operation before its deadline`
      : `a replica of shard ${shard} has halted at ${haltText(halt)}, before it confirmed the operation`;
  const detail = `${why}: it may or may not have been applied`;
  return new ServiceError("outcome_unknown", detail, { shard, leader });
}

/**
 * Returns whether a batch was refused for a reason that may not apply to each of its writes. The
 * router throws these errors only if no attempt can have been applied.
 */
export function mayPassAlone(error: unknown): boolean {
  return error instanceof ServiceError && refusalsOfLimits.has(error.code);
}

const refusalsOfLimits = new Set<ErrorCode>([
  "overloaded",
  "client_limit",
  "disk_full",
  "forbidden",
  "key_locked",
  "key_moving",
]);

/** Returns the error for a list whose moment cannot be read any more. */
export function snapshotExpired(why: string): ServiceError {
  const next = "begin again without a cursor, or use `flotilla export --snapshot` for a long list";
  return new ServiceError("snapshot_expired", `${why} since this list began; ${next}`);
}
