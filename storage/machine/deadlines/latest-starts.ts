import type { Revision } from "../../../cluster/types.ts";
import { remainingAt, type StoredTime } from "./expiry-clock.ts";
import type { KeyDeadline } from "./old-rows.ts";

/** All deadlines up to `revision` have begun by `clockMs` of the expiry clock. */
export interface Start {
  readonly revision: Revision;
  readonly clockMs: number;
}

/**
 * Dates the old rows that have no checkpoint, because 0.8.0 skips checkpoints after a large load.
 * Such a deadline has begun before each one with a higher revision. That does not hold in a shard
 * that has taken keys from another one.
 */
export class LatestStarts {
  /** Both the revisions and the times fall. */
  readonly #starts: Start[] = [];

  constructor(starts: readonly Start[]) {
    for (const start of starts.toSorted((a, b) => b.revision - a.revision)) {
      if (start.clockMs < (this.#starts.at(-1)?.clockMs ?? Infinity)) {
        this.#starts.push(start);
      }
    }
  }

  /**
   * Returns the earlier of a row's own time and that from its latest start. The row was on disk
   * `ageMs` before the expiry clock read `nowMs`.
   */
  timeOf(row: KeyDeadline, nowMs: number, ageMs: number): StoredTime {
    const { revision, ttlMs, remainingMs, clockMs, atMs } = row;
    if (clockMs !== null || atMs !== undefined) {
      return row;
    }
    const dated = { remainingMs: ttlMs, clockMs: this.#clockMsOf(revision) };
    const own = { remainingMs: Math.max(0, remainingMs - ageMs), clockMs };
    return remainingAt(dated, nowMs) < own.remainingMs ? dated : own;
  }

  #clockMsOf(revision: Revision): number | null {
    let low = 0;
    for (let high = this.#starts.length; low < high;) {
      const middle = (low + high) >>> 1;
      if ((this.#starts[middle]?.revision ?? 0) >= revision) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    return this.#starts[low - 1]?.clockMs ?? null;
  }
}

/**
 * Returns the start that a row proves, if it follows the clock. A restored key has used up time
 * elsewhere, so only the `waitMs` before each checkpoint are certain.
 */
export function startOf(row: KeyDeadline, waitMs: number): readonly Start[] {
  const { revision, ttlMs, remainingMs, clockMs, atMs } = row;
  const isProof = clockMs !== null && atMs === undefined;
  return isProof ? [{ revision, clockMs: clockMs - Math.min(waitMs, ttlMs - remainingMs) }] : [];
}
