import { AssertionError } from "node:assert";
import { setTimeout as delay } from "node:timers/promises";
import { limits } from "./limits.ts";

/**
 * Waits for the state that `what` names: calls `ask` until its result is not null, and rejects
 * after `timeoutMs`. Use this function only if no event tells when the state is reached.
 *
 * A failed assertion in `ask` rejects at once, so that no check is repeated until it passes. Other
 * errors, such as a refused connection, mean that the state is not there yet.
 */
export async function eventually<T>(
  what: string,
  timeoutMs: number,
  ask: () => Promise<T | null>,
): Promise<T> {
  const deadlineMs = performance.now() + timeoutMs;
  let lastError = "";
  while (performance.now() < deadlineMs) {
    try {
      const answer = await ask();
      if (answer !== null) {
        return answer;
      }
    } catch (error) {
      if (error instanceof AssertionError) {
        throw error;
      }
      lastError = `: ${String(error)}`;
    }
    await delay(50);
  }
  throw new Error(`${what} did not happen within ${timeoutMs} ms${lastError}`);
}

/** Waits until a condition holds, for as long as a cluster may take to settle. */
export function until(what: string, holds: () => boolean | Promise<boolean>): Promise<true> {
  return eventually(what, limits.settleMs, async () => (await holds()) || null);
}
