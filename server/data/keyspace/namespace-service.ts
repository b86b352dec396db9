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

/** The part of a `Call` that a restore can provide, too. */
export type StepCall = Pick<Call, "step" | "timeoutMs" | "isOpen">;

/** An answer, with the revision that the namespace had then. */
export interface AtRevision {
  readonly revision: number;
}

/** The part of an answer that has a list: a range, or the previous versions of a write. */
export type ListKind = "range" | "put" | "delete";

/** The bytes in which a protocol sends lists of versions. */
export interface ListForm {
  /** Size of the versions of one answer up to which its lists are arrays. */
  readonly plainBytesMax: number;
  /** Size of the encoded lists of one answer up to which they may be read only once. */
  readonly keptBytesMax: number;
  encode(kvs: readonly KeyValue[], kind: ListKind): Uint8Array;
  /** Returns the size that `encode` gives. A protocol that needs no size may return 0. */
  sizeOf(kvs: readonly KeyValue[]): number;
}

/** An encoded list of at least one version. Its memory is counted until the call ends. */
export interface LongList {
  readonly bytes: number;
  /**
   * Yields the list as fast as the caller takes it. Throws if its revision can no longer be read,
   * or the client has lost its right. After a write, that error is always `outcome_unknown`.
   */
  pieces(): AsyncIterable<Uint8Array>;
}

/** The state of a lease. */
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
    /** Has whole revisions. */
    | { readonly type: "events"; readonly id: bigint; readonly events: readonly NamespaceEvent[] }
    /** The events of one revision that is too large for memory. Each `read` yields them anew. */
    | {
        readonly type: "large";
        readonly id: bigint;
        readonly read: () => AsyncIterable<readonly NamespaceEvent[]>;
      }
    /** The watch, or with null every watch of the stream, has got everything up to `revision`. */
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
  /** Resolves when all messages are sent and the client has room. Null if that is so now. */
  readonly room: Promise<void> | null;
  has(id: bigint): boolean;
  /**
   * Sends `created`, and then the events. Rejects if this watch cannot begin; others continue.
   * `isPipelined` says that the request had arrived before the last `add` without that flag began,
   * so that both can share one confirmation.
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

/** A part of a restore or an import. A repetition changes nothing. */
export type LoadStep =
  /** Closes the namespace for writes, or opens it. */
  | GateCommand
  /** Closes the namespace to clients. Refused with `loading` if it has ever had a change. */
  | { readonly type: "load_begin" }
  /** Stores up to 2 MiB of records with their revisions, removes some, or opens the namespace. */
  | FencedStep
  /** Refused with `loading` after a step of a later attempt. */
  | { readonly type: "load_fenced"; readonly attempt: number; readonly step: FencedStep | null };

/**
 * One namespace, as a protocol uses it. Methods reject with `Refused` or a `ServiceError`. Each
 * operation has the time limit of its call anew, so one call can serve a whole stream.
 *
 * Roles name the key K of the namespace N as `namespaces/N/K`.
 */
export interface Namespace {
  readonly name: string;
  readonly shard: ShardId;
  /** Returns whether puts are refused: this size has reached the quota, or the disks are full. */
  isFull(usedBytes: number): boolean;
  /** Throws `no_such_namespace` if the namespace has been deleted. */
  checkExists(): void;
  /** The protocol has checked the number of operations, and that no key is written twice. */
  run(request: KeyRequest, call: Call, form: ListForm): Promise<KeyAnswer<LongList>>;
  /** Without a form, the answer is whole, or fails because the client may not hold that much. */
  run(request: KeyRequest, call: Call): Promise<KeyAnswer>;
  /** With `isPhysical`, resolves only when the old versions are removed. */
  compact(revision: number, isPhysical: boolean, call: Call): Promise<AtRevision>;
  /** Resolves when the versions that the last compaction has given up are removed. */
  swept(call: Call): Promise<AtRevision>;
  /** Chooses an id if `id` is 0. */
  grant(id: bigint, ttlSeconds: number, call: Call): Promise<AtRevision & LeaseRecord>;
  revoke(id: bigint, call: Call): Promise<AtRevision>;
  /** Resolves to 0 seconds if there is no such lease. */
  renew(id: bigint, call: Call): Promise<AtRevision & { readonly ttlSeconds: number }>;
  lease(id: bigint, withKeys: boolean, call: Call): Promise<LeaseState>;
  leases(call: Call): Promise<AtRevision & { readonly ids: readonly bigint[] }>;
  /** Needs no permission. Without `isConfirmed`, the counters may be out of date. */
  status(isConfirmed: boolean, call: StepCall): Promise<NamespaceStatus>;
  /** Opens a stream of watches. It counts as one watcher of the node. */
  watch(client: WatchClient, call: Call): WatchSet;
  /** Needs the permission `admin`. */
  load(step: LoadStep, call: StepCall): Promise<AtRevision>;
  /** Reads the first keys from `start` on, also during a load. The caller checks the rights. */
  loaded(start: Uint8Array, call: StepCall): Promise<AnswerTo<"loaded">>;
  /** Like `leases`, but also during a load. The caller checks the rights. */
  loadedLeases(call: StepCall): Promise<AnswerTo<"leases">>;
}

/** The namespaces of the cluster. */
export interface Namespaces {
  /**
   * Returns a namespace that is open, or waits for it until the call's time limit. Rejects with
   * `no_such_namespace`. The name `default` is created at its first use.
   */
  open(name: string, call: StepCall): Promise<Namespace>;
  /** Like `open`, but resolves to null instead of creating `default`. */
  find(name: string, call: StepCall): Promise<Namespace | null>;
}
