import type { Log } from "./log.ts";

/** Time for which attempts must keep failing before a warning is logged. */
const warnAfterMs = 60_000;
/** Time between two warnings about the same work. */
const reminderMs = 600_000;

/** The failed attempts in a row of one piece of work. */
interface Streak {
  lastMs: number;
  warnAtMs: number;
}

/**
 * Logs the failures of work that a node repeats by itself. Single failures are normal while leaders
 * and members change, so they are logged at debug level. A warning follows when the attempts have
 * failed for a minute, without a success and without a pause of a minute.
 */
export class LastingFailures {
  readonly #log: Log;
  readonly #clock: () => number;
  readonly #streaks = new Map<string, Streak>();

  constructor({ log, clock }: { readonly log: Log; readonly clock: () => number }) {
    this.#log = log;
    this.#clock = clock;
  }

  /** Logs a failed attempt at `work`, which has taken `durationMs`. */
  failed(work: string, fields: object, message: string, durationMs = 0): void {
    const nowMs = this.#clock();
    const known = this.#streaks.get(work);
    const isSameStreak = known !== undefined && nowMs - durationMs - known.lastMs < warnAfterMs;
    const streak = isSameStreak ? known : { lastMs: nowMs, warnAtMs: nowMs + warnAfterMs };
    streak.lastMs = nowMs;
    this.#streaks.set(work, streak);
    if (nowMs < streak.warnAtMs) {
      this.#log.debug(fields, message);
    } else {
      streak.warnAtMs = nowMs + reminderMs;
      this.#log.warn(fields, message);
    }
  }

  succeeded(work: string): void {
    this.#streaks.delete(work);
  }
}
