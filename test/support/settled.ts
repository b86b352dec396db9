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
