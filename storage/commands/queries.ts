import type { LogIndex, Revision } from "../../cluster/types.ts";
import type { ArcsAnswer, ArcsQuery, ArcHolding, HoldingQuery } from "./arc-commands.ts";
import type { GateState } from "./closure.ts";
import type { KeyRecord } from "./key-commands.ts";
import type { LockView } from "./lock-commands.ts";
import type { HeldLocks, HeldLocksQuery } from "./moved-locks.ts";
import type { ShardContents, ContentsQuery, RestoreProgress } from "./restore-commands.ts";
import type { JudgeQuery, PartVerdict, RecheckQuery } from "./transaction-commands.ts";
import type { LargeAnswer, LargeQuery } from "./large-commands.ts";

/** A read of one shard. Encoding: query-codec.ts. */
export type Query =
  | { readonly type: "get"; readonly key: Uint8Array }
  | GetManyQuery
  | ScanQuery
  | { readonly type: "lock"; readonly lock: Uint8Array }
  | LocksQuery
  | HeldLocksQuery
  | LargeQuery
  | ArcsQuery
  /** A loading shard answers this query and the next, too. */
  | { readonly type: "restore_progress" }
  | ContentsQuery
  /** A loading shard answers it. */
  | { readonly type: "restore_gate" }
  | HoldingQuery
  | JudgeQuery
  | RecheckQuery;

/**
 * Reads several keys from one state, in the given order. That state may lack a transaction which
 * began during the read, so the keys are linearizable one by one.
 *
 * Stops before the key whose value would bring the total above `bytesMax` bytes, even if that is
 * the first key.
 */
export interface GetManyQuery {
  readonly type: "get_many";
  readonly keys: readonly Uint8Array[];
  readonly bytesMax: number;
}

/**
 * Reads the keys with `start <= key < end` in byte order. If `end` is null, reads to the last key.
 * Stops at `limit` keys or at `bytesMax` bytes of keys, values and names of groups, but returns at
 * least one key if there is one.
 */
export interface ScanQuery {
  readonly type: "scan";
  readonly start: Uint8Array;
  readonly end: Uint8Array | null;
  readonly limit: number;
  readonly bytesMax: number;
  readonly keysOnly: boolean;
  /** Asks for the TTL groups of the keys. */
  readonly withGroups?: true | undefined;
  /** Reads the keys as of this closed revision. */
  readonly at?: Revision | undefined;
  /**
   * `reverse` begins with the last key. `count` returns `counted` and no items, and stops after
   * `limit` rows or about `bytesMax` bytes on the disk.
   */
  readonly mode?: "reverse" | "count" | undefined;
  /**
   * Asks whether the part of the range that the answer covers has changed after this position.
   * Needs the feature `unchanged_scans`.
   */
  readonly since?: LogIndex | undefined;
  /**
   * Lets a count return `sizes`. A folder ends with the first `delimiter` after `skip` bytes,
   * unless that is empty. The count stops at about `folderBytesMax`. Needs the feature `sizes`.
   */
  readonly sizes?:
    | Readonly<{ delimiter: Uint8Array; skip: number; folderBytesMax: number }>
    | undefined;
}

/**
 * Reads the locks whose names begin with `prefix`, in byte order, from the name `start` on. If
 * `start` is null, begins with the first one.
 *
 * With a `start`, the list also ends one lock after it has reached `lockListBytes`. Nodes that
 * send no `start` cannot continue a list.
 */
export interface LocksQuery {
  readonly type: "locks";
  readonly prefix: Uint8Array;
  readonly start: Uint8Array | null;
  readonly limit: number;
  /** Selects the claims of suspects that share this lane. */
  readonly lane?: string;
}

/** A record with its remaining time to live. */
export interface LiveRecord extends KeyRecord {
  /** Milliseconds until the key expires by this replica's clock, or null if it never does. */
  readonly expiresInMs: number | null;
}

/** The number of keys of a range that come before `next`. If it is null, the count is complete. */
export interface RangeCount {
  readonly count: number;
  readonly next: Uint8Array | null;
  readonly sizes?: RangeSizes | undefined;
}

