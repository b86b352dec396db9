import { setImmediate as nextIteration } from "node:timers/promises";

/** Enough iterations of the event loop for a chain of calls between nodes in memory. */
const iterations = 50;

/**
 * Returns whether a promise settles without the help of a long timer. Use it for waits that also
 * end by their own time limit: `await` would hide a lost wake-up.
 */
export async function settlesAtOnce(promise: Promise<unknown>): Promise<boolean> {
  const iterate = async (): Promise<boolean> => {
    for (let count = 0; count < iterations; count++) {
      await nextIteration();
    }
    return false;
  };
  return Promise.race([promise.then(() => true), iterate()]);
}

/**
 * Options for a test whose request has `wait=60s` and must be woken. The test fails before the wait
 * can end by itself.
 */
export const wakes = { timeout: 40_000 };
