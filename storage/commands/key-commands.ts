import type { StoredTail } from "../disk/database.ts";
import { unreachable } from "../../cluster/assert.ts";
import type { Revision, ShardId } from "../../cluster/types.ts";
import type { MaybeJob } from "./job-state.ts";
import type { MaybeLarge } from "./large-manifest.ts";

/** A precondition on one key, checked when the command is applied. */
export type Condition =
  /** `If-None-Match: *`: the key does not exist. */
  | { readonly type: "absent" }
  /** `If-Match: *`: the key exists. */
  | { readonly type: "present" }
  /** `If-Match: "revision"`: the key has one of these revisions. */
  | { readonly type: "revision_in"; readonly revisions: readonly Revision[] }
  /** `If-None-Match: "revision"`: the key does not exist, or has none of these revisions. */
  | { readonly type: "revision_not_in"; readonly revisions: readonly Revision[] };

/** Returns whether a condition holds for a key with this record, or without one. */
export function isMet(
  condition: Condition,
  record: Pick<KeyMetadata, "modRevision"> | null,
): boolean {
  switch (condition.type) {
    case "absent":
      return record === null;
    case "present":
      return record !== null;
    case "revision_in":
      return record !== null && condition.revisions.includes(record.modRevision);
    case "revision_not_in":
      return record === null || !condition.revisions.includes(record.modRevision);
    default:
      return unreachable(condition);
  }
}

/**
 * A condition on a lock. The write is refused unless `lock` is held with `token` (`Flotilla-Fence:
 * lock=token`). The lock must belong to the key's shard.
 */
export interface Fence {
  readonly lock: Uint8Array;
  readonly token: Revision;
}

/** A client that holds a lock or waits for it. */
export interface LockParty {
  readonly owner: string;
  readonly value: Uint8Array;
  readonly ttlMs: number;
  /** The holder's fencing token, or 0 for a waiting client. */
  readonly token: Revision;
}

/**
 * A new time to live, in milliseconds from the moment when the command is applied. Null: the key
 * never expires. `keep`: the deadline does not change, and a new key never expires. `initialMs`: a
 * new key gets this time to live, and the deadline of an existing key does not change. `group`: the
 * key joins a TTL group, which must exist, and expires with it.
 */
export type TtlChange =
  | number
  | "keep"
  | null
  | { readonly initialMs: number }
  | { readonly group: Uint8Array };

/** Returns whether a new time to live is that of a TTL group. */
export function isGroup(ttl: TtlChange): ttl is { readonly group: Uint8Array } {
  return typeof ttl === "object" && ttl !== null && "group" in ttl;
}

/** The key that a command changes, and the requirements for the change. */
interface KeyChange {
  readonly key: Uint8Array;
  readonly condition: Condition | null;
  readonly fence: Fence | null;
}

/**
 * Sets the value, the content type and the time to live of a key. With a manifest, it completes an
 * open upload of that key.
 */
export interface PutCommand extends KeyChange, MaybeLarge, MaybeJob {
  readonly type: "put";
  readonly value: Uint8Array;
  readonly contentType: string;
  readonly ttlMs: TtlChange;
  readonly wantPrevious: boolean;
  /** If set, a delayed job keeps its state and its delay. */
  readonly keepsDelay?: true;
  /** Goes with `keepsDelay`: the time of day at which `ttlMs` ends, by the sender's clock. */
  readonly expiresAtMs?: number;
}

/** Removes a key. The result has `deleted: false` if the key did not exist. */
export interface DeleteCommand extends KeyChange {
  readonly type: "delete";
  readonly wantPrevious: boolean;
}

/**
 * Adds `by` to a value that is a decimal integer of up to `numberDigitsMax` digits. An absent key
 * counts as 0 and gets the content type `text/plain`.
 */
export interface IncrementCommand extends KeyChange {
  readonly type: "increment";
  readonly by: bigint;
  readonly ttlMs: TtlChange;
}

/**
 * Appends bytes to a value. An absent key counts as empty and gets `contentType`. An existing key
 * keeps its content type. The command is refused if the value would exceed `valueBytesMax`.
 */
export interface AppendCommand extends KeyChange {
  readonly type: "append";
  readonly value: Uint8Array;
  readonly valueBytesMax: number;
  readonly contentType: string;
  readonly ttlMs: TtlChange;
}

