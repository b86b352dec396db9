import type { nodeSchema } from "../../../cluster/documents/cluster.ts";
import type { CamelCased } from "../../../cluster/documents/schema.ts";
import type { FeatureLevel } from "../../../cluster/feature-level.ts";
import type { ClusterMap, NodeState } from "../../../cluster/sharding/cluster-map.ts";
import type { Recommendation } from "../../../cluster/sharding/recommendation.ts";
import type { Ring } from "../../../cluster/sharding/ring.ts";
import { type NodeId, Revision, ShardId } from "../../../cluster/types.ts";
import type {
  ChangeEvent,
  Command,
  CommandOutcome,
  IdempotencyKey,
  KeyRecord,
} from "../../../storage/commands/commands.ts";
import type { NamespaceOperations } from "./namespaces.ts";
import type { NodeLoad, ShardSize } from "./node-load.ts";
import type { ServiceError } from "./errors.ts";
import type { KeyedChange } from "./meta-changes.ts";
import type { BackupSource, ClusterOperations } from "./operations.ts";
import { nodeItself, type Principal } from "./principal.ts";
import type { Restores } from "./restores.ts";
import type { RecoveryService } from "./recovery.ts";
import { StageTimes } from "./stage-times.ts";

/** Re-exported, so that the key routes of protocols need to import nothing from cluster/. */
export { Revision, ShardId };

/**
 * The state of the cluster and the operations on it. Keys and locks are not here, but in
 * server/data/keyspace. Its methods throw a `ServiceError` (errors.ts).
 */
export interface ClusterService {
  /** Operations that change the cluster itself. */
  readonly operations: ClusterOperations;
  readonly namespaces: NamespaceOperations;
  /** Returns whether this node cannot reach a majority of the meta shard. */
  readonly isCutOff?: () => boolean;
  readonly restores: Restores<RequestContext>;
  readonly backups: BackupSource;
  /** Returns the way in which a request on `resource` changes the meta shard only once. */
  keyedChange(resource: Uint8Array, idempotency: IdempotencyKey): KeyedChange;
  /**
   * Returns the ring that decides which shard a key belongs to. Throws `starting` while this node
   * does not know the cluster map.
   */
  ring(): Ring;
  readonly recovery: RecoveryService;
  /** The cluster map. Throws `starting` while this node does not know it. */
  readonly map: ClusterMap;
  /** Returns the state of the cluster as this node knows it, for GET /v1/cluster. */
  cluster(): ClusterView;
  /** Returns the load of each node of the cluster, or null for a node that does not answer. */
  loads(addition?: "usage"): Promise<ReadonlyMap<NodeId, NodeLoad | null>>;
  /** Returns the sizes of the shards whose keys are counted, and starts to count the others. */
  sizes(): Promise<ReadonlyMap<number, ShardSize>>;
}

/** Connects a request that may wait to its client. */
export interface WaitSignals {
  /** Called before the request starts to wait. If it throws, the request fails instead. */
  readonly beforeWait: () => void;
  /** Aborted when the client disconnects. */
  readonly gone: AbortSignal;
  /** Aborted when the node stops, which ends the wait. */
  readonly closing: AbortSignal;
}

/** A client's request for a lock. */
export interface LockRequest extends WaitSignals {
  readonly lock: Uint8Array;
  readonly owner: string;
  /** Text that the client stores with the lock, for other clients to read. */
  readonly value: Uint8Array;
  readonly ttlMs: number;
  /** The owner's current token, if it renews a lock. The token then stays the same. */
  readonly token: Revision | null;
  /** Maximum time to wait in the queue. Null: return at once if another owner holds the lock. */
  readonly waitMs: number | null;
  /** Whether the client keeps its place in the queue for `ttlMs` after the wait. */
  readonly stays: boolean;
  /** A key from `untilSuccess`, with which at most one request wins the lock. */
  readonly idempotency?: IdempotencyKey | null;
}

