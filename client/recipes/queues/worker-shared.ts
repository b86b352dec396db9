/** The parts that the method `work` and the command `flotilla work` share. */
import { lockKey } from "../../base/binary-keys.ts";
import { hasCode, OutcomeUnknownError } from "../../base/errors.ts";
import { sleep } from "../../base/time.ts";
import { peekEntry } from "../../calls/shared/read.ts";
import type { Caller } from "../../connection/caller.ts";
import type { ErrorReporter } from "../../connection/transient-errors.ts";
import { Job, type FailResult } from "./job.ts";
import { listJobs } from "./queue-admin.ts";

/** A queue is not empty while a failed job returns within this time. */
const retryMsMax = 60_000;
const pollMsMin = 50;
const pollMsMax = 1000;

/** The parts of a worker that these functions use. */
export interface WorkerContext {
  readonly caller: Caller;
  readonly errorReporter: ErrorReporter;
}

/**
 * Deletes a job whose work is done, and retries while its claim lasts. Resolves to false if the
 * claim is lost first. Rejects for a permanent error, and for any error after `stop`.
 */
export function finishJob(worker: WorkerContext, job: Job, stop: AbortSignal): Promise<boolean> {
  return repeatFinish(worker, job, stop).catch((error: unknown) =>
    Promise.reject(Job.errorAbout(job, error)),
  );
}

async function repeatFinish(
  { caller, errorReporter }: WorkerContext,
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
      await errorReporter.waitOut(caller, error, failures, stop);
    }
  }
}

/** Returns whether a value could not be read because of that value, so that its job has failed. */
export function isFaultOfValue(error: unknown): boolean {
  return hasCode(error, "value_incomplete", "damaged", "value_not_loaded");
}

/** Says what has become of a failed job, to follow its name. */
export function failResultText(
  { state, delayMs }: FailResult,
  timeText: (ms: number) => string,
): string {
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
  { caller, errorReporter }: WorkerContext,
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
  let polls = 0;
  while (!stop.aborted) {
    polls = isIdle() ? polls + 1 : 0;
    try {
      // A list is no snapshot: a job may add another at a key that the list has passed, and end.
      if (polls > 0 && (await isEmpty()) && (await isEmpty())) {
        return;
      }
    } catch (error) {
      if (!stop.aborted) {
        await errorReporter.waitOut(caller, error, polls, stop);
      }
    }
    await sleep(Math.min(pollMsMax, pollMsMin * 2 ** polls), stop);
  }
}
