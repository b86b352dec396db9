import { shareClass } from "./copies.ts";
import { randomName } from "./encoding.ts";
import type { Caller } from "./caller.ts";
import { checkOperations } from "./calls/checks.ts";
import { pause } from "./calls/ending.ts";
import { isText, lockKey } from "./calls/key-names.ts";
import type { LoadOptions } from "./calls/options.ts";
import { optionalText } from "./calls/queues.ts";
import { limitedPauseMs } from "./calls/rounds.ts";
import { runTransaction } from "./calls/transaction.ts";
import { checkSeparator, lacksSeparator } from "./calls/warnings.ts";
import {
  answerMsMax,
  leave,
  leaveAll,
  leaveMsMin,
  renew,
  ttlOf,
  waitForClaim,
  type Claim,
  type ClaimOptions,
} from "./claim.ts";
import { afterChange, hasCode, NotDoneError } from "./errors.ts";
import { load } from "./large/load.ts";
import { Lock } from "./lock.ts";
import type { Operation } from "./operations.ts";
import { Scope } from "./scope.ts";
import { onAbort, type Duration } from "./time.ts";
import { keyBytes, textOf, type Entry } from "./values.ts";
import {
  answerNames,
  documentOf,
  entryOf,
  jsonBody,
  headerNames,
  keyOf,
  parseDocument,
  queuePath,
  text,
  transactionJson,
  ttlText,
} from "./wire.ts";

/** Options of `take` and `work`. */
export interface TakeOptions extends ClaimOptions, LoadOptions {
  /** Number of attempts after which a job moves to `failed`. By default, there is no limit. */
  readonly attempts?: number | undefined;
  /** Time after the first failure until a job returns. It doubles with each further failure. */
  readonly backoff?: Duration | undefined;
  /** Prefix of the dead letters: the jobs whose last attempt has failed. */
  readonly failed?: string | undefined;
  /**
   * Name of this take. Another take with this name gets the same job, or rejects with the code
   * `lock_lost` if its claim has ended.
   */
  readonly idempotencyKey?: string | undefined;
}

/** Options of `work`. */
export interface WorkOptions extends Omit<TakeOptions, "idempotencyKey"> {
  /** Most jobs that run at the same time. The default is 1. */
  readonly concurrency?: number | undefined;
}

/** The state of a job after a failure. `failed` means that it is a dead letter. */
export interface FailResult {
  readonly state: "waiting" | "delayed" | "failed";
  /** Time until a delayed job returns. */
  readonly delayMs: number | undefined;
}

/** The claim of a job, with the job's earlier failures. */
type JobClaim = Claim & Pick<Job, "attempt" | "lastError">;

/** A node keeps only the first 1,000 bytes of an error. */
const errorCharactersMax = 1000;
/** Each job that may run needs a waiting request. */
export const concurrencyMax = 1000;

/** Returns whether the options ask to retry failed jobs. */
export function hasRetries({ attempts, backoff, failed }: TakeOptions): boolean {
  return (attempts ?? backoff ?? failed) !== undefined;
}

/**
 * A job that this program has taken from a queue. The claim is a lock with the name of the key: the
 * client renews it, and writes can use it as `fence`. A job that is released before `finish` goes
 * to another worker at once.
 */
export class Job extends Lock {
  static {
    shareClass(this, "Job");
  }

  /** The key and the value of the job. */
  readonly entry: Entry;
  /** Number of this attempt, beginning with 1. */
  readonly attempt: number;
  /** The error of the previous attempt, if one has failed. */
  readonly lastError: string | undefined;
  readonly #caller: Caller;
  /** Whether a transaction has finished the job. */
  #isCommitted = false;
  /** The call of `fail`. The job must not be finished after it, even if no node has got it. */
  #report: Promise<FailResult> | null = null;

  /** Do not call this constructor. `Flotilla.take` returns jobs. */
  constructor(caller: Caller, entry: Entry, claim: JobClaim, ttlMs: number, validUntilMs: number) {
    super(caller, claim, ttlMs, validUntilMs);
    this.#caller = caller;
    this.entry = entry;
    this.attempt = claim.attempt;
    this.lastError = claim.lastError;
  }

  /** Records that a transaction has deleted a job and ended its claim. */
  static markFinished(job: Job): void {
    if (#isCommitted in (job as object)) {
      job.#isCommitted = true;
      job.end();
    } else {
      // The job comes from another copy of the client.
      (job.constructor as typeof Job).markFinished(job);
    }
  }

