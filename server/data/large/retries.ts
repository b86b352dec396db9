import { type ErrorCode, isOfHalt, isOfOutage, ServiceError } from "../../base/api/errors.ts";
import type { HeldPart, RequestContext } from "../../base/api/service.ts";
import type { WorkObserver } from "../../base/api/work-observer.ts";
import type { Semaphore } from "../../base/runtime/semaphore.ts";
import { pause, type Timer, type Timers } from "../../base/runtime/timers.ts";
import type { Call } from "../keyspace/call.ts";
import type { Gatekeeper } from "../keyspace/gatekeeper.ts";
import type { UploadCleanup } from "./upload-cleanup.ts";
import type { LargeLimits } from "./large-limits.ts";

/** The dependencies of uploads and downloads. */
export interface TransferOptions {
  readonly gatekeeper: Pick<Gatekeeper, "execute" | "executeStep" | "queryStep">;
  readonly cleanup: UploadCleanup;
  readonly limits: LargeLimits;
  /** Has `nodeChunksInFlight` slots. */
  readonly chunkSlots: Semaphore;
  /** Maximum size of a value. */
  readonly bytesMax: number;
  /** Returns a number that changes before a recovery restarts a data shard. */
  readonly era: () => number;
  readonly work: Pick<WorkObserver, "onLarge"> | null;
  readonly clock: () => number;
  /** The time at which this transfer has begun. */
  readonly startedMs: number;
  readonly timers: Timers;
}

/** Errors that a later attempt may not have, for example because a new leader is elected. */
const transientCodes: ReadonlySet<ErrorCode> = new Set([
  "no_leader",
  "outcome_unknown",
  "key_moving",
  "overloaded",
  "client_limit",
  "shutting_down",
]);

/** Number of the call's timeouts for which a step is repeated. */
const timeoutsMax = 2;
const pauseMsMax = 500;

/**
 * Runs one step of a transfer, and repeats it after errors that may pass. A client can repeat a
 * small request, but a transfer would lose all its work. So it waits for missing voters only as
 * long as it has worked. `part` counts the memory of each attempt.
 */
export async function withRetries<T>(
  { clock, timers, startedMs }: Pick<TransferOptions, "clock" | "timers" | "startedMs">,
  call: Call,
  part: HeldPart,
  step: (context: RequestContext) => Promise<T>,
): Promise<T> {
  const beganMs = clock();
  const patienceMs = timeoutsMax * call.timeoutMs;
  const outageMs = Math.min(patienceMs, beganMs - startedMs);
  for (let pauseMs = 10; ; pauseMs = Math.min(pauseMsMax, 2 * pauseMs)) {
    try {
      return await step({ ...call.step(), hold: part.hold });
    } catch (error) {
      const mayPass =
        error instanceof ServiceError && transientCodes.has(error.code) && !isOfHalt(error);
      const endMs = beganMs + (isOfOutage(error) ? outageMs : patienceMs);
      if (!mayPass || clock() + pauseMs >= endMs || !call.isOpen || call.closing.aborted) {
        throw error;
      }
    }
    part.release();
    await pause(timers, pauseMs);
  }
}

/**
 * Sends a chunk when a slot is free. A chunk without an answer gives its slot up after `slotMs`, so
 * that a shard without a leader does not stop the uploads that need only other shards.
 */
export async function inSlot<T>(
  { chunkSlots, limits, timers }: Pick<TransferOptions, "chunkSlots" | "limits" | "timers">,
  send: () => Promise<T>,
): Promise<T> {
  const { answer } = await chunkSlots.run(async () => {
    const sending = send();
    await new Promise<void>((free) => {
      const timer = timers.after(limits.slotMs, free);
      const answered = (): void => {
        timer.cancel();
        free();
      };
      sending.then(answered, answered);
    });
    return { answer: sending };
  });
  return answer;
}

/** Runs `task` repeatedly, each time `intervalMs` after it has ended, until it is cancelled. */
export function repeat(timers: Timers, intervalMs: number, task: () => Promise<unknown>): Timer {
  let isCancelled = false;
  const run = (): void => {
    void task().then(() => {
      timer = isCancelled ? timer : timers.after(intervalMs, run);
    });
  };
  let timer = timers.after(intervalMs, run);
  return {
    cancel: () => {
      isCancelled = true;
      timer.cancel();
    },
  };
}

/** Number of times that a transfer renews its upload within one lifetime of that upload. */
export const renewalsPerLifetime = 6;

/** Returns the error of a transfer whose client has disconnected. */
export function clientGone(): ServiceError {
  return new ServiceError("request_timeout", "the client has closed the connection");
}
