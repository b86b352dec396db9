import type { Revision } from "../../../cluster/types.ts";
import {
  isGroup,
  isMet,
  type AppendCommand,
  type Condition,
  type DeleteCommand,
  type Fence,
  type IncrementCommand,
  type KeyMetadata,
  type KeyRecord,
  type PutCommand,
  type Result,
  type ResultOf,
  type TouchCommand,
  type Touched,
  type TtlChange,
  type Update,
  type WriteRefusal,
} from "../../commands/commands.ts";
import { hasOwnDeadline, type KeyChange, type StoredRecord } from "./key-record.ts";
import type { FoundKey, KeyTable } from "./key-table.ts";
import type { LockTable } from "../locks/lock-table.ts";
import type { TtlGroups } from "./ttl-groups.ts";
import { updated } from "./value-changes.ts";
import type { MaybeLarge } from "../../commands/large-manifest.ts";
import type { ShardFeatures } from "../../state/shard-features.ts";
import type { LargeTables } from "../../large/large-tables.ts";
import { isDelayed, type QueueJobState, unlessNew, withStart } from "../../commands/job-state.ts";
import { isByHolder, isRewritten, isSpared, postpones } from "../locks/claims.ts";

/**
 * The tables that can refuse a write: `locks` if the write's fence is out of date, `groups` if the
 * key cannot join the TTL group, `large` if its upload is not open, `keys` if the key would expire
 * during its delay.
 */
export interface RefusingTables {
  readonly keys: KeyTable;
  readonly locks: LockTable;
  readonly groups: TtlGroups;
  readonly large: LargeTables;
}

/** The table in which a written key joins its TTL group. */
export interface JoinableGroups {
  readonly groups: Pick<TtlGroups, "join">;
}

/** The parts of a shard's state machine that key commands use. */
export interface KeyCommandsOptions extends RefusingTables {
  readonly features: ShardFeatures;
  /** Returns a new revision for a change by the current command. */
  readonly nextRevision: () => Revision;
  /** Returns the shard's current revision. */
  readonly revision: () => Revision;
}

/** Applies commands to user keys. A command that changes nothing does not use up a revision. */
export class KeyCommands {
  readonly #keys: KeyTable;
  readonly #tables: KeyCommandsOptions;
  readonly #nextRevision: () => Revision;
  readonly #revision: () => Revision;

  constructor(options: KeyCommandsOptions) {
    this.#keys = options.keys;
    this.#tables = options;
    this.#nextRevision = options.nextRevision;
    this.#revision = options.revision;
  }

