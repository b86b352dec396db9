/* The requests to a namespace and their answers. They have the meaning that etcd gives them. */

/** Limits of every namespace. Replicas must agree on them, because they decide what is applied. */
export const namespaceLimits = {
  keyBytes: 8 * 1024,
  /**
   * Keys that one transaction compares. Without the feature `long_deletions`, the keys that it
   * deletes count, too, and a lease may have as many.
   */
  touchedKeys: 10_000,
  /** With that feature, a deletion of more keys takes several log entries, with so many in each. */
  stepKeys: 1000,
  leases: 200_000,
  ttlSecondsMin: 2,
  ttlSecondsMax: 9_000_000_000,
} as const;

/** The keys with `start <= key < end`. Null stands for the end of all keys. */
export interface NamespaceRange {
  readonly start: Uint8Array;
  readonly end: Uint8Array | null;
}

/** One version of a key. */
export interface KeyValue {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly createRevision: number;
  readonly modRevision: number;
  /** Number of puts since the key was created. 0 stands for a deletion. */
  readonly version: number;
  /** Id of the lease as a signed number of 64 bits, or 0. */
  readonly lease: bigint;
}

/** A position in the history: before the change with this number in this revision. */
export interface HistoryPosition {
  readonly revision: number;
  readonly sub: number;
}

/** A change of a key. A deletion has only `key` and `modRevision`; the other fields are 0. */
export interface NamespaceEvent {
  readonly current: KeyValue;
  /** Null if it was not asked for, if the key is new, or if that version is compacted. */
  readonly previous: KeyValue | null;
}

/** Reads keys. Numbers that are 0 have no effect. */
export interface RangeRequest extends NamespaceRange {
  readonly type: "range";
  readonly revision: number;
  readonly limit: number;
  readonly sortOrder: "none" | "ascend" | "descend";
  readonly sortTarget: "key" | "version" | "createRevision" | "modRevision" | "value";
  readonly isSerializable: boolean;
  readonly keysOnly: boolean;
  readonly countOnly: boolean;
  readonly modRevisionMin: number;
  readonly modRevisionMax: number;
  readonly createRevisionMin: number;
  readonly createRevisionMax: number;
}

/** Stores a key. A null `value` or `lease` keeps that of the key, which must then exist. */
export interface PutRequest {
  readonly type: "put";
  readonly key: Uint8Array;
  readonly value: Uint8Array | null;
  readonly lease: bigint | null;
  readonly wantPrevious: boolean;
}

/** Deletes keys. */
export interface DeleteRequest extends NamespaceRange {
  readonly type: "delete";
  readonly wantPrevious: boolean;
}

/** Must hold for every key in the range. `value` is for that target, `number` for others. */
export interface Comparison extends NamespaceRange {
  readonly target: "version" | "createRevision" | "modRevision" | "value" | "lease";
  readonly operator: "=" | ">" | "<" | "!=";
  readonly number: bigint;
  readonly value: Uint8Array;
}

/** Runs one of two branches atomically. */
export interface TxnRequest {
  readonly type: "txn";
  readonly compares: readonly Comparison[];
  readonly success: readonly KeyRequest[];
  readonly failure: readonly KeyRequest[];
}

/** A request by itself, or in a branch of a transaction. */
export type KeyRequest = RangeRequest | PutRequest | DeleteRequest | TxnRequest;

/** The answer to a `KeyRequest` of the same type. `Long` may stand for versions that are large. */
export type KeyAnswer<Long = never> = {
  /** The revision of the namespace after the request. 0 for a transaction within another. */
  readonly revision: number;
} & (
  | {
      readonly type: "range";
      readonly kvs: readonly KeyValue[] | Long;
      readonly count: number;
      readonly more: boolean;
    }
  | { readonly type: "put"; readonly previous: KeyValue | Long | null }
  | {
      readonly type: "delete";
      readonly deleted: number;
      readonly previous: readonly KeyValue[] | Long;
    }
  | {
      readonly type: "txn";
      readonly succeeded: boolean;
      readonly answers: readonly KeyAnswer<Long>[];
    }
);

/** The reasons for which a namespace refuses a request. Their order is part of a format. */
export const refusals = [
  "compacted",
  "future_revision",
  "key_not_found",
  "lease_not_found",
  "lease_exists",
  "ttl_too_large",
  "no_space",
  "key_too_long",
  "too_many_keys",
  "too_many_leases",
  "loading",
  // A long deletion is in the way. Clients never get this, because their node asks again.
  "busy",
  "writes_closed",
] as const;

/** One of `refusals`. */
export type NamespaceRefusal = (typeof refusals)[number];

/** Says that a namespace has refused a request. Nothing has changed. */
export class Refused extends Error {
  override readonly name = "Refused";
  readonly reason: NamespaceRefusal;

  constructor(reason: NamespaceRefusal) {
    super(`the namespace has refused the request: ${reason}`);
    this.reason = reason;
  }
}

/** A lease as a backup or an import carries it. It begins with its whole time to live. */
export interface LeaseRecord {
  readonly id: bigint;
  readonly ttlSeconds: number;
}

/** The counters of a namespace. */
export interface NamespaceStatus {
  readonly revision: number;
  /** The revision of the last compaction, or -1. */
  readonly compacted: number;
  /** Size of all versions that are not swept yet. The quota limits it. */
  readonly usedBytes: number;
  readonly keys: number;
  readonly leases: number;
  /** Whether the versions that the last compaction has given up are not all removed yet. */
  readonly isSweeping: boolean;
  /** Whether a restore or an import has begun, and has not ended. */
  readonly isLoading: boolean;
}

/** Returns the size that a version counts in the quota. It includes an estimate of its rows. */
export function bytesOfVersion({ key, value }: Pick<KeyValue, "key" | "value">): number {
  return key.length + value.length + 64;
}

/** Returns whether a request is a put or a deletion, or has one in any branch. */
export function mayWrite(request: KeyRequest): boolean {
  return request.type === "txn"
    ? request.success.some(mayWrite) || request.failure.some(mayWrite)
    : request.type === "put" || request.type === "delete";
}

/** Returns all requests in a request, in both branches and at any depth, beginning with itself. */
export function partsOf(request: KeyRequest): readonly KeyRequest[] {
  return request.type === "txn"
    ? [request, ...[...request.success, ...request.failure].flatMap(partsOf)]
    : [request];
}
