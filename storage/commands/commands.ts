import { unreachable } from "../../cluster/assert.ts";
import type { FeatureLevel } from "../../cluster/feature-level.ts";
import type { Revision } from "../../cluster/types.ts";
import type {
  LockAcquireCommand,
  LockKeepAliveCommand,
  LockParty,
  LockReleaseCommand,
} from "./lock-commands.ts";
import type { GroupEndCommand, GroupKeepCommand } from "./group-commands.ts";
import type { TakeCommand } from "./queue-commands.ts";
import type {
  RestoreDiscardCommand,
  RestoreLoadCommand,
  RestoreResult,
  RestoreStageCommand,
} from "./restore-commands.ts";
import type { ReviveCommand } from "./recovery.ts";
import type {
  ExpireCommand,
  ExpiryClockCommand,
  TimePassedCommand,
  TtlCheckpointCommand,
} from "./time-commands.ts";

/**
 * A change to the state of one shard. Most commands come from clients, some from the shard's
 * leader. All keys of a command belong to the same shard. A command is applied completely or not at
 * all. Keys and values are raw bytes. command-table.ts describes each command.
 */
export type Command =
  | PutCommand
  | DeleteCommand
  | IncrementCommand
  | AppendCommand
  | TouchCommand
  | TransactionCommand
  | BatchCommand
  | LockAcquireCommand
  | LockKeepAliveCommand
  | LockReleaseCommand
  | TakeCommand
  | GroupKeepCommand
  | GroupEndCommand
  | AcknowledgeCommand
  | RestoreStageCommand
  | RestoreLoadCommand
  | RestoreDiscardCommand
  | ReviveCommand
  | ExpireCommand
  | TtlCheckpointCommand
  | ExpiryClockCommand
  | TimePassedCommand;

/** The command with this type. */
export type CommandOf<Type extends Command["type"]> = Extract<Command, { type: Type }>;

/** The types of the results that applying each command can have. */
interface ResultTypes {
  put: "put" | WriteRefusal;
  delete: "delete" | WriteRefusal;
  increment: "update" | ValueRefusal | WriteRefusal;
  append: "update" | ValueRefusal | WriteRefusal;
  touch: "touch" | "not_found" | WriteRefusal;
  transaction: "transaction" | ValueRefusal | WriteRefusal;
  batch: "batch";
  lock_acquire: "lock_held" | "lock_queued" | "lock_busy" | "value_too_large";
  lock_keep_alive: "lock_held" | "lock_queued" | "lock_lost";
  lock_release: "lock_released" | "lock_lost";
  take: "taken" | "take_missed";
  group_keep: "group_kept" | "no_group";
  group_end: "delete";
  acknowledge: "done";
  restore_stage: "restore_staged" | "restore_superseded";
  restore_load: "restored" | "restore_superseded" | "restoring";
  restore_discard: "restore_staged" | "restore_superseded";
  revive: "done";
  expire: "done";
  ttl_checkpoint: "done";
  expiry_clock: "done";
  time_passed: "done";
}

/** Types of the results of a write whose fence, condition or TTL group refuses it. */
export type WriteRefusal = "lock_lost" | "condition_failed" | "no_group" | "group_full";
type ValueRefusal = "not_a_number" | "value_too_large";
type RetryRefusal = "idempotency_mismatch" | "too_many_keys" | "stale_request" | "answer_not_kept";

/** The results with these types. */
export type Result<Type extends CommandResult["type"]> = Extract<CommandResult, { type: Type }>;

/** The results that applying a command of this type can have. */
export type ResultOf<Type extends Command["type"]> = Result<ResultTypes[Type]>;

/** The outcome of a command: one of its own results, or one that any command can have. */
export interface OutcomeOf<C extends Command> extends CommandOutcome {
  readonly result: ResultOf<C["type"]> | Result<RetryRefusal | "restoring">;
}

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

/**
 * A new time to live, in milliseconds from the moment when the command is applied. Null: the key
 * never expires. `keep`: the deadline does not change, and a new key never expires. `initialMs`: a
 * new key gets this time to live, and the deadline of an existing key does not change. `group`: the
 * key joins a TTL group, which must exist, and expires with it.
 */
