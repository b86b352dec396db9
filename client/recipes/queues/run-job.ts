/** Runs the function of `work` for one job, and decides what becomes of the job. */
import {
  hasCode,
  NotDoneError,
  OutcomeUnknownError,
  type FailureDetails,
} from "../../base/errors.ts";
import { after, sleep, type Timer } from "../../base/time.ts";
import { callSafely } from "../../connection/connection-state.ts";
import { warn } from "../../connection/transient-errors.ts";
import { errorSummary } from "./error-text.ts";
import { Job } from "./job.ts";
import { failResultText, finishJob, type WorkerContext } from "./worker-shared.ts";

/** The parts of a worker that an attempt uses. */
export interface AttemptContext extends WorkerContext {
  readonly run: (job: Job) => unknown;
  readonly hasRetries: boolean;
  readonly timeoutMs: number | undefined;
  readonly onError: ((error: unknown, job?: Job) => unknown) | undefined;
  /** Aborted when the running jobs are asked to end. */
  readonly stop: AbortSignal;
}

/** How the function has ended. */
type FunctionOutcome =
  | { readonly kind: "returned"; readonly value: unknown }
  | { readonly kind: "threw" | "hung"; readonly error: unknown };

/** Keeps a job that always throws `lock_lost` from running in a tight loop. */
const repeatMs = 1000;

/**
 * Runs a job. It is deleted only if its function has certainly done its work. Every other end is
 * reported, or is the error with which this call rejects and the worker ends.
 */
export async function attempt(worker: AttemptContext, job: Job): Promise<void> {
  const outcome = await outcomeOf(worker, job);
  const { signal, failure } = Job.stateOf(job);
  if (failure !== null) {
    await fail(worker, job, failure.error);
  }
  if (outcome.kind === "returned") {
    return failure === null ? afterReturn(worker, job, outcome.value) : undefined;
  }
  const { error } = outcome;
  const isAborted = outcome.kind === "threw" && signal.aborted;
  if (failure === null && isAborted) {
    reportAborted(worker, job, error);
  } else if (failure === null && (worker.hasRetries || outcome.kind === "hung")) {
    await fail(worker, job, error);
  }
  if (isAborted || worker.hasRetries) {
    return;
  }
  if (!hasCode(error, "lock_lost")) {
    throw error;
  }
  report(worker, job, error, `${job.name} may run again: ${errorSummary(error)}`);
  await job.release();
  await sleep(repeatMs, worker.stop);
}

/** Nothing can end a function that hangs. It gets its signal, and the worker goes on without it. */
async function outcomeOf({ run, timeoutMs }: AttemptContext, job: Job): Promise<FunctionOutcome> {
  let timer: Timer | undefined;
  const call = async (): Promise<FunctionOutcome> => {
    const value: unknown = await run(job);
    await Job.stateOf(job).finishing;
    return { kind: "returned", value };
  };
  return new Promise<FunctionOutcome>((resolve) => {
    if (timeoutMs !== undefined) {
      timer = after(timeoutMs, () => {
        const message = `the job has not ended within ${secondsText(timeoutMs)}`;
        const error = Job.errorAbout(job, new NotDoneError({ code: "job_timeout", message }));
        const { isSettled, failure } = Job.stateOf(job);
        if (!isSettled && failure === null) {
          // This comes first, because the function may answer its signal with a release.
          job.fail(error).catch(() => {});
        }
        resolve({ kind: "hung", error });
        job.stopWith(AbortSignal.abort(error));
      });
    }
    call().then(resolve, (error: unknown) => resolve({ kind: "threw", error }));
  }).finally(() => timer?.cancel());
}

async function afterReturn(worker: AttemptContext, job: Job, value: unknown): Promise<void> {
  const { signal, wasSignalRead, isSettled } = Job.stateOf(job);
  if (isSettled) {
    return;
  }
  if (/Generator]$/.test(Object.prototype.toString.call(value))) {
    throw new TypeError("the function of work has returned a generator, so it has not run");
  }
  // A function that knows of its signal may have returned because of it.
  if (signal.aborted && wasSignalRead) {
    return reportAborted(worker, job, signal.reason);
  }
  try {
    if (!(await finishJob(worker, job, worker.stop))) {
      reportLoss(worker, job, signal.reason);
    }
  } catch (error) {
    if (!hasCode(error, "closed")) {
      throw error;
    }
    report(worker, job, error, `the client was closed, so ${job.name} may run again`);
  }
}

/** Records a failure unless the function has ended its job by itself, and reports the result. */
export async function fail(worker: AttemptContext, job: Job, error: unknown): Promise<void> {
  const { isSettled, failure } = Job.stateOf(job);
  const result = failure?.result ?? (isSettled ? null : job.fail(error));
  const fate = await result?.then(
    (known) => `, so it ${failResultText(known, secondsText)}`,
    // A claim that expires counts as an attempt, too.
    (cause: unknown) => `, which may not be recorded (${errorSummary(cause)})`,
  );
  const start = `attempt ${job.attempt} of ${job.name} has failed`;
  report(worker, job, error, `${start}${fate ?? " after its end"}: ${errorSummary(error)}`);
}

/** Reports a job whose function has ended after its signal. That costs no attempt. */
function reportAborted(worker: AttemptContext, job: Job, cause: unknown): void {
  if (Job.stateOf(job).isSettled) {
    return;
  }
  // The function's last call may have finished the job, so nothing here is known to be not done.
  if (cause instanceof OutcomeUnknownError) {
    return report(worker, job, cause, `${job.name} may run again: ${errorSummary(cause)}`);
  }
  if (job.remainingMs === 0) {
    return reportLoss(worker, job, cause);
  }
  const message = `${job.name} was stopped, and returns to the queue`;
  reportUnfinished(worker, job, { code: "aborted", message, cause });
}

function reportLoss(worker: AttemptContext, job: Job, cause: unknown): void {
  const message = `the claim of ${job.name} was lost, so the job may run again; if it blocks this program for ${secondsText(job.ttlMs)}, raise the ttl`;
  reportUnfinished(worker, job, { code: "lock_lost", message, cause });
}

/** A job counts as not done only if no request may have finished it. */
function reportUnfinished(worker: AttemptContext, job: Job, details: FailureDetails): void {
  if (Job.stateOf(job).mayBeFinished) {
    const message = `no node has confirmed the end of ${job.name}, so the job may run again`;
    report(worker, job, new OutcomeUnknownError({ ...details, message }, null), message);
  } else {
    report(worker, job, new NotDoneError(details), details.message);
  }
}

function report({ onError }: AttemptContext, job: Job, error: unknown, text: string): void {
  if (onError === undefined) {
    warn(text);
  } else {
    callSafely(() => onError(error, job));
  }
}

function secondsText(ms: number): string {
  return `${Math.round(ms) / 1000} s`;
}
