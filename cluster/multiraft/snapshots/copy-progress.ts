import type { NodeId } from "../../types.ts";
import type { Replica } from "../replica/replica.ts";

/** Time for which a copy counts as progressing after its last chunk. */
const recentMs = 10_000;
/** Number of transfers that may fail before a copy must get further than they did. */
const attemptsMax = 3;
/** Factor by which it must get further. A growing shard alone makes each transfer a bit longer. */
const furtherFactor = 1.1;

/** All transfers to one member since it last followed its leader. */
interface Copy {
  /** Sizes of the longest transfers that have ended, longest first. */
  attempts: readonly number[];
  advancedMs: number;
  queuedMs: number;
}

/**
 * Tells copies that are slow from copies that will never end. A copy progresses while its chunks
 * flow, unless it only repeats transfers that have failed several times. A copy that waits for its
 * turn progresses as long as another copy of this node does.
 */
export class CopyProgress {
  readonly #clock: () => number;
  readonly #copies = new Map<Replica, Map<NodeId, Copy>>();
  /** Last time at which any copy advanced. */
  #advancedMs = -Infinity;

  constructor(clock: () => number) {
    this.#clock = clock;
  }

  /** Records that the current transfer to a member has sent `bytes` so far. */
  sent(replica: Replica, to: NodeId, bytes: number): void {
    const copy = this.#copy(replica, to);
    if (bytes > furtherFactor * (copy.attempts[attemptsMax - 1] ?? 0)) {
      copy.advancedMs = this.#clock();
      this.#advancedMs = copy.advancedMs;
    }
  }

  /** Records the end of a transfer. It counts as failed until the member follows its leader. */
  ended(replica: Replica, to: NodeId, bytes: number): void {
    const copy = this.#copy(replica, to);
    copy.attempts = [...copy.attempts, bytes].sort((a, b) => b - a).slice(0, attemptsMax);
    if (copy.attempts.length === attemptsMax) {
      copy.advancedMs = -Infinity;
    }
  }

  /** Records that a transfer could not begin, because this node sends too many others. */
  queued(replica: Replica, to: NodeId): void {
    this.#copy(replica, to).queuedMs = this.#clock();
  }

  /** Returns the members of a group whose copies progress. */
  receivers(replica: Replica): readonly NodeId[] {
    const sinceMs = this.#clock() - recentMs;
    return [...(this.#copies.get(replica) ?? [])]
      .filter(([, { advancedMs, queuedMs }]) => {
        return advancedMs > sinceMs || Math.min(queuedMs, this.#advancedMs) > sinceMs;
      })
      .map(([id]) => id);
  }

  /** Forgets the copies that have succeeded or are no longer needed. Call this at every tick. */
  check(): void {
    for (const [replica, copies] of this.#copies) {
      const { progress } = replica.raft.status();
      for (const id of copies.keys()) {
        if ((progress.get(id)?.state ?? "replicate") === "replicate") {
          copies.delete(id);
        }
      }
      if (replica.isStopped || copies.size === 0) {
        this.#copies.delete(replica);
      }
    }
  }

  #copy(replica: Replica, to: NodeId): Copy {
    const copies = this.#copies.get(replica) ?? new Map<NodeId, Copy>();
    const copy = copies.get(to) ?? { attempts: [], advancedMs: -Infinity, queuedMs: -Infinity };
    this.#copies.set(replica, copies.set(to, copy));
    return copy;
  }
}