/** The size of all counted keys and their values, and the part of each folder, in byte order. */
export interface RangeSizes {
  readonly bytes: number;
  readonly folders: readonly FolderSize[];
}

/** The counted keys of a folder. `name` has one character per byte. */
export interface FolderSize {
  readonly name: string;
  count: number;
  bytes: number;
}

/** Returns the estimated memory of a folder in an answer. */
export function folderBytes({ name }: FolderSize): number {
  return 128 + name.length;
}

/** One key of a scan. */
export interface ScanItem {
  readonly key: Uint8Array;
  /** The record. Its value is empty if the query has `keysOnly`. */
  readonly record: LiveRecord;
  /** Name of the key's TTL group, if it has one and the query has `withGroups`. */
  readonly group?: Uint8Array;
}

/** The applied index and the revision of the state that a result was read from. */
export interface AsOf {
  readonly revision: Revision;
  readonly appliedIndex: LogIndex;
  /** The id of the last move that has changed the shard's arcs. Absent before the first one. */
  readonly lastMove?: number;
}

/**
 * The result of a query. It has the same `type` as the query, or is `moved`: one of the query's
 * names belongs to another shard. The router then asks again, and never returns that result.
 */
export type QueryResult = AsOf &
  (
    | { readonly type: "get"; readonly record: LiveRecord | null }
    /**
     * The records of the requested keys, in the same order. The list is shorter than the list of
     * keys if `bytesMax` was reached.
     */
    | { readonly type: "get_many"; readonly records: readonly (LiveRecord | null)[] }
    | {
        readonly type: "scan";
        readonly items: readonly ScanItem[];
        /** Whether the range has more keys after the last item. */
        readonly more: boolean;
        readonly counted?: RangeCount | undefined;
        /** Set if the query has `since`, and the replica is sure that the answer was true then. */
        readonly isUnchanged?: true | undefined;
      }
    | {
        readonly type: "txn_judge";
        readonly verdict: PartVerdict;
        /** Numbers that change when a key or a lock of the part changes. */
        readonly marks: readonly number[];
        /** Whether a prepared part may change one of them. */
        readonly isLocked: boolean;
      }
    | { readonly type: "moved" }
    /** The replica cannot undo all changes after `ScanQuery.at`. The router throws instead. */
    | { readonly type: "expired" }
    | ({ readonly type: "arcs" } & ArcsAnswer)
    | ({ readonly type: "restore_progress" } & RestoreProgress)
    | ({ readonly type: "restore_gate" } & GateState)
    | ({ readonly type: "restore_contents" } & ShardContents)
    | ({ readonly type: "held_locks" } & HeldLocks)
    | ({ readonly type: "holding" } & ArcHolding)
    | { readonly type: "txn_recheck"; readonly isUnchanged: boolean }
    | LargeAnswer
    | { readonly type: "lock"; readonly lock: LockView }
    | {
        readonly type: "locks";
        readonly locks: readonly NamedLock[];
      }
  );

/** The result of a query of this type. */
export type QueryResultOf<Type extends Query["type"]> = Extract<QueryResult, { type: Type }>;

/** Estimated memory of the objects of one key in a list, or of one client of a lock. */
const objectBytes = 400;

/** Returns the estimated memory of an item in addition to its key and its value. */
export function metadataBytes({ record, group }: ScanItem): number {
  return objectBytes + record.contentType.length + (group?.length ?? 0);
}

/** Returns the estimated memory of an item. */
export function itemBytes(item: ScanItem): number {
  return item.key.length + item.record.value.length + metadataBytes(item);
}

/** A lock in a list. */
export interface NamedLock {
  readonly name: Uint8Array;
  readonly lock: LockView;
}

/** Size at which a shard ends a list of locks. All nodes must agree on it, and on `locksBytes`. */
export const lockListBytes = 512 * 1024;

/** Returns the estimated memory of some locks. */
export function locksBytes(locks: readonly NamedLock[]): number {
  let bytes = 0;
  for (const { name, lock } of locks) {
    bytes += name.length;
    for (const party of [lock.holder, ...lock.waiters]) {
      bytes += party === null ? 0 : objectBytes + party.owner.length + party.value.length;
    }
  }
  return bytes;
}
