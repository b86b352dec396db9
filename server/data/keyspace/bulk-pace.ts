import type { Timers } from "../../base/runtime/timers.ts";

/** The dependencies of `BulkPace`. */
export interface BulkPaceOptions {
  /** Returns monotonic milliseconds. */
  readonly clock: () => number;
  readonly timers: Timers;
  /** Returns the total time for which the event loop was idle. Without it, nothing waits. */
  readonly idleMs?: (() => number) | undefined;
}

/** A piece with at most this many writes never waits. */
const smallWrites = 16;
/** Time after a small request in which further ones are expected. */
const expectedMs = 250;
/** The next piece begins after this time at the latest, or after this many small requests. */
const gapMsMax = 30;
const passedMax = 16;
/** Part of the remaining time of a request for which its piece may wait. */
const waitShare = 0.1;
/** Time after which a piece of the node's own work no longer holds up the next one. */
const ownMsMax = 1000;

interface Piece {
  readonly latestMs: number;
  readonly begin: () => void;
}

/** Begins a piece of the node's own work, which must call `onEnd` at its end. */
type OwnPiece = (onEnd: () => void) => void;

/**
 * Lets batches, deletions by prefix and mass expiry leave room for small requests. While those
 * arrive, the pieces of bulk work begin one by one, and only when the event loop has rested for as
 * long as it has worked. Otherwise a small request would wait for all pieces at each of its steps.
 *
 * A piece is a whole write, whose cost is spread over many short steps on all replicas. So this
 * class goes by the load of the event loop. Single steps that block it belong to long-work.ts.
 */
export class BulkPace {
  readonly #options: BulkPaceOptions;
  /** A timer runs while these two are not both empty. */
  #waiting: Piece[] = [];
  readonly #own: OwnPiece[] = [];
  /** Time until which the latest own piece counts as under way. */
  #ownUntilMs = -Infinity;
  #smallAtMs = -Infinity;
  #gapStartMs = 0;
  /** Number of small requests since `#gapStartMs`. */
  #passed = 0;
  /** The time by which the recent work of the event loop exceeds its rest. */
  #debtMs = 0;
  /** The same balance since the start of the process, when it was last read. */
  #balanceMs = 0;

  constructor(options: BulkPaceOptions) {
    this.#options = options;
  }

  /** Must be called for each small request. */
  small(): void {
    this.#smallAtMs = this.#options.clock();
    this.#passed += 1;
  }

  /** Resolves when a piece may begin, whose request has `leftMs`. Null if it may begin now. */
  begin(writes: number, leftMs: number): Promise<void> | null {
    const { clock, idleMs } = this.#options;
    const nowMs = clock();
    if (idleMs === undefined || writes <= smallWrites || this.#isAlone(nowMs)) {
      return null;
    }
    this.#startLooking(idleMs);
    const latestMs = nowMs + waitShare * leftMs;
    return new Promise((begin) => void this.#waiting.push({ latestMs, begin }));
  }

  /**
   * Begins a piece of the node's own work after the end of the previous one, and after a rest. It
   * waits even without small requests, because the other replicas do the same work, and may get
   * some.
   */
  inBackground(begin: OwnPiece): void {
    const { idleMs, timers } = this.#options;
    if (idleMs === undefined) {
      timers.after(1, () => begin(() => {}));
    } else {
      this.#startLooking(idleMs);
      this.#own.push(begin);
    }
  }

  get #isEmpty(): boolean {
    return this.#waiting.length + this.#own.length === 0;
  }

  #startLooking(idleMs: () => number): void {
    const { clock, timers } = this.#options;
    if (this.#isEmpty) {
      this.#startGap(clock());
      timers.after(1, () => this.#look(idleMs));
    }
  }

  #look(idleMs: () => number): void {
    const { clock, timers } = this.#options;
    const nowMs = clock();
    const balanceMs = nowMs - 2 * idleMs();
    this.#debtMs = Math.max(0, Math.min(gapMsMax, this.#debtMs + balanceMs - this.#balanceMs));
    this.#balanceMs = balanceMs;
    const isRested =
      this.#debtMs === 0 || this.#passed >= passedMax || nowMs >= this.#gapStartMs + gapMsMax;
    const isOwnDue = isRested && nowMs >= this.#ownUntilMs;
    const own = isOwnDue ? this.#own.shift() : undefined;
    if (isRested) {
      this.#waiting.shift()?.begin();
      this.#startGap(nowMs);
    }
    const isDue = ({ latestMs }: Piece): boolean => nowMs >= latestMs || this.#isAlone(nowMs);
    this.#waiting.filter(isDue).forEach(({ begin }) => begin());
    this.#waiting = this.#waiting.filter((piece) => !isDue(piece));
    if (!this.#isEmpty) {
      timers.after(1, () => this.#look(idleMs));
    }
    // This comes last, because the piece may add another one.
    if (own !== undefined) {
      this.#beginOwn(own, nowMs);
    }
  }

  #beginOwn(begin: OwnPiece, nowMs: number): void {
    const untilMs = nowMs + ownMsMax;
    this.#ownUntilMs = untilMs;
    begin(() => {
      if (this.#ownUntilMs === untilMs) {
        this.#ownUntilMs = -Infinity;
        this.#startGap(this.#options.clock());
      }
    });
  }

  #startGap(nowMs: number): void {
    this.#gapStartMs = nowMs;
    this.#passed = 0;
  }

  #isAlone(nowMs: number): boolean {
    return nowMs - this.#smallAtMs > expectedMs;
  }
}