/** Sets the time to live of a key without changing its value, version or revision. */
export interface TouchCommand extends KeyChange {
  readonly type: "touch";
  readonly ttlMs: number | null;
  /** Asks for the record. Needs the feature `sliding_expiry`, as does a touch in a transaction. */
  readonly wantRecord?: true;
}

/**
 * Maximum number of digits, without the sign, of the two numbers that an increment adds, and of
 * their sum. The limit keeps the arithmetic cheap.
 */
export const numberDigitsMax = 4096;

/** The relation that must hold between the key's property and the operand. */
export type CompareOperator = "equal" | "not_equal" | "less" | "greater" | "at_most" | "at_least";

/** One condition of a transaction. */
export type Compare = { readonly key: Uint8Array; readonly operator: CompareOperator } & (
  | {
      /**
       * Compares the value in byte order. If the key is absent, only `not_equal` holds.
       */
      readonly target: "value";
      readonly operand: Uint8Array;
    }
  | {
      /**
       * Compares the value as a decimal integer of up to `numberDigitsMax` digits. An absent key
       * counts as 0. If the value is not such a number, the transaction returns `not_a_number`.
       */
      readonly target: "number";
      readonly operand: bigint;
    }
  | {
      /** An absent key has version 0 and revisions 0. For `exists`, the operand is 1 or 0. */
      readonly target: "version" | "create_revision" | "mod_revision" | "exists";
      readonly operand: number;
    }
);

/** The property of a key that a comparison tests. */
export type CompareTarget = Compare["target"];

/** One operation of a transaction. */
export type TransactionOperation =
  | { readonly type: "get"; readonly key: Uint8Array }
  | PutCommand
  | DeleteCommand
  | IncrementCommand
  | AppendCommand
  | TouchCommand;

/**
 * Runs `success` if all comparisons hold, otherwise `failure`. Each operation sees the changes of
 * the operations before it. All changes have the same revision.
 *
 * Conditions and fences of the chosen branch are checked before its first operation. If one of them
 * fails, the transaction changes nothing and returns `condition_failed` or `lock_lost`. If an
 * increment finds a value that is no number, the transaction changes nothing and returns
 * `not_a_number`. If the branch would return or update more bytes of values than state-limits.ts
 * allows, or if an updated value would be too large, it changes nothing and returns
 * `value_too_large`.
 */
export interface TransactionCommand {
  readonly type: "transaction";
  readonly compares: readonly Compare[];
  readonly success: readonly TransactionOperation[];
  readonly failure: readonly TransactionOperation[];
}

/**
 * Creates a TTL group, or restarts its time to live. A key joins the group when a write sets its
 * `ttlMs` to the group. When the group ends, its keys are deleted. Returns `group_kept`.
 */
export interface GroupKeepCommand {
  readonly type: "group_keep";
  readonly group: Uint8Array;
  readonly ttlMs: number;
}

/** Like `GroupKeepCommand`, but returns `no_group` instead of creating the group. */
export interface GroupRenewCommand extends Omit<GroupKeepCommand, "type"> {
  readonly type: "group_renew";
}

/** Ends a TTL group now. Returns `delete`, with `deleted: false` if there was no such group. */
export interface GroupEndCommand {
  readonly type: "group_end";
  readonly group: Uint8Array;
}

/**
 * Removes the answer that the shard keeps for an Idempotency-Key, because the client has received
 * it and will not retry. Does nothing if there is no such answer.
 */
export interface AcknowledgeCommand {
  readonly type: "acknowledge";
  /** The resource of the command that was sent with this Idempotency-Key; see `resourceOf`. */
  readonly key: Uint8Array;
  readonly idempotencyKey: string;
}

/** The commands on one key. They can share a `BatchCommand`. */
export type SingleCommand = Exclude<TransactionOperation, { type: "get" }> | AcknowledgeCommand;

/** The commands on keys and their TTL groups. */
export type KeyCommand =
  | SingleCommand
  | TransactionCommand
  | GroupKeepCommand
  | GroupRenewCommand
  | GroupEndCommand;

/**
 * Special time to live of a key that expires with a TTL group. It is longer than every time to live
 * that a client can set.
 */
