/** Runs the command of `flotilla work` for one job, and decides what becomes of the job. */
import type { FlotillaClient } from "../../api/flotilla.ts";
import { FlotillaError, hasCode } from "../../base/errors.ts";
import { after, sleep } from "../../base/time.ts";
import { retryPauseMs } from "../../connection/transient-errors.ts";
import { Job, refusedPauseMs, type FailOptions } from "../../recipes/queues/job.ts";
import {
  failResultText,
  finishJob,
  isFaultOfValue,
  type WorkerContext,
} from "../../recipes/queues/worker-shared.ts";
import { describeFailure, Exit, exitCodes, TransientExit } from "../base/failure.ts";
import { keyText, note, timeText } from "../base/output.ts";
import type { Interrupts } from "../watchdog/interrupts.ts";
import type { RunnerPool } from "../watchdog/runner-pool.ts";
import type { ProgramEnd, Runner } from "../watchdog/runner.ts";
import type { SignalProbe } from "../watchdog/signal-probe.ts";
import { retryPath, takeRetryFile } from "./retry-file.ts";

/** The state of a job after its command. An `open` job is still in the queue. */
type JobOutcome = "done" | "failed" | "open";

/** The parts of a worker that an attempt uses. */
export interface CommandContext extends WorkerContext {
  readonly client: FlotillaClient;
  readonly runners: RunnerPool;
  readonly interrupts: Interrupts;
  readonly signalProbe: SignalProbe;
  /** Each running command has a listener for signals. */
  readonly listeners: Set<NonNullable<Interrupts["onSignal"]>>;
  readonly hasRetries: boolean;
  readonly timeoutMs: number | undefined;
}

/** How the command of a job has ended. */
interface CommandEnd extends ProgramEnd {
  /** The reason for which `flotilla` has ended the command. */
  readonly endedBy: "signal" | "timeout" | null;
  /** Whether the signal that has stopped the worker may have made the command end early. */
  readonly mayHaveQuit?: boolean;
  /** The next attempt that the command has asked for in its retry file. */
  readonly next: FailOptions | null;
}

/** Runs the command for a job. Rejects if the worker must end. */
export async function attempt(worker: CommandContext, job: Job): Promise<JobOutcome> {
  let ending: CommandEnd;
  try {
    ending = await worker.runners.lend((runner) => run(worker, job, runner));
  } catch (error) {
    return afterRunError(worker, job, error);
  }
  const { code, wasCut, endedBy, signal, errors, next } = ending;
  // A command that was told to end may report success without having done its work.
  if (wasCut || endedBy === "signal") {
    const cause = wasCut ? "the claim was lost" : "the command was stopped";
    note(`${cause}, so ${nameOf(job)} does not count as done`);
    return "open";
  }
  if (endedBy === "timeout") {
    const cause = `the command has not ended within ${timeText(worker.timeoutMs ?? 0)}`;
    const outcome = await fail(job, cause, errors, next ?? {});
    if (!worker.hasRetries) {
      throw new Exit(exitCodes.error, `${cause}; with --backoff, the worker would go on`);
    }
    return outcome;
  }
  const cause = `the command ended with ${signal ?? code}`;
  if (next !== null) {
    const outcome = await fail(job, cause, errors, next);
    if (!worker.hasRetries && Object.keys(next).length === 0) {
      await sleep(refusedPauseMs, worker.interrupts.signal);
    }
    return outcome;
  }
  if (code === 0 && ending.mayHaveQuit === true) {
    note(`the signal has also reached the command, so ${nameOf(job)} does not count as done`);
    return "open";
  }
  if (code === 0) {
    return finish(worker, job);
  }
  const text = `${cause}, so ${nameOf(job)} returns to the queue`;
  if (worker.interrupts.hasArrived()) {
    note(text);
    return "open";
  }
  if (!worker.hasRetries) {
    throw new Exit(exitCodes.error, text);
  }
  return fail(job, cause, errors);
}

