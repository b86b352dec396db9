import { counted } from "../../cluster/plural.ts";
import { acceptPrefix, lacksSeparator } from "../calls/warnings.ts";
import { FlotillaError, hasCode } from "../errors.ts";
import type { FlotillaClient } from "../flotilla.ts";
import type { Job } from "../queues/job.ts";
import { hasRetries, type TakeOptions } from "../queues/take.ts";
import { concurrencyMax } from "../queues/worker.ts";
import { describeFailure, Exit, exitCodes } from "./failure.ts";
import { Interrupts } from "./guard/interrupts.ts";
import { Runner } from "./guard/runner.ts";
import { UsageError, type Input } from "./input.ts";
import { keyText, note, noteConnection, timeText } from "./output.ts";
import type { Connection } from "./settings.ts";

/** The state of a job after its command. An `open` job is still in the queue. */
type Fate = "done" | "failed" | "open";

/**
 * Runs a command for each job of a queue, until it is interrupted. After the first SIGINT or
 * SIGTERM, the current jobs run to their end. Any other signal ends the jobs, too.
 */
export async function work(input: Input, { client, caller }: Connection): Promise<void> {
  const policy = {
    attempts: input.isTyped("attempts") ? input.count("attempts", 1, 1) : undefined,
    backoff: input.duration("backoff"),
    failed: input.text("failed"),
  };
  if (policy.attempts !== undefined && policy.failed === undefined) {
    throw new UsageError("--attempts needs --failed, the prefix for jobs that have used them up");
  }
  await checkPrefix(input, hasRetries(policy) || input.isTyped("concurrency"));
  acceptPrefix(caller, input.argument(0));
  await new Worker(input, client, policy).run();
}

/** `work mail` would also run and delete `mailbox/ada`. */
async function checkPrefix(input: Input, isStrict: boolean): Promise<void> {
  const prefix = input.argument(0);
  if (!lacksSeparator(prefix)) {
    return;
  }
  const text = `the queue ${prefix} includes keys such as ${prefix}box/1, which would be run and deleted; end the prefix with a separator, as in ${prefix}/`;
  if (isStrict) {
    throw new UsageError(text);
  }
  note(`flotilla: ${text}`);
  if (process.stdin.isTTY && process.stderr.isTTY && !input.has("yes")) {
    const { confirm } = await import("@clack/prompts");
    const message = `Run and delete all keys that begin with ${prefix}?`;
    if ((await confirm({ message, initialValue: false, output: process.stderr })) !== true) {
      throw new Exit(exitCodes.error, "no job was taken");
    }
  }
}

/** Takes and runs jobs in up to `--concurrency` loops. Each loop has its own guard process. */
class Worker {
  readonly #input: Input;
  readonly #client: FlotillaClient;
  readonly #options: TakeOptions;
  readonly #concurrency: number;
  readonly #interrupts = new Interrupts();
  /** Aborted with the first error of a loop, which ends the others after their jobs. */
  readonly #broken = new AbortController();
  readonly #loops: Promise<void>[] = [];
  /** Each running command has a listener for signals. */
  readonly #listeners = new Set<NonNullable<Interrupts["onSignal"]>>();
  readonly #counts = { done: 0, failed: 0, open: 0 };
  /** Jobs that `--count` still allows, besides those that the loops run or wait for. */
  #remaining: number;
  #busy = 0;

  constructor(input: Input, client: FlotillaClient, policy: TakeOptions) {
    this.#input = input;
    this.#client = client;
    this.#remaining = input.count("count", Number.MAX_SAFE_INTEGER);
    this.#concurrency = input.count("concurrency", 1, 1);
    if (this.#concurrency > concurrencyMax) {
      throw new UsageError(`--concurrency must be at most ${concurrencyMax}`);
    }
    this.#options = { ...policy, ttl: input.duration("ttl") ?? 10_000 };
    this.#interrupts.onSignal = (...all) => this.#listeners.forEach((each) => each(...all));
  }

  async run(): Promise<void> {
    this.#addLoop();
    // The list grows while its loops run.
    for (const loop of this.#loops) {
      await loop;
    }
    const { done, failed } = this.#counts;
    note(`${counted(done, "job")} done${failed > 0 ? `, ${failed} failed` : ""}`);
    this.#broken.signal.throwIfAborted();
    const { last } = this.#interrupts;
    if (last !== null && !isGentle(last)) {
      this.#interrupts.endBySignal();
    }
  }

