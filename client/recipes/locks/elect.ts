import { hasCode } from "../../base/errors.ts";
import type { LockOptions } from "../../calls/shared/options.ts";
import type { Caller } from "../../connection/caller.ts";
import { callSafely } from "../../connection/connection-state.ts";
import { ErrorReporter, warn } from "../../connection/transient-errors.ts";
import { acquire, holder, type Lock } from "./lock.ts";

/** Options of `elect`. */
export interface ElectOptions extends LockOptions {
  /**
   * Called with each error after which this program remains a candidate, such as a lost leadership.
   * By default, each is a line of `console.warn`.
   */
  readonly onError?: ((error: unknown) => unknown) | undefined;
}

/**
 * Runs `lead` in one program at a time. Waits until this program is the leader. If it loses the
 * leadership while `lead` runs, `lead` is expected to end, and the program is a candidate again.
 * Resolves when `lead` has ended by itself, or when `options.signal` is aborted.
 */
export async function elect(
  caller: Caller,
  name: string,
  options: ElectOptions,
  lead: (leadership: Lock) => Promise<void>,
): Promise<void> {
  const { signal = caller.closing, onError } = options;
  const errorReporter = new ErrorReporter(`the candidate for ${name}`, onError);
  try {
    for (;;) {
      await using leadership = await acquire(caller, name, { ...options, errorReporter });
      leadership.stopWith(signal);
      const loss = await lossDuring(caller, name, leadership, lead);
      if (loss === null || signal.aborted) {
        return;
      }
      if (onError === undefined) {
        warn(`the leadership of ${name} was lost; waiting for the next election`);
      } else {
        callSafely(() => onError(loss));
      }
    }
  } catch (error) {
    if (!signal.aborted) {
      throw error;
    }
  }
}

/** Runs `lead`. Returns the reason if the leadership has ended before it, and otherwise null. */
async function lossDuring(
  caller: Caller,
  name: string,
  leadership: Lock,
  lead: (leadership: Lock) => Promise<void>,
): Promise<unknown> {
  const { signal, token } = leadership;
  try {
    await lead(leadership);
  } catch (error) {
    if (!signal.aborted) {
      // A fenced write can learn of the loss before the next renewal does.
      const current = hasCode(error, "lock_lost")
        ? await holder(caller, name, {}).catch(() => null)
        : leadership;
      if (current?.token === token) {
        throw error;
      }
      return error;
    }
  }
  return signal.aborted ? signal.reason : null;
}
