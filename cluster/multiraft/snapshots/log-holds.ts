import type { LogIndex, NodeId } from "../../types.ts";
import type { Replica } from "../replica/replica.ts";
import type { LogHold } from "../replica/retention.ts";
import type { SnapshotHost } from "./host.ts";

/** Maximum size of all held entries of a node, relative to the size that it always keeps. */
const heldRatio = 8;
/** Maximum time for which entries are held after a transfer. */
const catchUpMs = 30_000;

/** A member that receives a snapshot, or the entries after it. */
interface Receiver {
  readonly replica: Replica;
  readonly id: NodeId;
  readonly hold: LogHold;
  /** When the hold ends at the latest. Null during the transfer. */
  endMs: number | null;
}

/**
 * Keeps the log entries that follow a snapshot until its receiver has them. Otherwise a busy shard
 * would compact them during the transfer, and the receiver would need one snapshot after another.
 */
export class LogHolds {
  readonly #host: SnapshotHost;
  readonly #bytesMax: number;
  /** The oldest receiver comes first. */
  readonly #receivers = new Set<Receiver>();
  /** Replicas whose last hold has ended because too much was held. */
  readonly #tooSlow = new WeakSet<Replica>();

  constructor(host: SnapshotHost) {
    this.#host = host;
    this.#bytesMax = heldRatio * host.limits.retainedBytes;
  }

  /**
   * Returns how urgent the transfers of a replica are: the size of all held entries relative to
   * their maximum, or 1 if an earlier transfer was too slow.
   */
  urgencyOf(replica: Replica): number {
    return this.#tooSlow.has(replica) ? 1 : this.#bytes / this.#bytesMax;
  }

  get #bytes(): number {
    // The oldest hold of a replica includes the entries of its newer ones.
    const byReplica = Map.groupBy(this.#receivers, ({ replica }) => replica);
    return [...byReplica.values()].reduce((sum, [oldest]) => sum + (oldest?.hold.bytes() ?? 0), 0);
  }

  /**
   * Holds the entries after the snapshot at `index`, whose transfer begins now. Returns the
   * function to call at the end of the transfer.
   */
  begin(replica: Replica, id: NodeId, index: LogIndex): (isSent: boolean) => void {
    const receiver: Receiver = { replica, id, hold: replica.retention.hold(index), endMs: null };
    this.#receivers.add(receiver);
    return (isSent) => {
      receiver.endMs = this.#host.clock() + catchUpMs;
      if (!isSent) {
        this.#release(receiver);
      }
    };
  }

  /** Ends needless holds, and the largest ones if too much is held. Call this at every tick. */
  check(): void {
    for (const receiver of [...this.#receivers].sort((a, b) => b.hold.bytes() - a.hold.bytes())) {
      if (!this.#isNeeded(receiver)) {
        this.#tooSlow.delete(receiver.replica);
        this.#release(receiver);
      } else if (this.#bytes > this.#bytesMax) {
        this.#tooSlow.add(receiver.replica);
        this.#release(receiver);
      }
    }
  }

  #isNeeded({ replica, id, endMs }: Receiver): boolean {
    const progress = replica.raft.status().progress.get(id);
    if (replica.isStopped || progress === undefined) {
      return false;
    }
    const hasCaughtUp =
      progress.state === "replicate" && progress.matchIndex >= replica.retention.segmentEnd;
    return endMs === null || (!hasCaughtUp && this.#host.clock() < endMs);
  }

  #release(receiver: Receiver): void {
    if (this.#receivers.delete(receiver)) {
      receiver.hold.release();
      this.#host.wake(receiver.replica.shard);
    }
  }
}