  #addLoop(): void {
    // Waiting loops lose their connection together, so one reports it.
    const onConnection = this.#loops.length === 0 ? { onConnection: noteConnection } : {};
    const signal = AbortSignal.any([this.#interrupts.signal, this.#broken.signal]);
    const loop = this.#loop({ ...this.#options, ...onConnection, signal }, signal);
    this.#loops.push(loop.catch((error: unknown) => this.#broken.abort(error)));
  }

  async #loop(options: TakeOptions, stop: AbortSignal): Promise<void> {
    const runner = await Runner.start(this.#input);
    const ignore = (error: unknown): null =>
      this.#broken.signal.aborted ? null : this.#interrupts.ignore(error);
    try {
      while (this.#remaining > 0 && !stop.aborted) {
        this.#remaining -= 1;
        await using job = await this.#client.take(this.#input.argument(0), options).catch(ignore);
        if (job !== null && !stop.aborted) {
          if (++this.#busy === this.#loops.length && this.#busy < this.#concurrency) {
            this.#addLoop();
          }
          const fate = await this.#attempt(job, runner).catch((error: unknown) => {
            // Stop the other loops first, or one would take the job when it is given back.
            this.#broken.abort(error);
            return "open" as const;
          });
          this.#busy -= 1;
          this.#counts[fate] += 1;
          this.#remaining += Number(fate === "open");
        }
      }
    } finally {
      runner.close();
    }
  }

  async #attempt(job: Job, runner: Runner): Promise<Fate> {
    const large = job.entry.large && (await this.#client.download(job.entry).catch(nullIfGone));
    if (large === null) {
      note(`${nameOf(job)} was replaced or deleted before its value could be read`);
      return "open";
    }
    const state = { wasStopped: false };
    const listener = (signal: NodeJS.Signals, isFirst: boolean): void => {
      if (isFirst && isGentle(signal)) {
        note(`waiting for the command of ${nameOf(job)}; another signal ends it`);
      } else {
        state.wasStopped = true;
        runner.stop(signal);
      }
    };
    this.#listeners.add(listener);
    const retries = hasRetries(this.#options);
    const how = { env: variablesOf(job), stdin: large ?? job.entry.value, keepsErrors: retries };
    const { code, wasCut, signal, errors } = await runner.run(job, how).finally(() => {
      this.#listeners.delete(listener);
      return large?.cancel();
    });
    // A command that was told to end may report success without having done its work.
    if (wasCut || state.wasStopped) {
      const cause = wasCut ? "the claim was lost" : "the command was stopped";
      note(`${cause}, so ${nameOf(job)} does not count as done`);
      return "open";
    }
    if (code === 0) {
      return (await finish(job, this.#client)) ? "done" : "open";
    }
    const cause = `the command ended with ${signal ?? code}`;
    const text = `${cause}, so ${nameOf(job)} returns to the queue`;
    if (this.#interrupts.hasArrived()) {
      note(text);
      return "open";
    }
    if (!retries) {
      throw new Exit(exitCodes.error, text);
    }
    return fail(job, cause, errors);
  }
}

/** Reports a failure to the cluster, and tells the user what has become of the job. */
async function fail(job: Job, cause: string, errors = ""): Promise<Fate> {
  const start = `${cause} in attempt ${job.attempt}`;
  try {
    const { state, delayMs } = await job.fail(errors === "" ? cause : `${cause}: ${errors}`);
    const when = delayMs === undefined ? "to the queue" : `in ${timeText(delayMs)}`;
    note(
      `${start}, so ${nameOf(job)} ${state === "failed" ? "is a dead letter" : `returns ${when}`}`,
    );
    return state === "failed" ? "failed" : "open";
  } catch (error) {
    note(`${start} of ${nameOf(job)}, which was not recorded: ${describeFailure(error).text}`);
    return "open";
  }
}

function isGentle(signal: NodeJS.Signals): boolean {
  return signal === "SIGINT" || signal === "SIGTERM";
}

function nameOf(job: Job): string {
  return keyText(job.entry.keyBytes);
}

/** A variable can hold neither a zero byte nor bytes that are not UTF-8. */
function variablesOf(job: Job): Readonly<Record<string, string>> {
  const key64 = Buffer.from(job.entry.keyBytes).toString("base64url");
  const name = job.name.includes("\0") ? `base64url:${key64}` : nameOf(job);
  return { FLOTILLA_JOB: name, FLOTILLA_JOB64: key64, FLOTILLA_ATTEMPT: String(job.attempt) };
}

function nullIfGone(error: unknown): null {
  if (hasCode(error, "value_gone")) {
    return null;
  }
  throw error;
}

/** Deletes a job from the queue. Returns false if its claim was lost before that. */
async function finish(job: Job, client: FlotillaClient): Promise<boolean> {
  try {
    await job.finish();
    return true;
  } catch (error) {
    if (hasCode(error, "lock_lost")) {
      // The command may have deleted the job itself, together with storing its result.
      const isDone = job.remainingMs > 0 && (await client.get(job.entry.keyBytes)) === null;
      if (!isDone) {
        note(`the claim was lost, so ${nameOf(job)} does not count as done`);
      }
      return isDone;
    }
    const isUnknown = error instanceof FlotillaError && error.applied === "unknown";
    const fate = isUnknown ? "may still be in the queue" : "is still in the queue";
    const { code, text } = describeFailure(error);
    const message = `the command has succeeded, but ${nameOf(job)} ${fate}: ${text}`;
    if (job.remainingMs > 0) {
      throw new Exit(code, message);
    }
    // The cluster was away for longer than the claim lasts. A worker outlives that.
    note(message);
    return false;
  }
}
