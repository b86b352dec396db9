import type { LogIndex, NodeId } from "../types.ts";

/**
 * A read that waits on the leader. `from` is the replica that forwarded the read, or null if the
 * leader's own host asked.
 */
export interface PendingRead {
  readonly from: NodeId | null;
  readonly context: number;
}

/** A read that waits until a quorum has answered `round`. Its result is then `index`. */
export interface AskedRead extends PendingRead {
  readonly index: LogIndex;
  readonly round: number;
}

interface RoundStart {
  readonly round: number;
  readonly clock: number;
}

/**
 * The heartbeat rounds of a leader, and the reads that wait for them (thesis 6.4). If a quorum
 * answers a round, there was no newer leader when the round started. So the commit index at the
 * start of the round is valid for every read that was registered before the round. A replica
 * creates a new instance whenever it becomes leader.
 */
export class ReadRounds {
  readonly #pendingMax: number;
  #latest = 0;
  #confirmed = 0;
  #waiting: PendingRead[] = [];
  #asked: AskedRead[] = [];
  #starts: RoundStart[] = [];
  #leaseStart: number | null = null;

  constructor(pendingMax: number) {
    this.#pendingMax = pendingMax;
  }

  /** Number of the latest round, or 0 before the first round. */
  get latest(): number {
    return this.#latest;
  }

  /** Number of the latest round that a quorum has answered, or 0. */
  get confirmed(): number {
    return this.#confirmed;
  }

  get isEmpty(): boolean {
    return this.#waiting.length === 0 && this.#asked.length === 0;
  }

  /**
   * Whether a new round should start: reads are waiting, and no read waits for an earlier round.
   */
  get wantsRound(): boolean {
    return this.#waiting.length > 0 && this.#asked.length === 0;
  }

  /**
   * Time on the leader's clock at which the latest confirmed round started. Null before the first
   * confirmed round, and after `dropLease`.
   */
  get leaseStart(): number | null {
    return this.#leaseStart;
  }

  /** Queues a read. Returns false if too many reads are waiting. */
  add(read: PendingRead): boolean {
    if (this.#waiting.length + this.#asked.length >= this.#pendingMax) {
      return false;
    }
    this.#waiting.push(read);
    return true;
  }

  /**
   * Starts a round. The waiting reads get the commit index `index` when the round is confirmed.
   * While no entry of this term is committed, `index` is null and the reads keep waiting.
   */
  start(clock: number, index: LogIndex | null): void {
    this.#latest += 1;
    this.#starts.push({ round: this.#latest, clock });
    if (index !== null) {
      for (const { from, context } of this.#waiting) {
        this.#asked.push({ from, context, index, round: this.#latest });
      }
      this.#waiting = [];
    }
  }

  /** Records that a quorum has answered `round`. Returns the reads that can now be answered. */
  confirm(round: number): readonly AskedRead[] {
    if (round <= this.#confirmed) {
      return [];
    }
    this.#confirmed = round;
    let next = this.#starts[0];
    while (next !== undefined && next.round <= round) {
      this.#leaseStart = next.clock;
      this.#starts.shift();
      next = this.#starts[0];
    }
    let count = 0;
    while ((this.#asked[count]?.round ?? Infinity) <= round) {
      count += 1;
    }
    return count === 0 ? [] : this.#asked.splice(0, count);
  }

  /** Ends the lease. Only a round that starts later renews it. */
  dropLease(): void {
    this.#leaseStart = null;
    this.#starts = [];
  }

  /** Removes and returns all waiting reads, because the leadership ends. */
  drain(): readonly PendingRead[] {
    const reads = [...this.#asked, ...this.#waiting];
    this.#asked = [];
    this.#waiting = [];
    return reads;
  }
}
