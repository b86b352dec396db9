import { NotDoneError } from "../../base/errors.ts";
import type { PutResult } from "../../base/operations.ts";
import { milliseconds, now, unlessAborted } from "../../base/time.ts";
import type { Entry, Key, Value } from "../../base/values.ts";
import type { CasResult, PutOptions } from "../../calls/shared/options.ts";
import type { Caller } from "../../connection/caller.ts";
import { AnswerTimes } from "./answer-times.ts";
import { nameOf } from "./open-transaction.ts";
import { pauseLimitMs } from "./transaction-call.ts";
import { CallLatch, latchQueuesOf } from "./latches.ts";

/** The steps of one attempt of `Flotilla.update`. */
export interface UpdateSteps {
  readonly read: () => Promise<Entry | null>;
  readonly change: (entry: Entry | null) => Value | Promise<Value>;
  readonly swap: (entry: Entry | null, value: Value) => Promise<CasResult>;
}

/** Repeats the steps until there is no conflict, with the latches and pauses of transactions. */
export async function untilSwapped(
  caller: Caller,
  key: Key,
  options: PutOptions,
  { read, change, swap }: UpdateSteps,
): Promise<Omit<PutResult, "created">> {
  const timeoutMs = milliseconds(options.timeout ?? Infinity);
  const deadlineMs = now() + timeoutMs;
  const { signals, end } = caller.limitAtClose(options);
  const latch = new CallLatch(latchQueuesOf(caller), timeoutMs, signals);
  const answers = new AnswerTimes();
  const names = [nameOf(key)];
  try {
    for (let conflicts = 0, hasTimeLeft = true; hasTimeLeft;) {
      signals.forEach((signal) => signal.throwIfAborted());
      const startedMs = now();
      const entry = await answers.ofRead(read());
      if (!latch.mayWrite(names)) {
        // A call may have no time limit. Its reads make it fail if the cluster is gone.
        hasTimeLeft = await latch.wait(names, 0, caller.timeoutMs);
        continue;
      }
      const value = await latch.during(() =>
        unlessAborted(Promise.resolve(change(entry)), signals),
      );
      const result = await latch.commit(answers.ofWrite(swap(entry, value)));
      if (result.swapped) {
        const { swapped: _, ...stored } = result;
        return stored;
      }
      conflicts++;
      const attemptMs = now() - startedMs;
      const leftMs = deadlineMs - now();
      const limitMs = pauseLimitMs({
        conflicts,
        attemptMs,
        leftMs,
        overloadMs: answers.overloadMs,
      });
      hasTimeLeft = await latch.wait(names, Math.random() * limitMs, caller.timeoutMs);
    }
  } finally {
    latch.end();
    end();
  }
  signals.forEach((signal) => signal.throwIfAborted());
  const message = "others have changed the key until the time was over; nothing was done";
  throw new NotDoneError({ code: "conflict", message });
}
