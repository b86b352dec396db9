import type { FeatureLevel } from "../../feature-level.ts";
import type { Halt } from "../../halt.ts";
import type { Message } from "../../raft/message.ts";
import type { LogIndex, NodeId, Revision, ShardId, SnapshotMetadata } from "../../types.ts";
import type { TermStart } from "./term-history.ts";

/** The refusal of a snapshot by a node that receives others. Large ones take many minutes. */
export class ReceiverBusy extends Error {
  override readonly name = "ReceiverBusy";
}

/**
 * Moves frames between nodes. Frames may be lost or reordered, and a frame without requests may
 * arrive twice. A frame with requests never arrives twice, because the receiver could execute the
 * first copy of a request and refuse the second. A frame arrives unchanged, and only at the
 * cluster, node and process for which it was sent. Both implementations, gRPC and memory, pass the
 * same contract tests.
 */
export interface Transport {
  /** Starts to listen and to connect to peers. */
  start(handlers: TransportHandlers): Promise<void>;
  /** Closes all streams and stops listening. Nothing is delivered afterwards. Idempotent. */
  stop(): Promise<void>;
  /**
   * Sets the peers and their addresses. Disconnects peers that are no longer in the list, or that
   * the host's check no longer accepts.
   */
  setPeers(peers: readonly Peer[]): void;
  /**
   * Queues a frame. Returns false if the peer is not connected or its queue is full. Then it is
   * certain that no request in the frame was executed. A large frame is sent in parts, and later
   * parts may still be lost, like any message.
   */
  send(to: NodeId, frame: Frame): boolean;
  /**
   * Reports that the heartbeats of a peer are overdue. The transport replaces the connection if it
   * has stalled while the peer runs. May be called with every tick. A transport without connections
   * that can stall lacks this method.
   */
  suspect?(peer: NodeId): void;
  /**
   * Sends a snapshot. Resolves when the receiver has all of it, and rejects otherwise. Reads
   * `chunks` only as fast as the receiver accepts them. `signal` cancels the transfer. The result
   * is that of the receiver's `onSnapshot`.
   */
  sendSnapshot(
    to: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
    signal: AbortSignal,
  ): Promise<number>;
  /**
   * Introduces this node to a peer and returns the peer's answer. Also works before the cluster
   * exists. Rejects if there is no answer within `timeoutMs`.
   */
  hello(address: string, request: HelloRequest, timeoutMs: number): Promise<HelloResponse>;
  /** Returns the state of each connection, for health checks and metrics. */
  status(): ReadonlyMap<NodeId, PeerStatus>;
  /** Returns the number of bytes that wait to be sent to a peer. */
  queuedBytes(to: NodeId): number;
}

