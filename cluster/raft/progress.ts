import { LogIndex, Term } from "../types.ts";
import type { RaftOptions } from "./options.ts";

/** The options that limit the AppendEntries in flight to one member. */
export type WindowOptions = Pick<RaftOptions, "inflightMessagesMax" | "inflightBytesMax">;

/**
 * The state of another member, as the leader knows it:
 *
 * - `probe`: the leader does not know where the two logs agree. It sends one AppendEntries at a
 *   time, and waits for the answer.
 * - `replicate`: the leader sends entries without waiting for answers, up to the limits of the
 *   window.
 * - `snapshot`: the host is transferring a snapshot. The leader sends no entries.
 */
export class Progress {
  state: "probe" | "replicate" | "snapshot" = "probe";
  /**
   * R5: the member's durable log equals the leader's log up to this index. The index only grows,
   * unless the member reports that it lost its log.
   */
  matchIndex: LogIndex = LogIndex(0);
  /** R5: index of the next entry to send. It is always above `matchIndex`. */
  nextIndex: LogIndex;
  /** In `probe`: whether the leader waits for an answer before it sends the next message. */
  isPaused = false;
  /** Whether the member has answered since the last check-quorum. */
  hasAnswered: boolean;
  #hadAnswered = false;
  /** Whether the member has lost its log and has not recovered yet. */
  isQuarantined = false;
  /**
   * Whether an AppendEntries must be sent, even without entries, because an earlier message may be
   * lost.
   */
  mustProbe = false;
  /** Time on the leader's clock at which `mustProbe` was last set, or -1. */
  probedAt = -1;
  /** Number of the latest heartbeat round that the member has answered. */
  ackedRound = 0;
  /** In `replicate`: the latest commit index that was sent to the member. */
  sentCommit: LogIndex = LogIndex(0);
  /** In `replicate`, while entries are in flight: the term of the last one. */
  sentTerm: Term = Term(0);
  /** In `replicate`: whether the leader waits for the entries from `nextIndex` on, from disk. */
  wantsOldEntries = false;
  /** In `snapshot`: the member's log reaches at least this index when the snapshot is installed. */
  snapshotIndex: LogIndex = LogIndex(0);
  /**
   * In `snapshot`: time on the leader's clock at which the transfer ended, or null during the
   * transfer.
   */
  deliveredAt: number | null = null;
  readonly #window: Window;

  constructor(nextIndex: LogIndex, isRecentlyActive: boolean, options: WindowOptions) {
    this.nextIndex = nextIndex;
    this.hasAnswered = isRecentlyActive;
    this.#window = new Window(options);
  }

  /**
   * Returns whether the member has answered in the current or the previous period of check-quorum.
   * The current period alone is not enough: right after a check, no member has answered yet.
   */
  get isRecentlyActive(): boolean {
    return this.hasAnswered || this.#hadAnswered;
  }

  /** Starts the next period of check-quorum. */
  checked(): void {
    this.#hadAnswered = this.hasAnswered;
    this.hasAnswered = false;
  }

  get isWindowFull(): boolean {
    return this.#window.isFull;
  }

  becomeProbe(): void {
    this.#enter("probe");
    this.nextIndex = LogIndex(this.matchIndex + 1);
  }

  becomeReplicate(): void {
    this.#enter("replicate");
    this.nextIndex = LogIndex(this.matchIndex + 1);
  }

  becomeSnapshot(index: LogIndex): void {
    this.#enter("snapshot");
    this.snapshotIndex = index;
  }

  /** Records that the member lost its log. Its earlier acknowledgements no longer count. */
  becomeQuarantined(): void {
    this.isQuarantined = true;
    this.hasAnswered = false;
    this.#hadAnswered = false;
    this.matchIndex = LogIndex(0);
    if (this.state !== "snapshot") {
      this.becomeProbe();
    }
  }

  /** Records that entries up to `lastIndex` were sent while in the state `replicate`. */
  sent(lastIndex: LogIndex, bytes: number): void {
    this.nextIndex = LogIndex(lastIndex + 1);
    this.wantsOldEntries = false;
    this.#window.add(lastIndex, bytes);
  }

  /**
   * Records that the member has the log up to `index`. Returns false if the leader already knew
   * that. This happens when an answer arrives late.
   */
  accepted(index: LogIndex): boolean {
    this.#window.freeTo(index);
    if (index <= this.matchIndex) {
      return false;
    }
    this.matchIndex = index;
    if (this.nextIndex <= index) {
      this.nextIndex = LogIndex(index + 1);
      this.wantsOldEntries = false;
    }
    return true;
  }

  /**
   * Handles a refused AppendEntries. The member does not have the leader's entry at
   * `rejectedIndex`, and the logs can agree up to `agreement` at most. Returns false if the answer
   * is outdated.
   */
  rejected(rejectedIndex: LogIndex, agreement: LogIndex): boolean {
    if (this.state === "snapshot" || rejectedIndex <= this.matchIndex) {
      return false;
    }
    if (this.state === "replicate") {
      this.becomeProbe();
      return true;
    }
    if (rejectedIndex !== this.nextIndex - 1) {
      return false;
    }
    this.nextIndex = LogIndex(
      Math.max(Math.min(rejectedIndex, agreement + 1), this.matchIndex + 1),
    );
    this.isPaused = false;
    return true;
  }

  #enter(state: "probe" | "replicate" | "snapshot"): void {
    this.state = state;
    this.isPaused = false;
    this.mustProbe = false;
    this.wantsOldEntries = false;
    this.sentCommit = LogIndex(0);
    this.snapshotIndex = LogIndex(0);
    this.deliveredAt = null;
    this.#window.clear();
  }
}

/**
 * The AppendEntries in flight to one member, oldest first. A ring buffer holds the last index and
 * the size of each message, so that steady traffic allocates no memory.
 */
class Window {
  readonly #messagesMax: number;
  readonly #bytesMax: number;
  readonly #lastIndexes: number[] = [];
  readonly #sizes: number[] = [];
  #start = 0;
  #count = 0;
  #bytes = 0;

  constructor(options: WindowOptions) {
    this.#messagesMax = options.inflightMessagesMax;
    this.#bytesMax = options.inflightBytesMax;
  }

  get isFull(): boolean {
    return this.#count >= this.#messagesMax || this.#bytes >= this.#bytesMax;
  }

  add(lastIndex: number, bytes: number): void {
    const slot = (this.#start + this.#count) % this.#messagesMax;
    this.#lastIndexes[slot] = lastIndex;
    this.#sizes[slot] = bytes;
    this.#count += 1;
    this.#bytes += bytes;
  }

  freeTo(index: number): void {
    while (this.#count > 0 && (this.#lastIndexes[this.#start] ?? 0) <= index) {
      this.#bytes -= this.#sizes[this.#start] ?? 0;
      this.#start = (this.#start + 1) % this.#messagesMax;
      this.#count -= 1;
    }
  }

  clear(): void {
    this.#start = 0;
    this.#count = 0;
    this.#bytes = 0;
  }
}
