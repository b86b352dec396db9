import { pause, type Timers } from "../runtime/timers.ts";

/** Longest time until a waiter checks again, because its limit may have changed. */
export const recheckMsMax = 250;
/** Shortest time between two checks. Each check visits all waiting streams. */
const recheckMsMin = 10;

/** Lets the streams of one user continue one after the other, in the order of their arrival. */
export class StreamQueue {
  readonly #waitMs: () => number;
  readonly #timers: Timers;
  /** For each waiting stream, its promise, and whether the stream is over. */
  readonly #waiters = new Map<PromiseWithResolvers<void>, () => boolean>();
  #isServing = false;

  /** `waitMs` returns the time until the limit allows the next stream to continue. */
  constructor(waitMs: () => number, timers: Timers) {
    this.#waitMs = waitMs;
    this.#timers = timers;
  }

  /**
   * Resolves when a stream may continue, or when it is over. Returns null if it need not wait.
   * The next stream sees the bytes that this one counts directly after its `await`.
   */
  wait(isOver: () => boolean): Promise<void> | null {
    if ((this.#waiters.size === 0 && this.#waitMs() === 0) || isOver()) {
      return null;
    }
    const waiter = Promise.withResolvers<void>();
    this.#waiters.set(waiter, isOver);
    if (!this.#isServing) {
      void this.#serve();
    }
    return waiter.promise;
  }

  async #serve(): Promise<void> {
    this.#isServing = true;
    while (this.#waiters.size > 0) {
      const waitMs = Math.max(recheckMsMin, Math.ceil(this.#waitMs()));
      await pause(this.#timers, Math.min(recheckMsMax, waitMs));
      let hasRoom = true;
      for (const [waiter, isOver] of this.#waiters) {
        hasRoom &&= this.#waitMs() === 0;
        if (hasRoom || isOver()) {
          this.#waiters.delete(waiter);
          waiter.resolve();
          await waiter.promise;
        }
      }
    }
    this.#isServing = false;
  }
}
