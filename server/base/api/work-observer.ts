import type { NodeId, ShardId } from "../../../cluster/types.ts";

/**
 * The end of a transaction. `read`: it has only read, without locks. `refused`: a condition, a
 * fence or a limit of a value has kept it from running. `aborted`: it has failed with an error.
 */
export type TransactionOutcome =
  | "committed"
  | "read"
  | "refused"
  | "replayed"
  | "aborted"
  | "unknown";

/**
 * Work for large values. `uploaded` and `downloaded` count bytes, `collected` counts uploads, and
 * `swept` and `lost` count chunks.
 */
export type LargeWork = "uploaded" | "downloaded" | "collected" | "swept" | "lost";

/**
 * Receives reports of the work of `server/routing`, which therefore needs no code for metrics. Its
 * methods are called during requests and must not throw.
 */
export interface WorkObserver {
  /**
   * A client's operation has ended, on this node or on another node. `result` is the type of its
   * result or the code of its error. The steps of transactions, `txn_*`, arrive here too.
   */
  onOperation(operation: string, consistency: string, result: string, durationMs: number): void;
  onValue(operation: string, bytes: number): void;
  /** A client's operation uses this key. */
  onKey(shard: ShardId, key: Uint8Array): void;
  /** A command that this node proposed to a shard has ended. */
  onProposal(result: "applied" | "refused" | "dropped" | "unknown", durationMs: number): void;
  /** This node sent a request to the node `peer`. `result` is `lost` if `peer` did not answer. */
  onForward(peer: NodeId, result: string): void;
  /** The quorum check of a read has ended. `failure` is null if it has confirmed the leader. */
  onReadIndex(durationMs: number, failure: string | null): void;
  /** A request has reached a shard while one of its keys was moving, or had moved. */
  onWrongMap(): void;
  /** A transaction that this node has coordinated has ended. */
  onTransaction(outcome: TransactionOutcome, shards: number): void;
  /** An attempt of such a transaction has met another one, and is repeated. */
  onConflict(): void;
  /** This node has ended a transaction that its coordinator had left open. */
  onResolved(outcome: "committed" | "aborted"): void;
  /** This node has handed out a job, was told of a failure, or has moved a dead letter. */
  onJob(event: "taken" | "failed" | "dead_letter"): void;
  /** This node has done some work for large values. */
  onLarge(work: LargeWork, amount: number): void;
  /** An arc move that this node drives has ended, after it has copied these keys and bytes. */
  onArcMove(outcome: "done" | "cancelled" | "refused", keys: number, bytes: number): void;
  /** The arcs of such a move could not be used for this time. */
  onArcPause(durationMs: number): void;
  /** A recovery has restarted a shard on this node. */
  onRevived(): void;
  /** A backup that this node coordinates has ended. */
  onBackup(result: "ok" | "failed"): void;
  /** This node has passed on a block of a backup that it coordinates. */
  onBackupBytes(bytes: number): void;
  /** This node has held back the writes of the shards that it leads, for a backup. */
  onBackupPause(durationMs: number): void;
}
