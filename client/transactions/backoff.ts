/** The state of a transaction after a conflict. */
export interface Contention {
  /** Number of conflicts so far. */
  readonly conflicts: number;
  /** Duration of the last attempt. */
  readonly attemptMs: number;
  /** Time until the deadline. */
  readonly leftMs: number;
}

const pauseMsMax = 2000;
/** A pause takes at most this share of the time that is left. */
const leftShareMax = 1 / 4;

/**
 * Returns the longest pause before the next attempt. The pause itself is a random part of it.
 *
 * The unit is the duration of an attempt, because that is how long rivals get in each other's way,
 * on a fast cluster as on a busy one. The pause grows fast with each conflict, so that few
 * attempts overlap. But newcomers do not pause, and ever longer pauses would leave the keys to
 * them. So the pause has a limit, which shrinks towards the deadline.
 */
export function pauseLimitMs({ conflicts, attemptMs, leftMs }: Contention): number {
  return Math.min(Math.max(1, attemptMs) * 4 ** conflicts, pauseMsMax, leftMs * leftShareMax);
}