  put(command: PutCommand): ResultOf<"put"> {
    const found = this.#keys.findToWrite(command.key, command.wantPrevious);
    const refusal = refusalOf(command, found.record, this.#tables);
    if (refusal !== null) {
      return refusal;
    }
    const change = changeOf(found, command, this.#nextRevision(), this.#tables);
    const record = this.#write(found, command, change);
    return {
      type: "put",
      created: found.record === null,
      revision: record.modRevision,
      version: record.version,
      previous: command.wantPrevious ? this.#keys.timed(found.record) : null,
    };
  }

  delete(command: DeleteCommand): ResultOf<"delete"> {
    const found = this.#keys.find(command.key, command.wantPrevious);
    const refusal = refusalOf(command, found.record, this.#tables);
    if (refusal !== null) {
      return refusal;
    }
    const { locks, features } = this.#tables;
    if (isByHolder(command) && isSpared(features.level, locks.claimOf(command.key), found.record)) {
      locks.endClaim(command.key, command.fence, true);
      return { ...spared, revision: this.#revision() };
    }
    const deleted = found.record !== null;
    if (deleted) {
      this.#keys.delete(found, "delete", this.#nextRevision());
    }
    const revision = this.#revision();
    locks.endClaim(command.key, command.fence);
    const previous = command.wantPrevious ? this.#keys.timed(found.record) : null;
    return { type: "delete", deleted, revision, previous };
  }

  /** Applies an increment or an append. */
  update(command: IncrementCommand | AppendCommand): ResultOf<"increment" | "append"> {
    const { key, ttlMs } = command;
    const opensWindow = typeof ttlMs === "object" && ttlMs !== null && "initialMs" in ttlMs;
    const found = this.#keys.findToWrite(key, true, opensWindow);
    const refusal = refusalOf(command, found.record, this.#tables);
    if (refusal !== null) {
      return refusal;
    }
    const value = updated(found.record, command);
    if (!(value instanceof Uint8Array)) {
      return value;
    }
    const change = updateOf(found, command, value, this.#nextRevision(), this.#tables);
    const record = this.#write(found, command, change);
    const answer = updateAnswer(command, found.record, this.#keys.timed(record));
    return { ...answer, revision: record.modRevision };
  }

  touch(command: TouchCommand): ResultOf<"touch"> {
    const found = this.#keys.find(command.key);
    const { record } = found;
    const refusal = refusalOf(command, record, this.#tables);
    if (refusal !== null) {
      return refusal;
    }
    if (record === null) {
      return { type: "not_found" };
    }
    const touched =
      record.ttlMs === null && command.ttlMs === null
        ? record
        : this.#keys.touch(found, record, command.ttlMs, this.#nextRevision());
    return touchAnswer(command, this.#keys.timed(touched));
  }

  /** Removes an expired key. Returns false if the key no longer has this deadline. */
  expire(key: Uint8Array, deadlineRevision: Revision): boolean {
    const found = this.#keys.findStored(key, false);
    const isDue =
      hasOwnDeadline(found.record) && found.record.deadlineRevision === deadlineRevision;
    if (isDue) {
      this.#keys.expire(found);
    }
    return isDue;
  }

  #write(
    found: FoundKey,
    command: PutCommand | IncrementCommand | AppendCommand,
    change: KeyChange,
  ): StoredRecord {
    if (isByHolder(command)) {
      const before = found.record?.modRevision;
      this.#tables.locks.wrote(found.key, before, change.revision, postpones(command));
    }
    return this.#keys.put(found, change);
  }
}

/** The result of a holder's deletion of a job that is to run again. */
export const spared = { type: "delete", deleted: false, previous: null, rewritten: true } as const;

/** The parts of a write that can be the reason to refuse the write. */
export interface WriteConditions
  extends MaybeLarge, Pick<PutCommand, "keepsDelay" | "expiresAtMs"> {
  readonly type: string;
  readonly key: Uint8Array;
  readonly fence: Fence | null;
  readonly condition: Condition | null;
  readonly ttlMs?: TtlChange;
}

/**
 * Returns the result of a command whose fence or condition does not hold, or whose TTL group does
 * not take the key. Returns null if the command may run.
 */
export function refusalOf(
  write: WriteConditions,
  record: StoredRecord | null,
  { keys, locks, groups, large }: RefusingTables,
): Result<WriteRefusal> | null {
  const { key, fence, condition, ttlMs = null, large: manifest } = write;
  if (manifest !== undefined && !large.uploads.admits(key, manifest)) {
    return { type: "upload_lost" };
  }
  const refusal = fence === null ? null : locks.refusal(fence);
  if (refusal !== null) {
    return refusal;
  }
  // The holder of a job must not replace a newer value that no worker has seen.
  const isBlind = write.type === "put" && isByHolder(write);
  if (condition ? !isMet(condition, record) : isBlind && isRewritten(locks.claimOf(key), record)) {
    return { type: "condition_failed", current: record === null ? null : metadataOf(record) };
  }
  if (expiresFirst(write, record, keys)) {
    return { type: "expires_first" };
  }
  return isGroup(ttlMs) ? groups.refusal(ttlMs.group, record) : null;
}

/** Returns whether the time to live of a put may end before the delay that it keeps. */
function expiresFirst(
  { key, keepsDelay, ttlMs, expiresAtMs }: WriteConditions,
  record: StoredRecord | null,
  keys: KeyTable,
): boolean {
  if (!keepsDelay || typeof ttlMs !== "number" || !isDelayed(record)) {
    return false;
  }
  const atMs = record?.job?.atMs;
  return atMs !== undefined && expiresAtMs !== undefined
    ? expiresAtMs <= atMs
    : ttlMs <= (keys.storedRestOf(key, record, "delay") ?? 0);
}

/** Returns the new content of a key after a put. The key joins the TTL group of the command. */
export function changeOf(
  found: Pick<FoundKey, "record">,
  command: PutCommand,
  revision: Revision,
  tables: JoinableGroups,
): KeyChange {
  const { value, contentType, large } = command;
  const job = jobAfter(found.record, command);
  return { value, contentType, large, job, ttlMs: ttlOf(found, command, tables), revision };
}

function jobAfter(record: StoredRecord | null, command: PutCommand): QueueJobState | undefined {
  if (command.keepsDelay && isDelayed(record)) {
    return record?.job;
  }
  const kept = isByHolder(command) ? record?.job : undefined;
  return kept ? withStart(kept, command.job) : unlessNew(command.job);
}

/** Returns the new content of a key after an increment or append. A new key gets a content type. */
export function updateOf(
  found: Pick<FoundKey, "record">,
  command: IncrementCommand | AppendCommand,
  value: Uint8Array,
  revision: Revision,
  tables: JoinableGroups,
): KeyChange {
  const { record } = found;
  const newType = command.type === "append" ? command.contentType : "text/plain";
  const contentType = record?.contentType ?? newType;
  const job = isDelayed(record) || isByHolder(command) ? record?.job : undefined;
  return { value, contentType, job, ttlMs: ttlOf(found, command, tables), revision };
}

function ttlOf(
  { record }: Pick<FoundKey, "record">,
  { key, ttlMs }: PutCommand | IncrementCommand | AppendCommand,
  { groups }: JoinableGroups,
): KeyChange["ttlMs"] {
  if (typeof ttlMs === "object" && ttlMs !== null && "initialMs" in ttlMs) {
    return record === null ? ttlMs.initialMs : "keep";
  }
  return isGroup(ttlMs) ? { groupId: groups.join(ttlMs.group, key) } : ttlMs;
}

/**
 * Returns the result of an increment or an append. It has the whole number and its remaining time
 * after an increment, and only the length after an append.
 */
export function updateAnswer(
  { type }: IncrementCommand | AppendCommand,
  before: KeyRecord | null,
  { version, value, expiresInMs }: KeyRecord,
): Update {
  const update = { type: "update", created: before === null, version, value } as const;
  if (type === "append") {
    return { ...update, value: Buffer.from(String(value.length)) };
  }
  return typeof expiresInMs === "number" ? { ...update, expiresInMs } : update;
}

/** Returns the result of a touch that has led to this record. */
export function touchAnswer({ ttlMs, wantRecord }: TouchCommand, record: KeyRecord): Touched {
  const touched = { type: "touch", revision: record.modRevision, ttlMs } as const;
  return wantRecord ? { ...touched, record } : touched;
}

function metadataOf(record: StoredRecord): KeyMetadata {
  const { contentType, createRevision, modRevision, version, ttlMs } = record;
  return { contentType, createRevision, modRevision, version, ttlMs };
}
