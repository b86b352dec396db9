import { LogIndex } from "../../types.ts";
import { segmentTurns } from "../interfaces/store.ts";
import type { GroupsHost } from "../peers/groups-host.ts";
import type { Replica } from "../replica/replica.ts";

/** Time with few writes after which the logs are trimmed: usually, and on a nearly full disk. */
const quietMs = { ok: 10_000, low: 2000 };
/** Share of `retainedBytes` that must have been applied since the last trimming. */
const thresholdShare = 1 / 4;

/**
 * The number of turns that are left at each step of a trimming. At `choose`, the segment of the
 * burst is full. The entries so far are compacted a segment later, when active followers have them,
 * too. One more turn then records that the older turns are not needed.
 */
const turnsLeftAt = { begin: 2 * segmentTurns + 2, choose: segmentTurns + 2, compact: 2 };

/**
 * Empties the logs when a burst of writes has ended. Usually, only new entries push old ones out.
 * So an idle node would keep dozens of megabytes of deleted values in its last turns.
 *
 * The store frees whole segments of turns. The trimmer therefore fills segments with tiny turns,
 * one per tick. Then all replicas compact their applied entries and write their heads again.
 */
export class LogTrimmer {
  readonly #host: GroupsHost;
  readonly #seenBytes = new WeakMap<Replica, number>();
  /** Size of the entries that were applied since the last trimming. */
  #appliedBytes = 0;
  /** For each replica, the index up to which the current trimming compacts. */
  #chosen = new WeakMap<Replica, LogIndex>();
  #checkedMs: number | null = null;
  /** Number of tiny turns that are still to be written. Null while no trimming is in progress. */
  #turnsLeft: number | null = null;

  constructor(host: GroupsHost) {
    this.#host = host;
  }

  /**
   * Call at every tick.
   *
   * @param isLogNeeded whether a member is away or behind
   */
  tick(isLogNeeded: boolean): void {
    const { clock, space, limits } = this.#host.options;
    if (this.#turnsLeft !== null) {
      this.#continue(this.#turnsLeft);
      return;
    }
    const isLow = space() !== "ok";
    this.#checkedMs ??= clock();
    if (clock() - this.#checkedMs < (isLow ? quietMs.low : quietMs.ok)) {
      return;
    }
    this.#checkedMs = clock();
    const newBytes = this.#takeNewBytes();
    this.#appliedBytes += newBytes;
    const thresholdBytes = thresholdShare * limits.retainedBytes;
    if (
      this.#appliedBytes >= thresholdBytes &&
      newBytes < thresholdBytes &&
      (isLow || !isLogNeeded)
    ) {
      this.#appliedBytes = 0;
      this.#turnsLeft = turnsLeftAt.begin;
    }
  }

  #takeNewBytes(): number {
    let bytes = 0;
    for (const replica of this.#host.replicas()) {
      const { totalBytes } = replica.retention;
      bytes += totalBytes - (this.#seenBytes.get(replica) ?? 0);
      this.#seenBytes.set(replica, totalBytes);
    }
    return bytes;
  }

  #continue(turnsLeft: number): void {
    const replicas = [...this.#host.replicas()];
    if (replicas.some(({ isHeadDue }) => isHeadDue)) {
      return;
    }
    this.#turnsLeft = turnsLeft > 1 ? turnsLeft - 1 : null;
    if (turnsLeft === turnsLeftAt.choose) {
      this.#chosen = new WeakMap(replicas.map((replica) => [replica, replica.state.durableIndex]));
    }
    for (const replica of turnsLeft === turnsLeftAt.compact ? replicas : replicas.slice(0, 1)) {
      if (turnsLeft === turnsLeftAt.compact) {
        replica.retention.release(this.#chosen.get(replica) ?? LogIndex(0));
      }
      replica.isHeadDue = true;
      this.#host.mark(replica);
    }
  }
}
