import type { AnswerTo, FencedStep } from "../../../storage/namespace/messages.ts";
import type {
  KeyAnswer,
  NamespaceRange,
  KeyRequest,
  KeyValue,
  LeaseRecord,
  NamespaceEvent,
  NamespaceStatus,
} from "../../../storage/namespace/requests.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { Call } from "./call.ts";
import type { GateCommand } from "../../../storage/commands/closure.ts";

/** The subset of `Call` that internal callers without a client, such as a restore, can provide. */
export type StepCall = Pick<Call, "step" | "timeoutMs" | "isOpen">;

/** A response, with the revision of the namespace at which it was produced. */
export interface AtRevision {
  readonly revision: number;
}

/** The source of a list of key-value pairs: a range read, or the previous values of a write. */
export type ListKind = "range" | "put" | "delete";

/** How a protocol encodes lists of key-value pairs, so that large responses can be streamed. */
export interface ListForm {
  /** Up to this total size, the lists of a response are returned as plain arrays. */
  readonly plainBytesMax: number;
  /**
   * Up to this total encoded size, lists may stay in memory. Larger ones are read again to send.
   */
  readonly keptBytesMax: number;
  encode(kvs: readonly KeyValue[], kind: ListKind): Uint8Array;
  /** Returns the size that `encode` gives. A protocol that needs no size may return 0. */
  sizeOf(kvs: readonly KeyValue[]): number;
}

/** A non-empty encoded list that is streamed. It counts as used memory until the call ends. */
export interface LongList {
  readonly bytes: number;
  /**
   * Yields the list in chunks, with backpressure. Throws if its revision can no longer be read, or
   * the client has lost its permission. After a write, that error is always `outcome_unknown`.
   */
  pieces(): AsyncIterable<Uint8Array>;
}

/** The time to live of a lease, and the keys that are attached to it. */
export interface LeaseState extends AtRevision {
  /** Whole seconds that are left. -1 if there is no such lease. */
  readonly remainingSeconds: number;
  readonly grantedSeconds: number;
  readonly keys: readonly Uint8Array[];
}

/** One watch of a stream. */
export interface NamespaceWatch extends NamespaceRange {
  /** The first revision to send. 0 stands for the one after the current revision. */
  readonly startRevision: number;
  readonly wantPrevious: boolean;
  readonly wantsPuts: boolean;
  readonly wantsDeletions: boolean;
  /** Whether the watch gets `progress` after five seconds without events. */
  readonly wantsProgress: boolean;
}

/** A message to the client of a stream. `id` is that of a watch. */
export type WatchMessage = AtRevision &
  (
    | { readonly type: "created"; readonly id: bigint }
    /** A watch could not begin. */
    | { readonly type: "refused"; readonly id: null; readonly reason: string }
    /** The events of one or more revisions. A revision is never split across messages. */
    | { readonly type: "events"; readonly id: bigint; readonly events: readonly NamespaceEvent[] }
    /** The events of one revision that is too large for memory. Each `read` yields them anew. */
    | {
        readonly type: "large";
        readonly id: bigint;
        readonly read: () => AsyncIterable<readonly NamespaceEvent[]>;
      }
    /** All events up to `revision` have been sent: for this watch, or for all if `id` is null. */
    | { readonly type: "progress"; readonly id: bigint | null }
    /** The watch has ended, because it needs revisions below `compacted`. */
    | { readonly type: "compacted"; readonly id: bigint; readonly compacted: number }
    | { readonly type: "cancelled"; readonly id: bigint }
  );

/** The client of a stream of watches. */
export interface WatchClient {
  /** Sends a message. Returns a promise if no message may follow until it resolves. */
  send(message: WatchMessage): Promise<void> | null;
  /** Called at most once, when the stream cannot continue. The stream is then closed. */
  fail(error: unknown): void;
}

