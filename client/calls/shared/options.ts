import type { Fence, Ttl } from "../../base/operations.ts";
import type { Duration } from "../../base/time.ts";
import type { Entry, Key, Value } from "../../base/values.ts";
import type { CallOptions, WriteOptions } from "../../connection/caller.ts";
import type { ConnectionOptions } from "../../connection/connection-state.ts";

/** Options of calls that return entries. */
export interface LoadOptions {
  /**
   * Maximum size of the large values that the client loads into memory: for each entry, or for all
   * entries of a batch, a transaction or a mirror. Other entries have only `large`. 0 loads none.
   */
  readonly largeBytesMax?: number | undefined;
}

/** Options of reads. */
export interface ReadOptions extends CallOptions, LoadOptions {
  /**
   * How recent the answer must be. `linearizable` (the default): the answer reflects every
   * acknowledged write. `lease`: the same, if the clocks of the nodes run at nearly the same speed.
   * `session`: the answer reflects everything that this client has seen. `stale`: the answer may be
   * old, because the node returns its own copy without a check.
   */
  readonly consistency?: "linearizable" | "lease" | "session" | "stale";
  /**
   * Highest age of the answer of `get` and `list`. If the node's own copy is older, the node asks
   * the leader, and the call fails if that is not possible. Without `consistency`, selects `stale`.
   */
  readonly maxStaleness?: Duration;
}

/** Options of writes to one key. */
export interface KeyOptions extends WriteOptions {
  /**
   * Applies the write only while this lock is held. Otherwise, the call fails with the code
   * `lock_lost`.
   */
  readonly fence?: Fence;
}

/** Options of a put. */
export interface PutOptions extends KeyOptions, TransferOptions {
  /** Time to live. Without it, the key does not expire. */
  readonly ttl?: Ttl;
  /** Time before which no worker gets the key as a job, at most a year. Reads see it at once. */
  readonly delay?: Duration | undefined;
  /** Or the time of day before which no worker gets it, such as "2027-03-01T09:00:00Z". */
  readonly at?: Date | string | undefined;
  /** Content type. The default depends on the type of the value. */
  readonly contentType?: string;
  /** Whether the result also contains the entry that the put has replaced. */
  readonly previous?: boolean;
  /** Size of a stream, if it is known. A node can then refuse it before it is read. */
  readonly sizeBytes?: number | undefined;
  /** Stores a stream without bytes. Otherwise it is refused, because it may wrap a used one. */
  readonly allowEmpty?: boolean | undefined;
  /** The value is stored only if it has this SHA-256, in hexadecimal. */
  readonly sha256?: string | undefined;
}

/** Options of a delete. */
export interface DeleteOptions extends KeyOptions {
  /** Deletes the key only if it has this revision. */
  readonly ifRevision?: string;
  /** Whether the result also contains the deleted entry. */
  readonly previous?: boolean;
}

/** Options of an increment. */
export interface IncrementOptions<WithExpiry extends boolean = boolean> extends KeyOptions {
  /** The default is 1. */
  readonly by?: number | bigint;
  readonly ttl?: Ttl;
  /** Whether the result has the sum together with the time until the key expires. */
  readonly withExpiry?: WithExpiry;
}

/** Options of a touch. */
export interface TouchOptions<WithRecord extends boolean = boolean>
  extends KeyOptions, LoadOptions {
  /** Treats a key with another revision like a missing one. */
  readonly ifRevision?: string;
  /** Whether the result is the entry, or null, in place of true or false. */
  readonly record?: WithRecord;
}

/** Options of `transaction`. The time limit is for all attempts together. */
export interface TransactionOptions extends CallOptions, LoadOptions, Pick<KeyOptions, "fence"> {}

/** Options of `updateJson`. The time limit is for all attempts together. */
export interface UpdateJsonOptions extends TransactionOptions {
  /** Time to live. Without it, the key keeps the one that it has, and a new key has none. */
  readonly ttl?: Ttl;
}

/** The result of a compare-and-set. */
export type CasResult =
  | { readonly swapped: true; readonly revision: string; readonly previous?: Entry | null }
  /** The key had another revision. Nothing was changed. */
  | { readonly swapped: false };

