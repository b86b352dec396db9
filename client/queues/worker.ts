import type { Caller } from "../caller.ts";
import { lacksSeparator } from "../calls/warnings.ts";
import { hasCode } from "../errors.ts";
import { onAbort } from "../time.ts";
import type { Job } from "./job.ts";
import { hasRetries, take, type TakeOptions } from "./take.ts";

/** Options of `work`. */
export interface WorkOptions extends Omit<TakeOptions, "idempotencyKey"> {
  /** Most jobs that run at the same time. The default is 1. */
  readonly concurrency?: number | undefined;
}

/** Each job that may run needs a waiting request. */
export const concurrencyMax = 1000;

/** Runs `concurrency` workers. If one rejects, stops the others, and waits for their jobs. */
export async function work(
  caller: Caller,
  prefix: string,
  options: WorkOptions,
  run: (job: Job) => Promise<void>,
): Promise<void> {
  const { concurrency, signal = caller.closing } = options;
  if (concurrency === undefined || signal.aborted) {
    return workInTurn(caller, prefix, options, run);
  }
  if (concurrency > concurrencyMax) {
    throw new RangeError(`the concurrency must be at most ${concurrencyMax}`);
  }
  if (lacksSeparator(prefix)) {
    throw new TypeError(`end the prefix of the queue with a separator, as in "${prefix}/"`);
  }
  const stops = Array.from({ length: concurrency }, () => new AbortController());
  const forget = onAbort(signal, () => stops.forEach((stop) => stop.abort(signal.reason)));
  const errors: unknown[] = [];
  const workers = stops.map((own) =>
    workInTurn(caller, prefix, { ...options, signal: own.signal }, run).catch((error: unknown) => {
      errors.push(error);
      stops.forEach((stop) => stop.abort(error));
    }),
  );
  await Promise.all(workers).finally(forget);
  if (errors.length > 0) {
    throw errors[0];
  }
}

/**
 * Takes jobs one at a time, and calls `run` with each job. Resolves when `options.signal` is
 * aborted and the current job has ended. Rejects if `run` does and there are no retries, or if no
 * node confirms that a job is finished, unless the claim of the job is lost.
 */
async function workInTurn(
  caller: Caller,
  prefix: string,
  options: TakeOptions,
  run: (job: Job) => Promise<void>,
): Promise<void> {
  const { signal = caller.closing } = options;
  const each = { ...options, idempotencyKey: undefined };
  while (!signal.aborted) {
    await using job = await take(caller, prefix, each).catch((error: unknown) => {
      if (!signal.aborted) {
        throw error;
      }
      return null;
    });
    job?.stopWith(signal);
    if (job !== null && (await succeeds(job, run, hasRetries(options)))) {
      await job.finish().catch((error: unknown) => {
        // If this worker was too slow, another worker now has the job. Continue with the next job.
        const isClosed = signal.aborted && hasCode(error, "closed");
        if (job.remainingMs > 0 && !hasCode(error, "lock_lost") && !isClosed) {
          throw error;
        }
      });
    }
  }
}

/** If `run` rejects after its job was lost or the worker was told to stop, that is no failure. */
async function succeeds(
  job: Job,
  run: (job: Job) => Promise<void>,
  retries: boolean,
): Promise<boolean> {
  try {
    await run(job);
    return true;
  } catch (error) {
    if (retries && !job.signal.aborted) {
      // A claim that expires counts as an attempt, too.
      await job.fail(error).catch(() => {});
    } else if (!job.signal.aborted && !hasCode(error, "lock_lost")) {
      throw error;
    }
    return false;
  }
}