/** Handlers of a transport. They run on the event loop, one at a time, and must not throw. */
export interface TransportHandlers {
  onFrame(from: NodeId, frame: Frame): void;
  /**
   * Receives a snapshot. Resolves when it is complete, to the number of bytes that this node has of
   * it. If the handler rejects, the sender gets the error.
   */
  onSnapshot(
    from: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<number>;
  onPeerConnected(peer: NodeId): void;
  /**
   * Called when the connection to a peer was lost. `gone`: the peer's process has ended. `lost`:
   * the process may still be running. If the process turns out to have ended after `lost` was
   * reported, the handler is called again with `gone`.
   */
  onPeerDisconnected(peer: NodeId, evidence: "gone" | "lost"): void;
  /** Answers a node that introduces itself. */
  onHello(request: HelloRequest): Promise<HelloResponse>;
}

/** A node to connect to. */
export interface Peer {
  readonly id: NodeId;
  /** `host:port` of the peer's gRPC listener. Each attempt to connect resolves it again. */
  readonly address: string;
  /** Further addresses of the peer. Attempts to connect use all addresses in turn. */
  readonly otherAddresses?: readonly string[];
}

/** Identity of a node, which it sends before a stream is accepted. */
export interface Hello {
  readonly nodeId: NodeId;
  /** Random id of the data directory. A node that lost its data gets a new one. */
  readonly instanceId: string;
  /** Null before the cluster exists. */
  readonly clusterId: string | null;
  /** Instance ids of the cluster's founders, by node id. Empty before the cluster exists. */
  readonly founders: ReadonlyMap<NodeId, string>;
  /** Counts the starts on this data directory. Frames of an earlier process are refused. */
  readonly incarnation: number;
  readonly peerAddress: string;
  readonly httpAddress: string;
  /** Highest feature level that the node understands and agrees to. */
  readonly featureLevel: FeatureLevel;
  /** Zone of the node. */
  readonly zone: string;
  /** Machine that the node was started with, if any. */
  readonly machine?: string;
  /**
   * Epoch of the newest cluster map that the node knows and that contains this instance. 0 before
   * there is a map. If two instances claim the same node id, a map of this epoch or later decides
   * which one is right.
   */
  readonly recordedEpoch: number;
  /** Minimum time for which the node refuses to replace a leader after it has heard from it. */
  readonly loyaltyMs: number;
  /** Role that the node was started with. The cluster map decides which role a member has. */
  readonly role?: "voter" | "reader";
  /** See `Watermark.rewinds`. Omitted if it is 0. */
  readonly rewinds?: number;
  /** The latest watermark at which the sender has seen the receiver, if any. */
  readonly seen?: Watermark;
  /** True while the sender takes no part, because its data directory is or may be an old copy. */
  readonly isOldCopy?: boolean;
}

/** One start of a process on a data directory. */
export interface ProcessStart {
  readonly instanceId: string;
  /** Grows each time that the directory returns to its cluster as an old copy. */
  readonly rewinds: number;
  readonly incarnation: number;
}

/** A state of a data directory: the number of the turn that was durable during one start. */
export interface Watermark extends ProcessStart {
  readonly turn: number;
}

/** Message with which a node introduces itself before it is connected. */
export interface HelloRequest {
  readonly hello: Hello;
  /** First cluster map that the sender proposes to the receiver, or null. */
  readonly proposal: FoundingProposal | null;
  /** Instance that the sender wants to replace under the same node id, or null. */
  readonly replaces: string | null;
  /**
   * Asks the receiver to add the sender to its cluster. `named`: under the node id in `hello`.
   * `unnamed`: under a free node id, which the answer contains as `recordedAs`. Null if the sender
   * does not ask.
   */
  readonly joins: "named" | "unnamed" | null;
  /** Instance that may be replaced even if it has the last copy of a shard. */
  readonly abandons?: string;
  /** Number of bytes that the sender has verified, while it checks its data directory. */
  readonly checkedBytes?: number;
  /** Stamp of a decision about old copies. Asks the receiver to stay inactive until it is made. */
  readonly promise?: number;
}

/** The answer to a `HelloRequest`. */
export interface HelloResponse {
  readonly hello: Hello;
  /** Last proposal that the answering node has accepted and stored, or null. */
  readonly accepted: FoundingProposal | null;
  /**
   * Reason why the proposal in the request was not accepted, or why the cluster does not add the
   * sender, as a sentence. Null if there is none.
   */
  readonly objection: string | null;
  /** Entry for the sender's node id in the answering node's map. Null if it has no map. */
  readonly record: RecordedInstance | null;
  /**
   * Peer addresses of all nodes in the answering node's cluster map. Empty if that node has no map.
   * For that node and its connected peers, these are the present addresses, which the map may lack.
   */
  readonly members: ReadonlyMap<NodeId, string>;
  /**
   * Node id under which the answering node's cluster map contains the sender's instance. Null if
   * the map does not contain the instance.
   */
  readonly recordedAs: NodeId | null;
  /** Shards in which the answering node votes with its whole log. */
  readonly completeShards?: readonly ShardId[];
  /** Nodes without which the answering node's side has committed writes or has been recovered. */
  readonly leftBehind?: readonly NodeId[];
  /** The encoded cluster map of the answering node. Only an old copy gets it. */
  readonly map?: Uint8Array;
  /** The `DirectoryReport` of the answering node, for an old copy. */
  readonly copy?: Uint8Array;
}

/** First map of a new cluster, which one node proposes to the others. */
export interface FoundingProposal {
  /** Number of the proposal. A node replaces an accepted proposal only by a higher one. */
  readonly attempt: number;
  /** The encoded cluster map. */
  readonly map: Uint8Array;
}

/** Instance that a cluster map contains for a node id. */
export interface RecordedInstance {
  readonly featureLevel: FeatureLevel;
  readonly epoch: number;
  /** Null if the map does not contain the node. */
  readonly instanceId: string | null;
  /** Whether the answering node is connected to that instance now. */
  readonly isConnected: boolean;
  /** Like `isConnected`, but also requires a recent frame from that instance. */
  readonly isReachable: boolean;
}

/**
 * Everything that a node sends to a peer at once: messages of all shards together. An empty frame
 * is the heartbeat between nodes.
 */
export interface Frame {
  readonly messages: readonly ShardMessage[];
  readonly requests: readonly ForwardRequest[];
  readonly responses: readonly ForwardResponse[];
  /**
   * Digests of the sender's replicas, usually none. They must be handled before `messages`, which
   * may advance the receiver's replicas beyond the indexes of the digests.
   */
  readonly digests: readonly ShardDigest[];
  /**
   * Shards that the sender leads: a new leadership at once, and all of them regularly. Nodes
   * without a replica learn the leader from this.
   */
  readonly leads: readonly Leadership[];
  /**
   * Largest revision that the sender knows. The receiver gives later changes larger revisions, so
   * revisions work like a Lamport clock.
   */
  readonly floor: Revision;
  /** Epoch of the sender's cluster map. It shows the receiver whether its own map is outdated. */
  readonly epoch: number;
  /** Whether the sender's process is stopping. If so, it does not take over any leadership. */
  readonly isStopping: boolean;
  /** Whether the sender's disk is nearly full. */
  readonly isDiskLow: boolean;
  /**
   * Time that a synced write of the sender may take; see peers/sync-times.ts. Omitted if its disk
   * is fast.
   */
  readonly syncMs?: number;
  /**
   * Whether the sender leads a member that lacks compacted entries. The receiver then keeps its
   * long log, because it may become the next leader of that member.
   */
  readonly needsLongLog: boolean;
  /** True if the sender needs only rare heartbeats of the receiver. See quiet-links.ts. */
  readonly mayPause?: boolean;
  /** Nodes that have just fallen silent for the sender. The receiver checks them itself. */
  readonly suspects?: readonly NodeId[];
  /** Number of the sender's newest durable turn. */
  readonly turn?: number;
  /**
   * Time since a majority has last followed the sender, in the one of its groups where that is
   * longest ago. Omitted if it leads none. See reads/freshness.ts.
   */
  readonly unconfirmedMs?: number;
  /**
   * Time at which the frame was sent, by the sender's monotonic clock. The receiver adds the time
   * until its next frame and returns the sum as `echoMs`, so that the sender can measure the round
   * trip. 0 for none.
   */
  readonly sentMs: number;
  readonly echoMs: number;
}

/** A Raft message and its shard. */
export interface ShardMessage {
  readonly shard: ShardId;
  readonly message: Message;
  /** With an `AppendEntriesResponse`: true if the sender needs the commit index at once. */
  readonly awaitsCommit?: boolean;
}

/** A shard that the sender leads, and its term. */
export interface Leadership {
  readonly shard: ShardId;
  readonly term: number;
  /** Present if the shard has halted. */
  readonly halt?: Halt;
}

/** Digest of the sender's replica of a shard. See state-comparison.ts. */
export interface ShardDigest {
  readonly shard: ShardId;
  /** Index of the last applied entry. 0 if the replica is empty and waits for its leader. */
  readonly index: LogIndex;
  /** Digest of the state, see `StateMachine.digest`. Empty if `index` is 0. */
  readonly digest: string;
  /** Whether the sender is the leader and asks for the receiver's digest. */
  readonly isQuestion: boolean;
}

/** The kinds of forwarded requests. The position of each is its number in proto/peer.proto. */
export const requestKinds = [
  "write",
  "read",
  "watch",
  "trace",
  "load",
  "groups",
  "choose",
  "backup",
  "recover",
  "feed",
  "archive",
  "history",
  "event",
] as const;

/** The results of forwarded requests. The position of each is its number in proto/peer.proto. */
export const responseStatuses = [
  "ok",
  "not_leader",
  "overloaded",
  "wrong_epoch",
  "not_ready",
  "unknown",
  "forbidden",
] as const;

/** Operation of a client that is forwarded to a replica that can execute it. */
export interface ForwardRequest {
  /** Number of the request. It is unique within one process of the sender. */
  readonly id: number;
  readonly shard: ShardId;
  /**
   * Kind of the operation.
   * - `write`: the payload is an encoded command for the leader's log.
   * - `read`: the payload is an encoded query, which the receiver executes as a linearizable read.
   * - `watch`: the payload says which changes to report. The receiver answers when there are some.
   * - `trace`: the payload is the index of an entry, in decimal, which the receiver adds to the
   *   trace. There is no answer.
   * - `load`: the receiver answers with the load of its node. The shard has no meaning.
   * - `groups`: the receiver answers with its replicas and the members of the groups that it leads.
   *   The shard has no meaning.
   * - `choose`: the payload is the prefix of a queue. The leader answers with the key that the
   *   sender should claim.
   * - `backup`: a step of a backup; see server/control/backup. The shard has no meaning.
   * - `recover`: a step of a recovery from a lost majority. The shard has no meaning.
   * - `feed`: asks a replica for rows of its feed.
   * - `archive`: asks for the state of continuous backup.
   * - `history`: asks for the load of the last hour.
   * - `event`: the payload is an event for the receiver's list.
   */
  readonly kind: (typeof requestKinds)[number];
  readonly epoch: number;
  /** Remaining time in milliseconds. After it, nobody waits for the answer. */
  readonly timeoutMs: number;
  readonly payload: Uint8Array;
  /** Trace context as a W3C traceparent, or empty. */
  readonly trace: string;
  /**
   * Client that has made the request, so that the receiver can check its rights again. Empty for
   * requests of the sending node itself. `server/routing/client-rights.ts` defines the format.
   */
  readonly client: string;
  /** For `choose`: the most keys that the sender wants, if several. */
  readonly count?: number | undefined;
}

/** The answer to a forwarded request. */
export interface ForwardResponse {
  readonly id: number;
  /**
   * Result of the request.
   * - `ok`: done. The payload is the encoded result.
   * - `not_leader`, `overloaded`, `wrong_epoch`, `not_ready`: certainly not done. The sender can
   *   try another node, or try again later.
   * - `forbidden`: certainly not done, because the client has lost the right to it.
   * - `unknown`: the command was proposed, and its outcome is not known. Only a retry with the same
   *   request id is safe.
   */
  readonly status: (typeof responseStatuses)[number];
  readonly payload: Uint8Array;
  /** Leader of the shard, as far as the answering node knows. Null if it knows none. */
  readonly leader: NodeId | null;
  /** Revision for the client's session token. Its later reads must not see an older state. */
  readonly revision: Revision;
  /** Age of the state that a stale read has seen. Absent if it is current, Infinity if unknown. */
  readonly stalenessMs?: number;
}

/** Describes the snapshot that follows, and its sender. */
export interface SnapshotHeader {
  readonly shard: ShardId;
  /** Term of the sending leader. A receiver that knows a newer term refuses the snapshot. */
  readonly term: number;
  readonly snapshot: SnapshotMetadata;
  /** Epoch of the sender's cluster map. A receiver with an older map refuses the snapshot. */
  readonly epoch: number;
  /** Number of bytes that the receiver has from an interrupted transfer. The data follows them. */
  readonly offset?: number;
  /** True: no data follows, and the sender only asks for the `offset` at which it can continue. */
  readonly asksOffset?: boolean;
  /** The starts of terms in the sender's log. */
  readonly termStarts?: readonly TermStart[];
}

/** State and counters of the connection to one peer. The counters are 0 when the process starts. */
export interface PeerStatus {
  readonly address: string;
  readonly isConnected: boolean;
  readonly queuedBytes: number;
  readonly sentFrames: number;
  readonly sentBytes: number;
  readonly receivedFrames: number;
  readonly receivedBytes: number;
  readonly droppedFrames: number;
  readonly reconnects: number;
  /** Number of those reconnects that reached the same process again. */
  readonly breaks: number;
  /** Feature level that the peer has sent in its handshake. Null while it is not connected. */
  readonly featureLevel: FeatureLevel | null;
  /** See `Hello.loyaltyMs`. Null while the peer is not connected. */
  readonly loyaltyMs: number | null;
  /** The start of the peer that is connected. Undefined while there is none. */
  readonly start?: ProcessStart | undefined;
  /** Reason why there is no connection, as a sentence for operators. Null while there is one. */
  readonly problem: string | null;
}