/** Keys to list or to count. */
export interface RangeOptions extends Omit<ReadOptions, "consistency"> {
  /**
   * As for other reads. With `snapshot`, all entries are as they were at one moment, so they never
   * show half a transaction. A slow loop may then fail with the code `snapshot_expired`.
   */
  readonly consistency?: NonNullable<ReadOptions["consistency"]> | "snapshot";
  /** Lists keys that begin with this text. */
  readonly prefix?: string;
  /** Leaves out the keys below this one. */
  readonly start?: string | undefined;
  /** Leaves out this key and those above it. */
  readonly end?: string | undefined;
  /** Keys that are equal up to its next occurrence after the prefix form one folder. */
  readonly delimiter?: string | undefined;
}

/** Options of `list`. */
export interface ListOptions extends RangeOptions {
  /** Leaves out the values. */
  readonly keysOnly?: boolean;
  /** Begins with the last key. `start` is still the lower bound. */
  readonly reverse?: boolean;
  /** Ends after this number of entries. */
  readonly limit?: number | undefined;
}

/** Options of the deletion of keys with a prefix. */
export interface DeletePrefixOptions
  extends CallOptions, Pick<KeyOptions, "fence" | "idempotencyKey"> {
  /** Spares the keys below this one. It is a whole key, with the prefix. */
  readonly start?: string;
  /** Spares this key and those above it. It is a whole key, with the prefix. */
  readonly end?: string;
  /** Receives the number of keys that are deleted so far, also if the call fails later. */
  readonly onDeleted?: (count: number) => void;
}

/** The state of an upload or a download. */
export interface Progress {
  readonly doneBytes: number;
  /** Null for a stream of unknown size. */
  readonly totalBytes: number | null;
}

/** Options of uploads and downloads. Their `timeout` limits the time without progress. */
export interface TransferOptions extends CallOptions {
  /** Called as bytes are transferred. An upload that starts again counts from 0. */
  readonly onProgress?: ((progress: Progress) => void) | undefined;
}

/** Keys to watch, and what to report about them. Without `prefix` and `key`: all keys. */
export interface WatchOptions extends ConnectionOptions, LoadOptions {
  /** Watches all keys that begin with this text, or with one of these texts. */
  readonly prefix?: string | readonly string[];
  /** Watches one key, or several. */
  readonly key?: Key | readonly Key[];
  /** Reports all existing entries first, each as an event of type `put`, unless `after` is set. */
  readonly initial?: boolean;
  /** Adds the entry before each change to its event, as `previous`. */
  readonly previous?: boolean;
  /** Continues after the event with this `position`, which an earlier watch has reported. */
  readonly after?: string;
  /** Ends the watch. */
  readonly signal?: AbortSignal;
}

/** Keys to mirror. */
export interface MirrorOptions extends Pick<
  WatchOptions,
  "prefix" | "key" | "signal" | "onConnection" | "largeBytesMax"
> {
  /**
   * Called after each change since the mirror was opened. `entry` is null if the key no longer
   * exists. `keyBytes` tells apart keys that are not UTF-8.
   */
  readonly onChange?: (key: string, entry: Entry | null, keyBytes: Uint8Array) => unknown;
  /**
   * Called with each error of `onChange`, after which the mirror goes on. Also called with an error
   * that ends the mirror, such as a revoked token. By default, errors go to `console.error`.
   */
  readonly onError?: (error: unknown) => unknown;
}

/** How to wait for a lock or a job. */
export interface ClaimOptions extends ConnectionOptions {
  /**
   * Time after which the lock or the job is free if this program ends without releasing it. The
   * client renews it after each third of this time. The default is 10 s.
   */
  readonly ttl?: Duration;
  /** Maximum time to wait. 0 means to try once. By default, there is no limit. */
  readonly wait?: Duration;
  /** Ends the wait. */
  readonly signal?: AbortSignal;
}

/** How to acquire a lock. */
export interface LockOptions extends ClaimOptions {
  /**
   * Name of this program, which other programs can read. It must be unique. The default is a random
   * name.
   */
  readonly owner?: string;
  /** Information for other programs, such as the address of a leader. */
  readonly value?: Value;
}

/** Options of `compact`. `timeout` limits the wait for each answer, not the whole compaction. */
export interface CompactOptions extends CallOptions {
  /** Ids of the nodes to compact. The default is all nodes. */
  readonly nodes?: readonly string[];
  /** Called while a node works, with the part that it has done, from 0 to 1. */
  readonly onProgress?: (nodeId: string, progress: number) => void;
}

/** Returns only the time limit and the signal, which a call passes on to each of its requests. */
export function callOptionsOf({ timeout, signal }: CallOptions): CallOptions {
  return timeout === undefined ? { signal } : { timeout, signal };
}
