import type { Duration } from "./time.ts";
import type { Entry, Key, Value } from "./values.ts";

/**
 * Time to live of a key. `keep` does not change the current deadline, `none` removes it. `new:30s`
 * sets a time to live only if the key does not exist yet. `group:NAME` uses the time to live of a
 * TTL group.
 */
export type Ttl =
  | Duration
  | `new:${Extract<Duration, string>}`
  | `group:${string}`
  | "keep"
  | "none";

/** The name and token of a lock. Every `Lock` of this client can be used as a fence. */
export interface Fence {
  readonly name: string;
  /** The exact name if it is not UTF-8, as the key of a job may be. */
  readonly nameBytes?: Uint8Array | undefined;
  /** The prefix before the name. Without it, a view that gets the fence adds its own. */
  readonly viewPrefix?: string | undefined;
  readonly token: string;
}

/** The result of a put. */
export interface PutResult {
  /** The revision that the key has now. */
  readonly revision: string;
  /** Whether the key did not exist before. */
  readonly created: boolean;
  /**
   * The entry before this call, if `previous` was set. Null if there was none. Undefined if it was
   * too large for the answer of a batch, or for the answer to a repeated request.
   */
  readonly previous?: Entry | null;
}

/** The result of a delete. */
export interface DeleteResult {
  /** Whether the key existed. */
  readonly deleted: boolean;
  /** The deleted entry, if `previous` was set. See `PutResult.previous`. */
  readonly previous?: Entry | null;
}

/** The result of an increment with `withExpiry`. */
export interface IncrementResult {
  /** The sum. */
  readonly value: bigint;
  /** Time until the key expires. Null if it does not expire. */
  readonly expiresInMs: number | null;
}

/**
 * A read in a batch or a transaction. Its result is an `Entry`, or null if there is no such key.
 */
export interface GetOperation {
  readonly op: "get";
  readonly key: Key;
}

/** A put in a batch or a transaction. Its result is a `PutResult`. */
export interface PutOperation {
  readonly op: "put";
  readonly key: Key;
  readonly value: Value;
  readonly ttl?: Ttl;
  /** Time before which no worker gets the key as a job. */
  readonly delay?: Duration | undefined;
  /** Or the time of day before which no worker gets it. */
  readonly at?: Date | string | undefined;
  readonly contentType?: string;
  /** Put only if the key has this revision. Null: only if it does not exist. */
  readonly ifRevision?: string | null;
  readonly previous?: boolean;
}

/** A delete in a batch or a transaction. Its result is a `DeleteResult`. */
export interface DeleteOperation {
  readonly op: "delete";
  readonly key: Key;
  readonly ifRevision?: string;
  readonly previous?: boolean;
}

/** An addition to a number in a batch or a transaction. Its result is the sum, as a `bigint`. */
export interface IncrementOperation {
  readonly op: "increment";
  readonly key: Key;
  /** The default is 1. */
  readonly by?: number | bigint;
  readonly ttl?: Ttl;
}

/** An addition to the end of a value. Its result has the new revision. */
export interface AppendOperation {
  readonly op: "append";
  readonly key: Key;
  readonly value: string | Uint8Array;
  readonly ttl?: Ttl;
}

/**
 * A new time to live in a batch or a transaction. Its result is whether the key exists. With
 * `record`, it is an `Entry`, or null.
 */
export interface TouchOperation {
  readonly op: "touch";
  readonly key: Key;
  readonly ttl: Duration | "none";
  readonly ifRevision?: string;
  readonly record?: boolean;
}

/** One operation of a batch or a transaction. */
export type Operation =
  | GetOperation
  | PutOperation
  | DeleteOperation
  | IncrementOperation
  | AppendOperation
  | TouchOperation;

/** The result of one operation. */
export type ResultOf<Of extends Operation> = Of extends GetOperation
  ? Entry | null
  : Of extends PutOperation
    ? PutResult
    : Of extends DeleteOperation
      ? DeleteResult
      : Of extends IncrementOperation
        ? bigint
        : Of extends TouchOperation
          ? TouchResult<"record" extends keyof Of ? Of["record"] : false>
          : { readonly revision: string };

/** The result of a touch, by its option `record`. */
export type TouchResult<WithRecord> = WithRecord extends true ? Entry | null : boolean;

/** The results of several operations, in their order. */
export type ResultsOf<Of extends readonly Operation[]> = {
  readonly [At in keyof Of]: ResultOf<Of[At]>;
};

/** A comparison of a transaction. The default for `is` is `=`. */
export type Comparison = {
  readonly key: Key;
  readonly is?: "=" | "!=" | "<" | ">" | "<=" | ">=";
} & (
  | { readonly value: Value }
  /** Compares values as numbers. */
  | { readonly number: number | bigint }
  | { readonly revision: string }
  | { readonly createRevision: string }
  | { readonly version: string | number }
  | { readonly exists: boolean }
);

/** A transaction: if all comparisons hold, `success` runs, otherwise `failure`. */
export interface Transaction<
  Success extends readonly Operation[],
  Failure extends readonly Operation[],
> {
  readonly compare?: readonly Comparison[];
  readonly success: Success;
  readonly failure?: Failure;
}

/** The result of a transaction. */
export type TransactionResult<
  Success extends readonly Operation[],
  Failure extends readonly Operation[],
> = {
  readonly revision: string;
  /** Also in the watch events of its changes. Absent if the transaction has changed nothing. */
  readonly transactionId?: string;
} & (
  | { readonly succeeded: true; readonly results: ResultsOf<Success> }
  | { readonly succeeded: false; readonly results: ResultsOf<Failure> }
);