/** A `RetryPolicy` for all jobs of a queue. `failed` is the prefix of dead letters. */
export interface QueuePolicy {
  readonly backoffMs: number;
  readonly limit: { readonly attempts: number; readonly failed: Uint8Array } | null;
}

/** A client's request for the next keys of a queue. */
export interface TakeRequest extends WaitSignals {
  /** All keys of the queue begin with this. */
  readonly prefix: Uint8Array;
  /** Most keys to take. It must be 1 with `choices`. */
  readonly count: number;
  /** Text that tells other clients who has taken the key. */
  readonly owner: string;
  /** Time for which the client has the key, unless it renews the claim. */
  readonly ttlMs: number;
  /** Maximum time to wait for a key. */
  readonly waitMs: number;
  readonly policy?: QueuePolicy | undefined;
  /** Moves a key that the request has claimed, and that has no attempt left, to its dead letter. */
  readonly moveToDeadLetter?: (taken: TakenKey) => Promise<void>;
  /** Set if the request has an Idempotency-Key. */
  readonly choices?: Choices | null;
}

/**
 * The steps of a request on a prefix that is applied once. A step chooses keys, and then changes
 * them. The shard of the prefix keeps the first choice, and the shard of each key its first answer.
 * So all repetitions of the request take the same steps, even at the same time.
 */
export interface Choices {
  /** Returns the first choice of this step. Without `choice`, returns null if there is none yet. */
  keep(
    choice: readonly Uint8Array[] | null,
    context: RequestContext,
  ): Promise<{ readonly choice: readonly Uint8Array[]; readonly replayed: boolean } | null>;
  /** Applies a command once for this step and its key. Throws if the shard refuses it. */
  execute(command: Command, context: RequestContext): Promise<Served<CommandOutcome>>;
  /** Begins the next step. */
  next(): void;
}

/** A key that a client has taken from a queue. The client must delete it with this token. */
export interface TakenKey {
  readonly key: Uint8Array;
  readonly record: KeyRecord;
  readonly token: Revision;
  readonly ttlMs: number;
  readonly owner: string;
  /** Whether an earlier request with the same Idempotency-Key has taken the key. */
  readonly replayed: boolean;
}

/** Data about a request that the keyspace passes to the replica that serves it. */
export interface RequestContext {
  readonly requestId: string;
  /** The client that has made the request. Its rights limit what the request can do. */
  readonly principal: Principal;
  /** IP address from which the request has come. Left out for the node's own requests. */
  readonly client?: string;
  /** Time on the monotonic clock after which the client no longer needs an answer. */
  readonly deadlineMs: number;
  /** Aborted when the client disconnects. */
  readonly signal: AbortSignal | null;
  /** The request's W3C traceparent, or an empty string. */
  readonly trace: string;
  /** Milliseconds spent in each stage, for the Server-Timing header. */
  readonly timings: StageTimes;
  /**
   * Counts `bytes` as memory that this node holds until the request is over. Returns an error when
   * the client or the node has reached its limit, otherwise null.
   */
  readonly hold: (bytes: number) => ServiceError | null;
  /** Whether the request may read the last state of a closed cluster. */
  readonly allowsClosed?: boolean;
}

/** Counts the memory of one part of a request. `release` frees it before the request is over. */
export interface HeldPart extends Pick<RequestContext, "hold"> {
  readonly release: () => void;
}

/** Replaces `RequestContext.hold` for the node's own requests, which have no memory limit. */
export const holdFreely = (): null => null;

/** Returns the context of a request that the node makes by itself. */
export function ownContext(
  deadlineMs: number,
  { requestId = "", signal = null, trace = "", hold = holdFreely }: Partial<RequestContext> = {},
): RequestContext {
  const timings = new StageTimes();
  const principal = nodeItself;
  return { requestId, principal, deadlineMs, signal, trace, timings, hold, allowsClosed: true };
}

