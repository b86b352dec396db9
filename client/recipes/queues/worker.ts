import { hasCode } from "../../base/errors.ts";
import { milliseconds, onAbort, type Duration } from "../../base/time.ts";
import type { Caller } from "../../connection/caller.ts";
import { ErrorReporter } from "../../connection/transient-errors.ts";
import { Job } from "./job.ts";
import { attempt, fail, type AttemptContext } from "./run-job.ts";
import { claimJob, hasRetries, loadValue, type TakeOptions } from "./take.ts";
import { isFaultOfValue, untilEmpty } from "./worker-shared.ts";

/** Options of `work`. */
export interface WorkOptions extends Omit<TakeOptions, "idempotencyKey"> {
  /** Most jobs that run at the same time. The default is 1. */
  readonly concurrency?: number | undefined;
  /**
   * Time after which a running job has failed. Its signal is aborted, and the worker no longer
   * waits for its function. By default, there is no limit.
   */
  readonly jobTimeout?: Duration | undefined;
  /** Ends the worker when no job is waiting or running, and no retry is due within a minute. */
  readonly untilEmpty?: boolean | undefined;
  /**
   * Called with each error after which the worker goes on, and with its job if it has one. By
   * default, each is a line of `console.warn`.
   */
  readonly onError?: ((error: unknown, job?: Job) => unknown) | undefined;
}

/** Each job that may run needs a waiting request, if the takes cannot be combined. */
export const concurrencyMax = 1000;

/** Takes and runs jobs until `signal` is aborted, or until a permanent error. */
export async function work(
  caller: Caller,
  prefix: string,
  options: WorkOptions,
  run: (job: Job) => Promise<void>,
): Promise<void> {
  const { concurrency, signal = caller.closing } = options;
  if (signal.aborted) {
    return;
  }
  if (concurrency !== undefined && concurrency > concurrencyMax) {
    throw new RangeError(`the concurrency must be at most ${concurrencyMax}`);
  }
  const worker = new FunctionWorker(caller, prefix, options, run);
  const forget = onAbort(signal, () => worker.stop(signal.reason));
  await worker.run().finally(forget);
}

/** Runs `concurrency` loops, each of which takes one job at a time. */
class FunctionWorker {
  readonly #prefix: string;
  readonly #options: WorkOptions;
  readonly #context: AttemptContext;
  /** Each of these ends a task that waits for the queue. A shared signal would be slow. */
  readonly #waits: AbortController[] = [];
  /** Asks the running jobs to end. */
  readonly #jobs = new AbortController();
  /** Each of these wakes a loop whose `wait` is over. */
  readonly #idleLoops: (() => void)[] = [];
  readonly #errors: unknown[] = [];
  #running = 0;

  constructor(caller: Caller, prefix: string, options: WorkOptions, run: AttemptContext["run"]) {
    const { jobTimeout, onError } = options;
    const timeoutMs = jobTimeout === undefined ? undefined : milliseconds(jobTimeout);
    if (timeoutMs === 0) {
      throw new RangeError("the jobTimeout must be more than 0");
    }
    this.#prefix = prefix;
    this.#options = options;
    this.#context = {
      caller,
      run,
      timeoutMs,
      onError,
      hasRetries: hasRetries(options),
      errorReporter: new ErrorReporter(`the worker of ${prefix}`, onError),
      stop: this.#jobs.signal,
    };
  }

  /** Resolves when all loops have ended. Rejects with the first error that has ended one. */
  async run(): Promise<void> {
    const length = this.#options.concurrency ?? 1;
    const tasks = Array.from({ length }, () => this.#start((stop) => this.#loop(stop)));
    if (this.#options.untilEmpty === true) {
      const isIdle = (): boolean => this.#running === 0;
      tasks.push(this.#start((stop) => untilEmpty(this.#context, this.#prefix, isIdle, stop)));
    }
    await Promise.all(tasks);
    if (this.#errors.length > 0) {
      throw this.#errors[0];
    }
  }

  /** Takes no more jobs, and aborts the signals of those that run. */
  stop(reason: unknown): void {
    this.#stopTaking(reason);
    this.#jobs.abort(reason);
  }

  #stopTaking(reason?: unknown): void {
    this.#waits.splice(0).forEach((wait) => wait.abort(reason));
    this.#idleLoops.splice(0).forEach((wake) => wake());
  }

  #endWith(error: unknown): void {
    this.#errors.push(error);
    this.stop(error);
  }

  /** When one task ends, the others take no more jobs. */
  async #start(task: (stop: AbortSignal) => Promise<void>): Promise<void> {
    const wait = new AbortController();
    this.#waits.push(wait);
    await task(wait.signal).catch((error: unknown) => this.#endWith(error));
    this.#stopTaking();
  }

  async #loop(stop: AbortSignal): Promise<void> {
    const { caller, errorReporter } = this.#context;
    const options = { ...this.#options, idempotencyKey: undefined, signal: stop, errorReporter };
    while (!stop.aborted) {
      await using job = await claimJob(caller, this.#prefix, options).catch((error: unknown) =>
        this.#withoutJob(error, stop),
      );
      if (job === null) {
        continue;
      }
      this.#idleLoops.pop()?.();
      this.#running += 1;
      job.stopWith(this.#jobs.signal);
      // Stop the other loops before the job is given back, or one of them would take it.
      await this.#handle(job, stop).catch((error: unknown) => this.#endWith(error));
      this.#running -= 1;
    }
  }

  /** A loop whose `wait` is over sleeps while others work. The last one ends the worker. */
  async #withoutJob(error: unknown, stop: AbortSignal): Promise<null> {
    if (!stop.aborted) {
      const isLast = this.#idleLoops.length + 1 === (this.#options.concurrency ?? 1);
      if (isLast || !hasCode(error, "queue_empty")) {
        throw error;
      }
      await new Promise<void>((wake) => this.#idleLoops.push(wake));
    }
    return null;
  }

  async #handle(job: Job, stop: AbortSignal): Promise<void> {
    const context = this.#context;
    const { signal } = Job.stateOf(job);
    try {
      await loadValue(context.caller, job, { largeBytesMax: this.#options.largeBytesMax, signal });
    } catch (error) {
      if (context.hasRetries && isFaultOfValue(error)) {
        await fail(context, job, error);
      } else if (!context.stop.aborted && !hasCode(error, "value_gone")) {
        await job.release();
        await context.errorReporter.waitOut(context.caller, error, Infinity, stop);
      }
      return;
    }
    if (!context.stop.aborted) {
      await attempt(context, job);
    }
  }
}