  /**
   * Deletes the job, and applies `writes` in the same atomic step. Rejects with the code
   * `lock_lost` if another worker may have the job now. The keys of `writes` are those of the view
   * that has taken the job. They wait for the user's rate limit until `signal` is aborted.
   */
  async finish(writes: readonly Operation[] = []): Promise<void> {
    checkOperations("writes", writes);
    if (this.#report !== null) {
      await this.#report.catch(() => {});
      throw new NotDoneError({ code: "lock_lost", message: `the job ${this.name} has failed` });
    }
    const key = keyBytes(lockKey(this));
    if (writes.length > 0) {
      const whole = new Scope(this.viewPrefix).operations(writes);
      const json = transactionJson({ success: [{ op: "delete", key }, ...whole] });
      await pastLimit([this.signal], () =>
        runTransaction(this.#caller, json, { fence: this }, true),
      );
      Job.markFinished(this);
    } else if (!this.#isCommitted) {
      const path = queuePath(lockKey(this), { token: this.token });
      await this.#caller.call({ method: "DELETE", path, kind: "write", key, isUrgent: true });
      this.end();
    }
  }

  /**
   * Reports that this attempt has failed, and ends the claim. The job returns after its backoff, or
   * becomes a dead letter. Rejects with the code `lock_lost` if another worker may have it now.
   */
  fail(error: unknown): Promise<FailResult> {
    this.#report = this.#fail(error);
    return this.#report;
  }

  async #fail(error: unknown): Promise<FailResult> {
    const path = queuePath(lockKey(this), { token: this.token });
    const request = { method: "PATCH", path, kind: "write", key: keyBytes(lockKey(this)) } as const;
    const body = jsonBody({ error: errorText(error) });
    try {
      const answer = await this.#caller.call({ ...request, ...body, isUrgent: true });
      const { state, delay_ms: delayMs } = parseDocument(answer.body);
      return { state, delayMs } as FailResult;
    } finally {
      // If the report is lost, the claim must expire. A release would not count as an attempt.
      this.end();
    }
  }
}

/** Repeats a call that the user's rate limit has refused, so that the limit costs no job. */
async function pastLimit(signals: readonly AbortSignal[], call: () => Promise<unknown>) {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      const isOver = signals.some(({ aborted }) => aborted);
      if (isOver || !(error instanceof NotDoneError && hasCode(error, "rate_limited"))) {
        throw error;
      }
      // An administrator may raise the limit long before the time that the node has named.
      await pause(limitedPauseMs(0, Infinity), signals);
    }
  }
}

/** A program can throw anything, also an object that `String` refuses. */
function errorText(error: unknown): string {
  try {
    const whole = String(error) === "[object Object]" ? JSON.stringify(error) : String(error);
    return textOf(new TextEncoder().encode(whole.slice(0, errorCharactersMax)));
  } catch {
    return "an error without text";
  }
}

/**
 * Takes the first job that no other worker has taken. Rejects with the code `queue_empty` if no job
 * is available before `wait` is over.
 */
export function take(caller: Caller, prefix: string, options: TakeOptions): Promise<Job> {
  return caller.beforeClose(takeOrLeave(caller, prefix, options));
}

async function takeOrLeave(caller: Caller, prefix: string, options: TakeOptions): Promise<Job> {
  options.signal?.throwIfAborted();
  caller.closing.throwIfAborted();
  const { attempts, backoff, failed } = options;
  const policy = {
    attempts,
    backoff: backoff === undefined ? undefined : ttlText(backoff),
    failed,
  };
  if (!hasRetries(options)) {
    checkSeparator(caller, prefix, "queue");
  }
  // A repetition must be the same request, so it needs the same owner.
  const once = options.idempotencyKey;
  const owner = `client-${once ? once.slice(0, 200) : randomName()}`;
  const headers = once ? { [headerNames.idempotencyKey]: once } : {};
  const ttlMs = ttlOf(options);
  const { entry, claim, isReplayed, ...granted } = await waitForClaim(
    caller,
    options,
    async ({ waitMs, call }) => {
      const query = { ttl: `${ttlMs}ms`, wait: `${waitMs}ms`, owner, ...policy };
      const path = queuePath(prefix, query);
      const key = keyBytes(prefix);
      const answer = await caller.call(
        { method: "POST", path, headers, kind: "repeatable", key, waitMs, isUrgent: true },
        call,
      );
      const document = parseDocument(answer.body);
      const name = keyOf(document);
      const nameBytes = isText(name) ? undefined : name;
      return {
        isReplayed: answer.header(answerNames.replayed) !== null,
        entry: entryOf(documentOf(document["record"]), name),
        claim: {
          name: textOf(name),
          nameBytes,
          owner,
          token: text(document["token"]),
          attempt: Number(document["attempt"] ?? 1),
          lastError: optionalText(document["last_error"]),
        },
      };
    },
    // A node may have granted a job whose answer has not arrived. It would stay taken.
    async (_error, mayHold) => !mayHold || leaveAll(caller, prefix, owner),
  );
  // The claim may be much older than this call.
  const validUntilMs = isReplayed
    ? await renew(caller, claim, ttlMs, answerMsMax).catch((error: unknown) => {
        throw hasCode(error, "lock_lost") ? error : afterChange(error);
      })
    : granted.validUntilMs;
  // The job renews its claim while a large value is loaded.
  const job = new Job(caller, entry, claim, ttlMs, validUntilMs);
  try {
    const signals = [job.signal, options.signal ?? caller.closing];
    await pastLimit(signals, () => load(caller, entry, options));
    return job;
  } catch (error) {
    await job.release().catch(() => {});
    if (hasCode(error, "value_gone")) {
      return take(caller, prefix, options);
    }
    // `release` does not tell whether it has succeeded.
    throw error instanceof NotDoneError && !(await leave(caller, claim, leaveMsMin))
      ? afterChange(error)
      : error;
  }
}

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