/** The consistency of a read; see docs/consistency.md. */
export type Consistency =
  | { readonly type: "linearizable" }
  | { readonly type: "lease" }
  | ({ readonly type: "stale" } & AgeLimit)
  /** The answer is at least as new as everything that this client has seen. */
  | ({ readonly type: "session"; readonly revisions: ReadonlyMap<ShardId, Revision> } & AgeLimit);

/** The bound on the age of an answer. A replica whose state is older does not answer. */
interface AgeLimit {
  readonly maxStalenessMs?: number;
}

/** An answer, with the shard and the node that it came from. */
export interface Served<T> {
  readonly value: T;
  readonly shard: ShardId;
  /** All shards of a transaction, `shard` first. Absent if the command went to one log. */
  readonly shards?: readonly ShardId[];
  /** The id of the last arc move that the node knew. Absent if there was none. */
  readonly lastMove?: number | undefined;
  readonly servedBy: NodeId;
  /**
   * Milliseconds since the answering replica last received a message from its leader. 0 when the
   * answer is current, Infinity when the replica has received no such message since its start.
   */
  readonly stalenessMs: number;
  /** Set if this node has sent the command again, so that a replay may be of its own attempt. */
  readonly isResent?: boolean | undefined;
}

/** Selects one key, or all keys with a prefix. */
export type KeySelector =
  | { readonly type: "key"; readonly key: Uint8Array }
  | { readonly type: "prefix"; readonly prefix: Uint8Array };

/**
 * The keys of a watch. The selectors of `any_of` are in ascending order, and no key belongs to two
 * of them; see `combine` in server/data/watch/filter.ts.
 */
export type WatchFilter =
  | KeySelector
  | { readonly type: "any_of"; readonly selectors: readonly KeySelector[] };

/** Selects the keys of a watch, and the position at which it starts. */
export interface WatchRequest {
  readonly filter: WatchFilter;
  /**
   * Positions after which the watch resumes. Null: start with the next change.
   *
   * If they lack a shard that had watched keys, the watch sends `reset` and the current state.
   * `after` takes precedence over `initial`, so a client can reconnect with its original request.
   */
  readonly after: WatchPositions | null;
  /** Returns whether `after` belongs to other logs. Called once the node knows its cluster. */
  readonly isForeign?: () => boolean;
  /**
   * Whether the stream throws if it gets no changes of a shard for some seconds. Watches by the
   * node itself leave it out, and wait.
   */
  readonly failsIfStalled?: boolean;
  /** Called once, between two items, when changes of all shards are known to arrive. */
  readonly onLive?: () => void;
  /** Whether the watch first sends the current state, then `synced`, then new changes. */
  readonly initial: boolean;
  readonly wantPrevious: boolean;
  readonly signal: AbortSignal;
  /** Ends the watch like `signal`. A combination of the two would cost each watch a kilobyte. */
  readonly lost?: AbortSignal;
  /**
   * Returns a counter for the memory of items that wait for the reader. Watches by the node itself
   * and long polls leave it out.
   */
  readonly part?: () => HeldPart;
  /**
   * Resolves when the client's watch may search for further changes. Returns null if it may do so
   * at once. Watches by the node itself leave it out.
   */
  readonly nextSlice?: () => Promise<void> | null;
  /**
   * Resolves when the client has room for more, or returns null if it has. The watch asks before
   * each page and each round of changes, so it holds neither while it waits.
   */
  readonly room?: () => Promise<void> | null;
}

/** The items of a watch. The stream ends when the node stops. */
export type WatchStream = AsyncIterable<WatchItem>;

/**
 * One item of a watch, with the positions after which a client can resume.
 *
 * Until `synced`, the positions are empty, so a client that reconnects receives the whole current
 * state again. `previous` is null unless the client requested it. Changes of one key arrive in
 * order.
 */