async function run(worker: CommandContext, job: Job, runner: Runner): Promise<CommandEnd> {
  const { client, listeners, timeoutMs } = worker;
  const large = job.entry.large && (await client.download(job.entry));
  if (worker.interrupts.hasArrived()) {
    large?.cancel();
    return { code: exitCodes.error, wasCut: false, endedBy: "signal", next: null };
  }
  let endedBy: CommandEnd["endedBy"] = null;
  const end = (cause: CommandEnd["endedBy"], signal: NodeJS.Signals): void => {
    endedBy ??= cause;
    runner.stop(signal);
  };
  let wouldNotice = false;
  const listener = (signal: NodeJS.Signals, isFirst: boolean): void => {
    if (isFirst && isGraceful(signal)) {
      wouldNotice = !runner.ignores(signal);
      note(`waiting for the command of ${nameOf(job)}; another signal ends it`);
    } else {
      end("signal", signal);
    }
  };
  listeners.add(listener);
  const timer = timeoutMs === undefined ? null : after(timeoutMs, () => end("timeout", "SIGTERM"));
  const path = retryPath();
  let next: CommandEnd["next"] = null;
  const outcome = await runner
    .run(job, {
      env: { ...variablesOf(job), FLOTILLA_RETRY_FILE: path },
      stdin: large ?? job.entry.value,
      keepsErrors: worker.hasRetries,
      onExit: () => timer?.cancel(),
    })
    .finally(() => {
      timer?.cancel();
      listeners.delete(listener);
      large?.cancel();
      next = takeRetryFile(path);
    });
  const mayHaveQuit = wouldNotice && (await worker.signalProbe.wasSignalled());
  return { ...outcome, endedBy, mayHaveQuit, next };
}

/** Handles a failure to read the value or to run the command. Rejects if it is permanent. */
async function afterRunError(
  worker: CommandContext,
  job: Job,
  error: unknown,
): Promise<JobOutcome> {
  if (hasCode(error, "value_gone")) {
    note(`${nameOf(job)} was replaced or deleted before its value could be read`);
  } else if (worker.hasRetries && isFaultOfValue(error)) {
    return fail(job, "the value could not be read", describeFailure(error).text);
  } else if (error instanceof FlotillaError) {
    await job.release();
    await worker.errorReporter.waitOut(worker.caller, error, Infinity, worker.interrupts.signal);
  } else if (error instanceof TransientExit) {
    note(`${error.message}; ${nameOf(job)} returns to the queue`);
    await job.release();
    await sleep(retryPauseMs(Infinity), worker.interrupts.signal);
  } else {
    throw error;
  }
  return "open";
}

/** Reports a failure to the cluster, and tells the user what has become of the job. */
async function fail(
  job: Job,
  cause: string,
  errors = "",
  next: FailOptions = {},
): Promise<JobOutcome> {
  const start = `${cause} in attempt ${job.attempt}`;
  try {
    const result = await job.fail(errors === "" ? cause : `${cause}: ${errors}`, next);
    note(`${start}, so ${nameOf(job)} ${failResultText(result, timeText)}`);
    return result.state === "failed" ? "failed" : "open";
  } catch (error) {
    note(`${start} of ${nameOf(job)}, which was not recorded: ${describeFailure(error).text}`);
    return "open";
  }
}

async function finish(worker: CommandContext, job: Job): Promise<JobOutcome> {
  try {
    if (await finishJob(worker, job, worker.interrupts.signal)) {
      return "done";
    }
  } catch (error) {
    const isUnknown = error instanceof FlotillaError && error.applied === "unknown";
    const outcome = isUnknown ? "may still be in the queue" : "is still in the queue";
    const { code, text } = describeFailure(error);
    throw new Exit(code, `the command has succeeded, but ${nameOf(job)} ${outcome}: ${text}`);
  }
  note(
    Job.stateOf(job).mayBeFinished
      ? `no node has confirmed the end of ${nameOf(job)}, so it may run again`
      : `the claim was lost, so ${nameOf(job)} does not count as done`,
  );
  return "open";
}

/** Returns whether a first signal of this kind lets the running commands finish. */
export function isGraceful(signal: NodeJS.Signals): boolean {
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