/** The watches of one client. The protocol must await `add` before it handles the next request. */
export interface WatchSet {
  /** Backpressure: resolves when the client can take more messages. Null if it can already. */
  readonly room: Promise<void> | null;
  has(id: bigint): boolean;
  /**
   * Sends `created`, and then the events. Rejects if this watch cannot begin; others continue.
   * `isPipelined` means that the request was already waiting when the last non-pipelined `add`
   * began. It can then reuse that call's linearizable read of the current revision.
   */
  add(id: bigint, watch: NamespaceWatch, isPipelined?: boolean): Promise<void>;
  /** Sends `refused`, after all earlier messages. */
  refuse(reason: string, revision: number): void;
  /** Sends `cancelled` if there is such a watch. */
  cancel(id: bigint): void;
  /** Sends `progress` for all watches, when they have all that was committed before the call. */
  requestProgress(): void;
  close(): void;
}

/** One idempotent step of loading a namespace, in a restore or an import. */
export type LoadStep =
  /** Closes the namespace for writes, or opens it. */
  | GateCommand
  /** Closes the namespace to clients. Refused with `loading` if it has ever had a change. */
  | { readonly type: "load_begin" }
  /** Stores up to 2 MiB of records with their revisions, removes some, or opens the namespace. */
  | FencedStep
  /** A step with a fencing token. Refused with `loading` once a higher `attempt` has been seen. */
  | { readonly type: "load_fenced"; readonly attempt: number; readonly step: FencedStep | null };

/**
 * A namespace is a keyspace with etcd's data model (revisions, leases, watches) on one shard. This
 * is its interface for protocols. Methods reject with `Refused` or a `ServiceError`. The call's
 * timeout applies to each operation separately, so one call can serve a whole stream.
 *
 * In the permissions of a role, the key K of the namespace N is written `namespaces/N/K`.
 */
export interface Namespace {
  readonly name: string;
  readonly shard: ShardId;
  /** Returns whether puts are refused: this size has reached the quota, or the disks are full. */
  isFull(usedBytes: number): boolean;
  /** Throws `no_such_namespace` if the namespace has been deleted. */
  checkExists(): void;
  /** Runs a read, write or transaction. The caller checks its size and for duplicate writes. */
  run(request: KeyRequest, call: Call, form: ListForm): Promise<KeyAnswer<LongList>>;
  /** Like the above, but builds the whole response in memory, or fails at the client's limit. */
  run(request: KeyRequest, call: Call): Promise<KeyAnswer>;
  /** With `isPhysical`, resolves only when the old versions are removed. */
  compact(revision: number, isPhysical: boolean, call: Call): Promise<AtRevision>;
  /** Waits until the versions that the last compaction discarded are physically removed. */
  swept(call: Call): Promise<AtRevision>;
  /** Creates a lease. Chooses a random id if `id` is 0. */
  grant(id: bigint, ttlSeconds: number, call: Call): Promise<AtRevision & LeaseRecord>;
  revoke(id: bigint, call: Call): Promise<AtRevision>;
  /** Resolves to 0 seconds if there is no such lease. */
  renew(id: bigint, call: Call): Promise<AtRevision & { readonly ttlSeconds: number }>;
  lease(id: bigint, withKeys: boolean, call: Call): Promise<LeaseState>;
  leases(call: Call): Promise<AtRevision & { readonly ids: readonly bigint[] }>;
  /** Needs no permission. `isConfirmed` makes the read linearizable; otherwise it may be stale. */
  status(isConfirmed: boolean, call: StepCall): Promise<NamespaceStatus>;
  /** Opens a stream of watches. It counts as one watcher of the node. */
  watch(client: WatchClient, call: Call): WatchSet;
  /** Needs the permission `admin`. */
  load(step: LoadStep, call: StepCall): Promise<AtRevision>;
  /** Reads a page of keys from `start`, even during a load. The caller checks permissions. */
  loaded(start: Uint8Array, call: StepCall): Promise<AnswerTo<"loaded">>;
  /** Like `leases`, but works during a load. The caller checks permissions. */
  loadedLeases(call: StepCall): Promise<AnswerTo<"leases">>;
}

/** Looks up the namespaces of the cluster by name. */
export interface Namespaces {
  /**
   * Returns a namespace that is open, or waits for it until the call's time limit. Rejects with
   * `no_such_namespace`. The name `default` is created at its first use.
   */
  open(name: string, call: StepCall): Promise<Namespace>;
  /** Like `open`, but resolves to null instead of creating `default`. */
  find(name: string, call: StepCall): Promise<Namespace | null>;
}
