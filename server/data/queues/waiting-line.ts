import type { Timers } from "../../base/runtime/timers.ts";

/** Time until `wakeLater` wakes a request. It is longer than a leader reserves a key. */
const lookAgainMs = 2000;

/**
 * Requests that wait until something happens, in the order of their arrival. An event wakes only as
 * many requests as may succeed because of it.
 */
export class WaitingLine {
  readonly #timers: Timers;
  readonly #onEmpty: () => void;
  readonly #places = new Set<LinePlace>();
  #later: ReturnType<Timers["after"]> | null = null;

  /** Creates an empty line. Calls `onEmpty` when the last request has left. */
  constructor(timers: Timers, onEmpty: () => void) {
    this.#timers = timers;
    this.#onEmpty = onEmpty;
  }

  /** Adds a request at the end of the line. */
  join(): LinePlace {
    const place = new LinePlace(this.#timers, (wakes) => {
      this.#places.delete(place);
      this.wake(wakes);
      if (this.#places.size === 0) {
        this.#later?.cancel();
        this.#onEmpty();
      }
    });
    this.#places.add(place);
    return place;
  }

  /** Wakes a request soon, because it may succeed although no event will say so. */
  wakeLater(): void {
    this.#later ??= this.#timers.after(lookAgainMs, () => {
      this.#later = null;
      this.wake(1);
    });
  }

  /** Wakes the first `count` requests that were not woken yet. */
  wake(count: number): void {
    let left = count;
    for (const place of this.#places) {
      if (left <= 0) {
        return;
      }
      left -= place.wake() ? 1 : 0;
    }
  }
}

/** The place of one request in a line. */
export class LinePlace {
  readonly #timers: Timers;
  readonly #leave: (wakes: number) => void;
  #isWoken = false;
  #resume: (() => void) | null = null;

  /** `leave` is called when the request leaves, with the number of other requests to wake. */
  constructor(timers: Timers, leave: (wakes: number) => void) {
    this.#timers = timers;
    this.#leave = leave;
  }

  /** Returns false if the request was woken before and has not slept since. */
  wake(): boolean {
    const isNews = !this.#isWoken;
    this.#isWoken = true;
    this.#resume?.();
    return isNews;
  }

  /**
   * Resolves when the request is woken, after `waitMs`, or when the signal is aborted. Resolves at
   * once if the request was woken since it last slept.
   */
  async sleep(waitMs: number, signal: AbortSignal): Promise<void> {
    if (!this.#isWoken && !signal.aborted) {
      const { promise, resolve } = Promise.withResolvers<void>();
      const resume = (): void => resolve();
      const timer = this.#timers.after(Math.max(1, waitMs), resume);
      signal.addEventListener("abort", resume, { once: true });
      this.#resume = resume;
      await promise;
      this.#resume = null;
      signal.removeEventListener("abort", resume);
      timer.cancel();
    }
    this.#isWoken = false;
  }

  /**
   * Leaves the line. If the request was successful, wakes the next two requests, because they may
   * succeed, too. If the request was not successful, but was woken and has not slept since, wakes
   * the next request instead.
   */
  leave(wasSuccessful: boolean): void {
    this.#leave(wasSuccessful ? 2 : this.#isWoken ? 1 : 0);
  }
}