export const groupTtlMs: number = Number.MAX_SAFE_INTEGER - 1;

/** The properties of a key besides its value. */
export interface KeyMetadata {
  readonly contentType: string;
  readonly createRevision: Revision;
  readonly modRevision: Revision;
  /** Number of changes since the key was created; 1 for a new key. */
  readonly version: number;
  /**
   * The time to live as it was last set, or null if the key does not expire. `groupTtlMs` if the
   * key expires with a TTL group.
   */
  readonly ttlMs: number | null;
}

/** The value and the properties of a key. */
export interface KeyRecord extends KeyMetadata, MaybeLarge, MaybeJob {
  readonly value: Uint8Array;
  /** The remaining time to live when the record was read. Absent before `stamped_time`. */
  readonly expiresInMs?: number | null;
}

/** The result of an increment or an append. */
export interface Update {
  readonly type: "update";
  readonly created: boolean;
  readonly version: number;
  /** The new value after an increment. After an append, the new length as decimal text. */
  readonly value: Uint8Array;
  /** The remaining time to live after an increment; see `KeyRecord`. */
  readonly expiresInMs?: number;
}

/** The result of a touch. `revision` is that of the key's last change. */
export interface Touched {
  readonly type: "touch";
  readonly revision: Revision;
  readonly ttlMs: number | null;
  /** The record after the touch, if it was asked for and the outcome is not abridged. */
  readonly record?: KeyRecord;
}

/** The result of a deletion. */
export interface Deletion {
  readonly type: "delete";
  readonly deleted: boolean;
  readonly previous: KeyRecord | null;
  /** The fence was the claim of the key, which somebody else has written since. The key stays. */
  readonly rewritten?: true;
}

/** The result of one operation of a transaction. */
export type TransactionOperationResult =
  | { readonly type: "get"; readonly record: KeyRecord | null }
  | {
      readonly type: "put";
      readonly created: boolean;
      readonly version: number;
      readonly previous: KeyRecord | null;
    }
  | Deletion
  | Update
  | Touched
  /** The key of a touch does not exist. */
  | { readonly type: "not_found" };

/** The reasons why a write or a transaction changes nothing. */
export type KeyRefusal =
  | { readonly type: "lock_lost"; readonly holder: LockParty | null }
  | { readonly type: "condition_failed"; readonly current: KeyMetadata | null }
  /** The TTL group does not exist, or its keys are being deleted. */
  | { readonly type: "no_group" }
  /** The TTL group has reached its maximum number of keys. */
  | { readonly type: "group_full" }
  /** The time to live of a put would end before the delay that it keeps. */
  | { readonly type: "expires_first" }
  /** The value of an increment is not a decimal integer of at most `numberDigitsMax` digits. */
  | { readonly type: "not_a_number" }
  /** An increment, an append or a comparison needs the bytes of a large value. */
  | { readonly type: "large_value" }
  /** The upload of a large value is not open any more. */
  | { readonly type: "upload_lost" }
  | { readonly type: "value_too_large"; readonly bytesMax: number };

/** Types of the results of a write that its fence, condition, group, upload or delay refuses. */
export type WriteRefusal =
  | "lock_lost"
  | "condition_failed"
  | "no_group"
  | "group_full"
  | "expires_first"
  | "upload_lost";
/** Types of the results of an update that the stored value refuses. */
export type UpdateRefusal = "not_a_number" | "value_too_large" | "large_value";

/**
 * A change of one key, for watchers. The events of a log entry are in the order in which the
 * changes were applied.
 */
export interface ChangeEvent {
  readonly kind: "put" | "delete" | "expire";
  readonly key: Uint8Array;
  /** The record after the change. Null for delete and expire. */
  readonly record: KeyRecord | null;
  readonly previous: KeyRecord | null;
  /** The previous value, if it is still on the disk. `previous` lacks it; see `withPrevious`. */
  readonly unread?: StoredTail;
  /** The due time of an expired key, if the horizon had already hidden it. */
  readonly dueMs?: number;
  readonly revision: Revision;
  /**
   * The home shard of the transaction that made the change. Together with the revision, it
   * identifies the transaction. Absent for other changes, and before `transactions_over_shards`.
   */
  readonly home?: ShardId;
}
