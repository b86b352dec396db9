import { counted } from "../../../cluster/plural.ts";
import { ErrorReporter } from "../../connection/transient-errors.ts";
import type { Job } from "../../recipes/queues/job.ts";
import { claimJob, hasRetries, type TakeOptions } from "../../recipes/queues/take.ts";
import { untilEmpty } from "../../recipes/queues/worker-shared.ts";
import { concurrencyMax } from "../../recipes/queues/worker.ts";
import { UsageError, type Input } from "../base/input.ts";
import { note, noteConnection } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { Interrupts } from "../watchdog/interrupts.ts";
import { RunnerPool } from "../watchdog/runner-pool.ts";
import { hasTerminal } from "../watchdog/runner.ts";
import { SignalProbe } from "../watchdog/signal-probe.ts";
import { queueOf } from "./queues.ts";
import { attempt, isGraceful, type CommandContext } from "./run-job.ts";

/**
 * Runs a command for each job of a queue, until it is interrupted. After the first SIGINT or
 * SIGTERM, the current jobs run to their end. Any other signal ends the jobs, too.
 */
export async function work(input: Input, connection: Connection): Promise<void> {
  const policy = {
    attempts: input.isTyped("attempts") ? input.count("attempts", 1, 1) : undefined,
    backoff: input.duration("backoff"),
    failed: input.text("failed"),
  };
  if (policy.attempts !== undefined && policy.failed === undefined) {
    throw new UsageError("--attempts needs --failed, the prefix for jobs that have used them up");
  }
  queueOf(input, 0);
  await new CommandWorker(input, connection, policy).run();
}

/** Takes and runs jobs in up to `--concurrency` loops. */
class CommandWorker {
  readonly #input: Input;
  readonly #options: TakeOptions;
  readonly #context: CommandContext;
  readonly #concurrency: number;
  readonly #interrupts = new Interrupts();
  /** Aborted with the first error of a loop, which ends the others after their jobs. */
  readonly #failed = new AbortController();
  /** Aborted when there is nothing left to do. */
  readonly #done = new AbortController();
  readonly #loops: Promise<void>[] = [];
  readonly #counts = { done: 0, failed: 0, open: 0 };
  /** Jobs that `--count` still allows, besides those that the loops run or wait for. */
  #remaining: number;
  #busy = 0;

  constructor(input: Input, { client, caller }: Connection, policy: TakeOptions) {
    this.#input = input;
    this.#remaining = input.count("count", Number.MAX_SAFE_INTEGER);
    this.#concurrency = input.count("concurrency", 1, 1);
    if (this.#concurrency > concurrencyMax) {
      throw new UsageError(`--concurrency must be at most ${concurrencyMax}`);
    }
    const timeoutMs = input.duration("jobTimeout");
    if (timeoutMs === 0) {
      throw new UsageError("--job-timeout must be more than 0");
    }
    this.#options = { ...policy, ttl: input.duration("ttl") ?? 10_000 };
    const listeners: CommandContext["listeners"] = new Set();
    this.#interrupts.onSignal = (...all) => listeners.forEach((each) => each(...all));
    this.#context = {
      client,
      caller,
      timeoutMs,
      listeners,
      interrupts: this.#interrupts,
      runners: new RunnerPool(input),
      signalProbe: new SignalProbe(!hasTerminal()),
      errorReporter: new ErrorReporter("the worker"),
      hasRetries: hasRetries(policy),
    };
  }

  run(): Promise<void> {
    return this.#work().finally(() => this.#context.signalProbe.close());
  }

  async #work(): Promise<void> {
    // If no watchdog can start, take no job.
    await this.#context.runners.lend(async () => {});
    this.#addLoop();
    const watching = this.#input.has("untilEmpty") ? this.#endWhenEmpty() : null;
    // The list grows while its loops run.
    for (const loop of this.#loops) {
      await loop;
    }
    this.#done.abort();
    await watching;
    this.#context.runners.close();
    const { done, failed } = this.#counts;
    note(`${counted(done, "job")} done${failed > 0 ? `, ${failed} failed` : ""}`);
    this.#failed.signal.throwIfAborted();
    const { last } = this.#interrupts;
    // With --until-empty, the exit code 0 says that no job is left.
    if (last !== null && (!isGraceful(last) || watching !== null)) {
      this.#interrupts.endBySignal();
    }
  }

  /** Returns a new signal that is aborted when the worker takes no more jobs. */
  #stopSignal(): AbortSignal {
    return AbortSignal.any([this.#interrupts.signal, this.#failed.signal, this.#done.signal]);
  }

  async #endWhenEmpty(): Promise<void> {
    const isIdle = (): boolean => this.#busy === 0;
    await untilEmpty(this.#context, this.#input.argument(0), isIdle, this.#stopSignal()).then(
      () => this.#done.abort(),
      (error: unknown) => this.#failed.abort(error),
    );
  }

  #addLoop(): void {
    // Waiting loops lose their connection together, so one reports it.
    const onConnection = this.#loops.length === 0 ? { onConnection: noteConnection } : {};
    const loop = this.#loop({ ...this.#options, ...onConnection }, this.#stopSignal());
    this.#loops.push(loop.catch((error: unknown) => this.#failed.abort(error)));
  }

  async #loop(given: TakeOptions, stop: AbortSignal): Promise<void> {
    const { caller, errorReporter } = this.#context;
    const options = { ...given, errorReporter, signal: stop };
    const ignore = (error: unknown): null => {
      if (!stop.aborted) {
        throw error;
      }
      return null;
    };
    while (this.#remaining > 0 && !stop.aborted) {
      this.#remaining -= 1;
      await using job = await claimJob(caller, this.#input.argument(0), options).catch(ignore);
      if (job !== null && !stop.aborted) {
        await this.#handle(job);
      }
    }
  }

  async #handle(job: Job): Promise<void> {
    if (++this.#busy === this.#loops.length && this.#busy < this.#concurrency) {
      this.#addLoop();
    }
    const outcome = await attempt(this.#context, job).catch((error: unknown) => {
      // Stop the other loops first, or one would take the job when it is given back.
      this.#failed.abort(error);
      return "open" as const;
    });
    this.#busy -= 1;
    this.#counts[outcome] += 1;
    this.#remaining += Number(outcome === "open");
  }
}
