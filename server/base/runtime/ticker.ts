import type { Timer, Timers } from "./timers.ts";

interface TickerOptions {
  readonly intervalMs: number;
  /** Returns the time in milliseconds on a monotonic clock. */
  readonly clock: () => number;
  readonly timers: Timers;
  readonly onTick: (elapsedTicks: number) => void;
}

/**
 * Calls `onTick` once per interval with the number of intervals that have passed. The number is
 * usually 1. It is larger after the process was paused or its event loop was blocked.
 */
export class Ticker {
  readonly #options: TickerOptions;
  #timer: Timer | null = null;
  #lastMs = 0;

  constructor(options: TickerOptions) {
    this.#options = options;
  }

  start(): void {
    if (this.#timer !== null) {
      return;
    }
    this.#lastMs = this.#options.clock();
    this.#plan();
  }

  /** Stops the ticks. Does nothing if they have already stopped. */
  stop(): void {
    this.#timer?.cancel();
    this.#timer = null;
  }

  /**
   * Number of whole intervals that have passed since the last tick was due. After the event loop
   * was blocked, it handles input before timers. This number then shows that ticks are missing.
   */
  get overdueTicks(): number {
    const { intervalMs, clock } = this.#options;
    return Math.floor((clock() - this.#lastMs) / intervalMs);
  }

  /** Schedules the next tick from when the last one was due, so that delays do not add up. */
  #plan(): void {
    const { intervalMs, clock, timers } = this.#options;
    const delayMs = Math.max(0, this.#lastMs + intervalMs - clock());
    this.#timer = timers.after(delayMs, () => this.#check());
  }

  #check(): void {
    const { intervalMs, clock, onTick } = this.#options;
    const elapsed = clock() - this.#lastMs;
    // Timers fire slightly early or late. Rounding still gives one tick per interval.
    const ticks = Math.floor(elapsed / intervalMs + 0.5);
    this.#lastMs += ticks * intervalMs;
    this.#plan();
    if (ticks > 0) {
      onTick(ticks);
    }
  }
}
