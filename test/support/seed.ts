import { isFullRun } from "./limits.ts";
import { Prng } from "./prng.ts";

/**
 * Seed of random tests: the environment variable `SEED`, or a new one in the full run. Otherwise it
 * is always the same, so that a failure points to the change that was tested.
 */
export const seed = Number(
  process.env["SEED"] ?? (isFullRun ? Math.floor(Math.random() * 2 ** 30) : 1),
);

const prng = new Prng(seed);

/** Returns the next number in [0, 1) of this seed, for choices in tests of real processes. */
export function random(): number {
  return prng.next();
}

/**
 * Returns the parameters for fast-check. A failed test prints the seed, and `SEED=n` repeats the
 * same cases.
 */
export function fuzzParameters(numRuns: number): {
  readonly seed: number;
  readonly numRuns: number;
} {
  return { seed, numRuns };
}
