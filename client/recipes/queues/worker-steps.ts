/** The steps that `work` of the client and of the command share. */
import type { Caller } from "../../connection/caller.ts";
import { lockKey } from "../../base/binary-keys.ts";
import { listJobs } from "./queue-admin.ts";
import { peekEntry } from "../../calls/shared/read.ts";
import { hasCode, OutcomeUnknownError } from "../../base/errors.ts";
import type { Setbacks } from "../../connection/transient-errors.ts";
import { sleep } from "../../base/time.ts";
import { Job, type FailResult } from "./job.ts";

/** A queue is not empty while a failed job returns within this time. */
const retryMsMax = 60_000;
const lookMsMin = 50;
const lookMsMax = 1000;

/** The parts of a worker that these steps use. */
export interface WorkerContext {
  readonly caller: Caller;
  readonly setbacks: Setbacks;
}

/**
 * Deletes a job whose work is done, and keeps trying while its claim lasts. Resolves to false if
 * the claim is lost first. Rejects for an error that no wait can heal, and for any after `stop`.
 */
export function finishJob(worker: WorkerContext, job: Job, stop: AbortSignal): Promise<boolean> {
  return repeatFinish(worker, job, stop).catch((error: unknown) =>
    Promise.reject(Job.errorAbout(job, error)),
  );
}

async function repeatFinish(
  { caller, setbacks }: WorkerContext,
  job: Job,
  stop: AbortSignal,
): Promise<boolean> {
  for (let failures = 0; ; failures++) {
    try {
      await Job.finishRepeatably(job);
      return true;
    } catch (error) {
      const mayBeDeleted = job.remainingMs > 0 || error instanceof OutcomeUnknownError;
      if (mayBeDeleted && hasCode(error, "lock_lost")) {
        // The job may have deleted itself, or an attempt whose answer was lost has done so.
        return (await peekEntry(caller, lockKey(job), {}).catch(() => false)) === null;
      }
      if (job.remainingMs === 0) {
        return false;
      }
      if (stop.aborted) {
        throw error;
      }
      await setbacks.waitOut(caller, error, failures, stop);
    }
  }
}

/** Returns whether a value could not be read because of that value, so that its job has failed. */
export function isFaultOfValue(error: unknown): boolean {
  return hasCode(error, "value_incomplete", "damaged", "value_not_loaded");
}

/** Says what has become of a failed job, to follow its name. */
export function fateText({ state, delayMs }: FailResult, timeText: (ms: number) => string): string {
  if (state === "failed") {
    return "is a dead letter";
  }
  if (state === "expiring") {
    return "expires before its next attempt";
  }
  return delayMs === undefined ? "returns to the queue" : `returns in ${timeText(delayMs)}`;
}

/** Resolves when the worker is idle and its queue is empty, or when `stop` is aborted. */
export async function untilEmpty(
  { caller, setbacks }: WorkerContext,
  prefix: string,
  isIdle: () => boolean,
  stop: AbortSignal,
): Promise<void> {
  const isEmpty = async (): Promise<boolean> => {
    for await (const job of listJobs(caller, prefix, { signal: stop })) {
      if (job.state !== "delayed" || (job.attempts > 0 && (job.delayMs ?? 0) <= retryMsMax)) {
        return false;
      }
    }
    return isIdle();
  };
  let looks = 0;
  while (!stop.aborted) {
    looks = isIdle() ? looks + 1 : 0;
    try {
      // A list does not show one moment. A job may add another behind the list's back, and end.
      if (looks > 0 && (await isEmpty()) && (await isEmpty())) {
        return;
      }
    } catch (error) {
      if (!stop.aborted) {
        await setbacks.waitOut(caller, error, looks, stop);
      }
    }
    await sleep(Math.min(lookMsMax, lookMsMin * 2 ** looks), stop);
  }
}
