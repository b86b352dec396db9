import type {
  HandOverReason,
  MultiRaftEvents,
  SnapshotTransfer,
} from "../../cluster/multiraft/interfaces/events.ts";
import type { Replica } from "../../cluster/multiraft/replica/replica.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import { StoreFailure } from "../../storage/disk/failure.ts";
import type { Instruments } from "./instruments.ts";
import type { Metrics } from "./metrics.ts";

type SnapshotOperation = Parameters<MultiRaftEvents["onSnapshot"]>[1];

/** Records the events of this node's Raft groups as metrics. */
export class GroupMetrics {
  readonly #into: Instruments;
  readonly #nodeId: NodeId;

  constructor(metrics: Metrics, nodeId: NodeId) {
    this.#into = metrics.instruments;
    // Start at zero: snapshots are rare, and a dashboard shows an error for a missing metric.
    this.#into.snapshotBytes.inc({ op: "send" }, 0);
    this.#nodeId = nodeId;
  }

  /** Records a fatal error, if it is an error of the store. */
  onFatal(error: Error): void {
    if (error instanceof StoreFailure) {
      this.#into.storageErrors.inc({ code: error.code }, 1);
    }
  }

  /** Counts an election that this node has won. */
  onLeaderChange(leader: NodeId | null, replica: Pick<Replica, "shard" | "raft"> | null): void {
    if (leader === this.#nodeId) {
      this.#into.electionsWon.inc(1);
      if (replica !== null && !replica.raft.status().wasAskedToCampaign) {
        this.#into.unplannedElections.inc({ shard: String(replica.shard) }, 1);
      }
    }
  }

  onHandOver(reason: HandOverReason): void {
    this.#into.handOvers.inc({ reason }, 1);
  }

  onWrite(durationMs: number, entries: number): void {
    this.#into.syncSeconds.observe(durationMs / 1000);
    if (entries > 0) {
      this.#into.batchEntries.observe(entries);
    }
  }

  /** Records the end of a snapshot transfer. Failed ones count, too, as they used the network. */
  onSnapshot(op: SnapshotOperation, error: Error | null, transfer: SnapshotTransfer | null): void {
    (error === null ? this.#into.snapshots : this.#into.snapshotFailures).inc({ op }, 1);
    if (transfer !== null) {
      this.#into.snapshotBytes.inc({ op }, transfer.bytes);
      this.#into.snapshotPauseSeconds.inc(transfer.pausedMs / 1000);
      if (error === null) {
        this.#into.snapshotSeconds.observe({ op }, transfer.durationMs / 1000);
      }
    }
  }

  onOldEntries(entries: number, bytes: number): void {
    this.#into.logDiskSentEntries.inc(entries);
    this.#into.logDiskSentBytes.inc(bytes);
  }

  onStatesDiffer(shard: ShardId): void {
    this.#into.digestMismatches.inc({ shard: String(shard) }, 1);
  }

  onDamaged(): void {
    this.#into.damagedReplicas.inc(1);
  }

  onExpired(): void {
    this.#into.expiredKeys.inc(1);
  }
}