export type TtlChange =
  number | "keep" | null | { readonly initialMs: number } | { readonly group: Uint8Array };

/** Returns whether a new time to live is that of a TTL group. */
export function isGroup(ttl: TtlChange): ttl is { readonly group: Uint8Array } {
  return typeof ttl === "object" && ttl !== null && "group" in ttl;
}

/** Sets the value, the content type and the time to live of a key. */
export interface PutCommand {
  readonly type: "put";
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly contentType: string;
  readonly ttlMs: TtlChange;
  readonly condition: Condition | null;
  readonly fence: Fence | null;
  readonly wantPrevious: boolean;
}

/** Removes a key. The result has `deleted: false` if the key did not exist. */
export interface DeleteCommand {
  readonly type: "delete";
  readonly key: Uint8Array;
  readonly condition: Condition | null;
  readonly fence: Fence | null;
  readonly wantPrevious: boolean;
}

/**
 * Adds `by` to a value that is a decimal integer of up to `numberDigitsMax` digits. An absent key
 * counts as 0 and gets the content type `text/plain`.
 */
export interface IncrementCommand {
  readonly type: "increment";
  readonly key: Uint8Array;
  readonly by: bigint;
  readonly ttlMs: TtlChange;
  readonly condition: Condition | null;
  readonly fence: Fence | null;
}

/**
 * Appends bytes to a value. An absent key counts as empty and gets `contentType`. An existing key
 * keeps its content type. The command is refused if the value would exceed `valueBytesMax`.
 */
export interface AppendCommand {
  readonly type: "append";
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly valueBytesMax: number;
  readonly contentType: string;
  readonly ttlMs: TtlChange;
  readonly condition: Condition | null;
  readonly fence: Fence | null;
}

/** Sets the time to live of a key without changing its value, version or revision. */
export interface TouchCommand {
  readonly type: "touch";
  readonly key: Uint8Array;
  readonly ttlMs: number | null;
  readonly condition: Condition | null;
  readonly fence: Fence | null;
}

/**
 * Maximum number of digits, without the sign, of the two numbers that an increment adds, and of
 * their sum. The limit keeps the arithmetic cheap.
 */
export const numberDigitsMax = 4096;

/** The relation that must hold between the key's property and the operand. */
export type CompareOperator = "equal" | "not_equal" | "less" | "greater";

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
  | AppendCommand;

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

/** One write of a `BatchCommand`. */
export interface BatchedWrite {
  readonly command:
    Exclude<TransactionOperation, { type: "get" }> | TouchCommand | AcknowledgeCommand;
  readonly idempotency: IdempotencyKey | null;
}

/**
 * Independent writes to one shard, which travel together. They are applied in order, exactly as if
 * each were a command of its own: each has its own outcome, revision, event and kept answer.
 */
