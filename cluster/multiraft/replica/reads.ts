import type { ReadState } from "../../raft/ready.ts";
import type { LogIndex } from "../../types.ts";

/**
 * Outcome of a read request.
 * - `ready`: the local state can be read now.
 * - `behind`: the local state lacks entries that the read must see. The leader can serve the read.
 * - `refused`: the replica no longer serves clients.
 */
export type ReadOutcome = "ready" | "behind" | "refused";
/** Called once with the outcome of a read request. Must not throw. */
export type ReadDone = (outcome: ReadOutcome) => void;

/** Reads that the leader has confirmed. They wait until the state has reached `index`. */
interface ConfirmedReads {
  readonly index: LogIndex;
  readonly done: readonly ReadDone[];
  readonly sinceMs: number;
}

/**
 * Linearizable reads of one shard. Before a read, the leader must confirm which index the read has
 * to see. Reads that arrive while a request to the leader is in flight wait for the next request.
 * So one request confirms many reads under load, and an idle shard sends its request at once.
 */
export class Reads {
  readonly #queuedMax: number;
  #collecting: ReadDone[] = [];
  /** Context (number) of the request in flight, or 0. */
  #context = 0;
  #asked: ReadDone[] = [];
  #askedAtMs = 0;
  #lastContext: number;
  /**
   * Whether to wait before the next request, because the leader could not confirm the reads of the
   * last request. Asking again before something changes would be a busy loop.
   */
  #isHeld = false;
  #confirmed: ConfirmedReads[] = [];
  /**
   * Index that the state has not reached in time, or null. Until the state reaches it, confirmed
   * reads do not wait but are answered with `behind`.
   */
  #missedIndex: LogIndex | null = null;

  /**
   * Creates an empty queue.
   *
   * @param contextsAfter number before the first context. It must differ after each start of the
   *   process. Otherwise, a late answer to a read of the previous process could match a new read,
   *   although the index in the answer is too old for it.
   */
  constructor(queuedMax: number, contextsAfter = 0) {
    this.#queuedMax = queuedMax;
    this.#lastContext = contextsAfter;
  }

  get pendingCount(): number {
    return this.#collecting.length + this.#asked.length + this.#confirmed.length;
  }

  /** Queues a read. Returns false, and never calls `done`, if too many reads are waiting. */
  enqueue(done: ReadDone): boolean {
    if (this.#collecting.length >= this.#queuedMax) {
      return false;
    }
    this.#collecting.push(done);
    return true;
  }

  /**
   * Returns the context of a new request for all waiting reads. The caller sends the request.
   * Returns null if no read is waiting or no request can be sent now.
   */
  nextQuestion(nowMs: number): number | null {
    if (this.#context !== 0 || this.#isHeld || this.#collecting.length === 0) {
      return null;
    }
    this.#lastContext += 1;
    this.#context = this.#lastContext;
    this.#asked = this.#collecting;
    this.#collecting = [];
    this.#askedAtMs = nowMs;
    return this.#context;
  }

  /** Handles the leader's answers. Reads that it could not confirm go into the next request. */
  answered(states: readonly ReadState[], nowMs: number): void {
    for (const state of states) {
      if (state.context !== this.#context) {
        continue;
      }
      const asked = this.#asked;
      this.#context = 0;
      this.#asked = [];
      if (state.index === null) {
        this.#collecting = asked.concat(this.#collecting);
        this.#isHeld = true;
      } else {
        this.#confirmed.push({ index: state.index, done: asked, sinceMs: nowMs });
      }
    }
  }

  /**
   * Abandons a request without an answer after `patienceMs`, because a message may have been lost.
   * The next request includes its reads. A late answer is ignored.
   */
  retryLost(nowMs: number, patienceMs: number): void {
    if (this.#context !== 0 && nowMs - this.#askedAtMs >= patienceMs) {
      this.#collecting = this.#asked.concat(this.#collecting);
      this.#asked = [];
      this.#context = 0;
    }
  }

  /**
   * Allows a new request after the leader could not confirm the reads of the last request. Called
   * when time has passed or the leader has changed.
   */
  release(): void {
    this.#isHeld = false;
  }

  /** Called when the state has reached `index`. Answers the reads that have waited for it. */
  applied(index: LogIndex): void {
    if (this.#missedIndex !== null && this.#missedIndex <= index) {
      this.#missedIndex = null;
    }
    if (this.#confirmed.length === 0) {
      return;
    }
    this.#answer("ready", (read) => read.index <= index);
    if (this.#missedIndex !== null) {
      this.#answer("behind", () => true);
    }
  }

  /**
   * Answers reads with `behind` if they have waited longer than `patienceMs` for the state. The
   * replica may need a snapshot, which can take minutes.
   */
  giveUpMissed(nowMs: number, patienceMs: number): void {
    const late = this.#confirmed.filter((read) => nowMs - read.sinceMs >= patienceMs);
    const missed = late.at(-1);
    if (missed !== undefined) {
      this.#missedIndex = missed.index;
      this.#answer("behind", (read) => late.includes(read));
    }
  }

  #answer(outcome: ReadOutcome, isMeant: (read: ConfirmedReads) => boolean): void {
    const meant = this.#confirmed.filter(isMeant);
    if (meant.length === 0) {
      return;
    }
    this.#confirmed = this.#confirmed.filter((read) => !meant.includes(read));
    for (const read of meant) {
      for (const done of read.done) {
        done(outcome);
      }
    }
  }

  stop(): void {
    const all = [this.#collecting, this.#asked, ...this.#confirmed.map((read) => read.done)].flat();
    this.#collecting = [];
    this.#asked = [];
    this.#confirmed = [];
    this.#context = 0;
    for (const done of all) {
      done("refused");
    }
  }
}