export type WatchItem =
  /** Some keys of the current state, as puts. Changes of them may follow before `synced`. */
  | {
      readonly type: "records";
      readonly events: readonly ChangeEvent[];
      readonly positions: WatchPositions;
    }
  | {
      readonly type: "change";
      readonly event: ChangeEvent;
      readonly positions: WatchPositions;
      readonly entry?: EntryMark;
    }
  /**
   * An empty item that readers ignore. It follows large changes, because a waiting loop or
   * generator keeps its last item alive.
   */
  | { readonly type: "filler"; readonly positions: WatchPositions }
  /** The reader has received the whole current state. */
  | { readonly type: "synced"; readonly positions: WatchPositions }
  /** No watched key has changed, but the positions have advanced. */
  | { readonly type: "progress"; readonly positions: WatchPositions; readonly entry?: EntryMark }
  /**
   * The node no longer has the changes after the requested position. It sends the current state as
   * `records`, then `synced`.
   */
  | { readonly type: "reset"; readonly positions: WatchPositions };

/**
 * Tells where the changes of one log entry end. After an item with `hasMore`, the entry lasts until
 * an item of the same shard without it. Items of other shards may come in between.
 */
export interface EntryMark {
  readonly shard: ShardId;
  readonly hasMore: boolean;
}

/**
 * A position in each shard's changes. The index of the meta shard is the id of the last arc move
 * that the watch has passed. server/data/watch/positions.ts encodes them for clients.
 */
export type WatchPositions = ReadonlyMap<ShardId, WatchPosition>;

/**
 * A position in the changes of one shard. It is after all changes of the entry at `index` and after
 * the first `events` changes of the next entry.
 */
export interface WatchPosition {
  readonly index: number;
  readonly events: number;
}

/** State of the cluster as one node sees it. */
export interface ClusterView {
  readonly clusterId: string;
  readonly nodeId: NodeId;
  readonly epoch: number;
  readonly featureLevel: FeatureLevel;
  readonly nodes: readonly NodeView[];
  readonly shards: readonly ShardView[];
  readonly replicationFactor: number;
  readonly leaderZones: readonly string[];
  readonly recommendation: Recommendation | null;
}

/** State of one member of the cluster as this node sees it. Its own `suspicion` is 0. */
export interface NodeView extends Omit<CamelCased<typeof nodeSchema>, "nodeId"> {
  readonly id: NodeId;
  readonly machine: string;
  /** State in the cluster map. Only active nodes receive replicas. */
  readonly state: NodeState;
  readonly role: "voter" | "reader";
  /** Present if a recovery has banned its data directory, and no other has come. */
  readonly isBanned?: true;
  /** Present while it waits with an old copy of its data directory. */
  readonly isOldCopy?: true;
  /** The highest feature level that the member supports. Null while the member is not connected. */
  readonly featureLevel: FeatureLevel | null;
}

/** State of one shard as this node sees it. */
export interface ShardView {
  readonly id: ShardId;
  /** The name of the namespace, if the shard is one. */
  readonly namespace?: string | undefined;
  /** Size and state of the namespace, if this node has a working replica of it. */
  readonly usage?:
    | { readonly usedBytes: number; readonly quotaBytes: number; readonly isLoading: boolean }
    | undefined;
  /** Null if this node is not sure of the leader. */
  readonly leader: NodeId | null;
  /** Time since this node last knew the leader. 0 if it knows the leader now. */
  readonly leaderUnknownMs: number;
  readonly voters: readonly NodeId[];
  readonly learners: readonly NodeId[];
  /** Voters that run without a complete replica, as far as this node knows. */
  readonly emptyVoters: readonly NodeId[];
  /** State of this node's replica. Null when this node has no replica of the shard. */
  readonly local: {
    readonly role: "follower" | "preCandidate" | "candidate" | "leader";
    readonly term: number;
    /** Index of the last entry that the leader has committed, even if this replica lacks it. */
    readonly commitIndex: number;
    readonly appliedIndex: number;
    readonly revision: Revision;
    readonly digest: string;
    /** Number of entries that each follower lacks. Empty unless this node leads the shard. */
    readonly lagEntries: Readonly<Record<string, number>>;
    /** Estimated size of the applied ones among these entries. Null if it is not known. */
    readonly lagBytes: Readonly<Record<string, number | null>>;
  } | null;
}
