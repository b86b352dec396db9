import type { NodeId, ShardId } from "../../cluster/types.ts";
import type { WatchCounts } from "../data/watch/merged-stream.ts";

/** Provides the state of the node for the gauges, once per scrape. */
export interface MetricsSource {
  snapshot(): NodeSnapshot;
}

/** The state of a node at one moment. Its counts begin at the start of the process. */
export interface NodeSnapshot {
  /** Epoch of the cluster map, or 0 if the node has no map yet. */
  readonly epoch: number;
  readonly featureLevel: number;
  /** Role of this node, or null if no cluster map records it yet. */
  readonly role: "voter" | "reader" | null;
  /** Age of the oldest state of a replica on this node. Infinity if an age is unknown. */
  readonly stalenessMs: number;
  /**
   * Fraction of the shards that each node leads, as far as this node knows. The sum is below 1
   * while shards have no leader.
   */
  readonly ownership: ReadonlyMap<NodeId, number>;
  readonly watchers: number;
  /** Numbers of watch events and interruptions since the start of the process. */
  readonly watchCounts: Readonly<WatchCounts>;
  /**
   * Number of bytes that the node holds for all clients and other nodes together, and for the
   * client or node that uses most.
   */
  readonly held: { readonly bytes: number; readonly largestBytes: number };
  /** Size of the Raft logs on disk. */
  readonly logDiskBytes: number;
  readonly snapshotsSending: number;
  readonly snapshotsReceiving: number;
  readonly shards: readonly ShardSnapshot[];
  readonly namespaces?: readonly NamespaceSnapshot[];
  /** Number of jobs that change the cluster, and how many of them wait for something. */
  readonly jobs: { readonly active: number; readonly waiting: number };
  /** Absent before the node knows the cluster map. */
  readonly shape?: ShapeSnapshot | undefined;
  /** Number of shards that the cluster should add. */
  readonly recommendedShards?: number;
  /** Whether a restore of the whole cluster has begun and not ended. */
  readonly isRestoring: boolean;
  /**
   * Shards of the cluster whose leader this node does not know, including shards without a replica
   * on this node.
   */
  readonly leaderless: readonly ShardId[];
  /** The connections to all other nodes of the cluster. */
  readonly peers: readonly PeerSnapshot[];
  /** The size of the disk, or null before the first measurement. */
  readonly disk: DiskSnapshot | null;
}

/** The counters of a namespace that has a replica on this node. */
export interface NamespaceSnapshot {
  readonly name: string;
  readonly usedBytes: number;
  readonly quotaBytes: number;
  readonly keys: number;
  readonly leases: number;
  readonly revision: number;
}

/** The state of one replica on this node. */
export interface ShardSnapshot {
  readonly shard: ShardId;
  readonly role: ReplicaRole;
  readonly leader: NodeId | null;
  readonly isQuarantined: boolean;
  readonly term: number;
  /**
   * Index of the last entry that the leader has committed, even if this replica has not received
   * the entry yet.
   */
  readonly commitIndex: number;
  readonly appliedIndex: number;
  readonly lastIndex: number;
  /** Number of entries that the log still contains. Older entries were deleted. */
  readonly logEntries: number;
  readonly pendingProposals: number;
  /** Size in bytes of the answers that the shard keeps for idempotency keys. */
  readonly keptAnswerBytes: number;
  /** Estimated memory of the deadlines of keys, locks and TTL groups. */
  readonly deadlineBytes: number;
  /**
   * Number of milliseconds since the replica last received a message from its leader. Null if it
   * has no leader or its group is idle.
   */
  readonly leaderSilenceMs: number | null;
  /**
   * On a leader, the last log index that each follower has acknowledged. Empty on other replicas.
   */
  readonly matchIndexes: ReadonlyMap<NodeId, number>;
  /**
   * On a leader, the number of further voters that can fail while the shard keeps its majority.
   * Null on other replicas, and for shards with fewer than three voters.
   */
  readonly spareVoters: number | null;
  /** On the leader of a data shard, its open transactions. Null on other replicas. */
  readonly ledger: LedgerSnapshot | null;
}

/** The open transactions of a shard. */
export interface LedgerSnapshot {
  readonly parts: number;
  readonly decisions: number;
  /** Age of the oldest part, or 0. */
  readonly keyLockAgeMs: number;
}

/** The role of a replica in its group. */
export type ReplicaRole = "leader" | "follower" | "candidate" | "preCandidate" | "learner";

/** The state of the connection to one other node. */
export interface PeerSnapshot {
  readonly id: NodeId;
  readonly isConnected: boolean;
  readonly isReader?: boolean;
  /** Suspicion that the node has failed, see `FailureDetector`. */
  readonly suspicion: number;
  readonly queuedBytes: number;
  readonly sentFrames: number;
  readonly receivedFrames: number;
  readonly sentBytes: number;
  readonly receivedBytes: number;
  readonly droppedFrames: number;
  readonly reconnects: number;
}

/** The size of the file system that contains the data directory. */
export interface DiskSnapshot {
  readonly sizeBytes: number;
  readonly freeBytes: number;
  /** Whether the node has too little free space to store more. */
  readonly isLow: boolean;
  /** Free space at which it can store more again. */
  readonly neededBytes?: number;
  /** Size of the files in the data directory. */
  readonly usedBytes: number;
  /** Size of the payload files among them, and of the stored values in these. */
  readonly payloads?: { readonly bytes: number; readonly liveBytes: number } | undefined;
}

/** The data shards of the cluster, and the work of the job that adds or removes shards now. */
export interface ShapeSnapshot {
  readonly machines: number;
  readonly replicationFactor: number;
  readonly shards: Readonly<Record<"new" | "serving" | "retired", number>>;
  readonly arcMoves: Readonly<Record<"done" | "open", number>>;
  readonly movedBytes: number;
  /** Whether the donor of the running arc move has released arcs that no shard serves yet. */
  readonly isHandingOver: boolean;
}