export interface BatchCommand {
  readonly type: "batch";
  readonly writes: readonly BatchedWrite[];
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

/**
 * Identifies a request of a node, so that a retry is not applied again. Each origin numbers its
 * requests to a shard. It never retries requests below `ackedBelow`, so the shard may forget their
 * answers. (These are the client sessions of the Raft paper, section 8, with an explicit window.)
 */
export interface RequestId {
  /** The sending node and its start: `nodeId/incarnation/instanceId`. */
  readonly origin: string;
  readonly sequence: number;
  readonly ackedBelow: number;
}

/**
 * A client's Idempotency-Key, and a hash of the request that was sent with it. A different request
 * with the same key is refused.
 */
export interface IdempotencyKey {
  readonly key: string;
  readonly fingerprint: string;
  /** The client whose limit for kept answers applies. A retry may come from another client. */
  readonly client: string;
}

/** A command with the information that makes its retries safe. */
export interface CommandEnvelope {
  /**
   * Feature level that the shard must have to apply this command. A shard with a lower level first
   * rises to this level. A client's command has the level of the cluster map on the node that
   * received the request. So that node may use all commands of the level, even if the shard still
   * has a lower level.
   */
  readonly level: FeatureLevel;
  readonly request: RequestId | null;
  readonly idempotency: IdempotencyKey | null;
  readonly command: Command;
}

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
export interface KeyRecord extends KeyMetadata {
  readonly value: Uint8Array;
}

/**
 * The result of applying a command. `replayed` means that an earlier attempt stored this result,
 * and that the retry changed nothing.
 */
export interface CommandOutcome {
  readonly result: CommandResult;
  /** The shard's revision after the command. */
  readonly revision: Revision;
  readonly replayed: boolean;
  /**
   * True if the result was too large to be stored as a whole. The result then has null instead of
   * every record.
   */
  readonly isAbridged: boolean;
}

/**
 * The effect of a command, or the reason why it had none. `revision` is the key's new revision. If
 * no key has a new revision (after a delete without effect, or a transaction without changes), it
 * is the shard's revision.
 */
export type CommandResult =
  | {
      readonly type: "put";
      readonly created: boolean;
      readonly revision: Revision;
      readonly version: number;
      readonly previous: KeyRecord | null;
    }
  | {
      readonly type: "delete";
      readonly deleted: boolean;
      readonly revision: Revision;
      readonly previous: KeyRecord | null;
    }
  /** The result of increment and append. */
  | {
      readonly type: "update";
      readonly created: boolean;
      readonly revision: Revision;
      readonly version: number;
      /** The new value after an increment. After an append, the new length as decimal text. */
      readonly value: Uint8Array;
    }
  | { readonly type: "touch"; readonly revision: Revision; readonly ttlMs: number | null }
  | {
      readonly type: "transaction";
      readonly succeeded: boolean;
      readonly revision: Revision;
      readonly results: readonly TransactionOperationResult[];
    }
  | { readonly type: "batch"; readonly outcomes: readonly CommandOutcome[] }
  | { readonly type: "lock_held"; readonly token: Revision; readonly ttlMs: number }
  | {
      readonly type: "lock_queued";
      /** Position in the queue. 1 is the next client to get the lock. */
      readonly position: number;
      readonly holder: LockParty;
    }
  | { readonly type: "lock_busy"; readonly holder: LockParty; readonly waiters: number }
  | { readonly type: "lock_released" }
  | {
      readonly type: "taken";
      readonly token: Revision;
      readonly ttlMs: number;
      /** Null only if the result was too large to be stored for a retry. */
      readonly record: KeyRecord | null;
    }
  /** The key is no longer free. Other keys of the queue may still be free. */
  | { readonly type: "take_missed" }
  | { readonly type: "group_kept"; readonly created: boolean; readonly ttlMs: number }
  /** The TTL group does not exist, or its keys are being deleted. */
  | { readonly type: "no_group" }
  /** The TTL group has reached its maximum number of keys. */
  | { readonly type: "group_full" }
  | { readonly type: "condition_failed"; readonly current: KeyMetadata | null }
  /** The key of a touch does not exist. */
  | { readonly type: "not_found" }
  /** The value of an increment is not a decimal integer of at most `numberDigitsMax` digits. */
  | { readonly type: "not_a_number" }
  | { readonly type: "value_too_large"; readonly bytesMax: number }
  | { readonly type: "lock_lost"; readonly holder: LockParty | null }
  /** The Idempotency-Key was used with a different request. */
  | { readonly type: "idempotency_mismatch" }
  /** The client has used up its share of the kept answers. The command was not applied. */
  | { readonly type: "too_many_keys"; readonly retryAfterMs: number }
  /**
   * The request is below its origin's retry window, so its answer is no longer kept. This attempt
   * changed nothing.
   */
  | { readonly type: "stale_request" }
  /** An earlier attempt of this request was applied, but its answer was too large to store. */
  | { readonly type: "answer_not_kept" }
  | RestoreResult
  /** The result of acknowledge, revive and the commands in time-commands.ts. */
  | { readonly type: "done" };

/** The result of one operation of a transaction. */
export type TransactionOperationResult =
  | { readonly type: "get"; readonly record: KeyRecord | null }
  | {
      readonly type: "put";
      readonly created: boolean;
      readonly version: number;
      readonly previous: KeyRecord | null;
    }
  | { readonly type: "delete"; readonly deleted: boolean; readonly previous: KeyRecord | null }
  /**
   * The result of increment and append. `value` is the same as in the result of the single command.
   */
  | {
      readonly type: "update";
      readonly created: boolean;
      readonly version: number;
      readonly value: Uint8Array;
    };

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
  readonly revision: Revision;
}
