import { lockKey } from "../../base/binary-keys.ts";
import { afterChange, hasCode, NotDoneError, OutcomeUnknownError } from "../../base/errors.ts";
import type { Operation } from "../../base/operations.ts";
import { shareClass } from "../../base/package-copies.ts";
import { PrefixScope } from "../../base/prefix-scope.ts";
import { milliseconds, sleep, type Duration } from "../../base/time.ts";
import { keyBytes, type Entry } from "../../base/values.ts";
import { runTransaction, withKeyOfPart } from "../../calls/keys/txn.ts";
import { checkOperations, checkOptions } from "../../calls/shared/checks.ts";
import { retryWhileRateLimited } from "../../connection/backoff.ts";
import type { Caller } from "../../connection/caller.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import { jsonBody, queuePath, transactionJson, ttlText } from "../../connection/http/wire.ts";
import { warn } from "../../connection/transient-errors.ts";
import { Lock } from "../locks/lock.ts";
import { errorText } from "./error-text.ts";
import { QueueRequests, type FinishKind, type JobClaim } from "./requests.ts";

/** Options of `fail`, which replace the backoff. Give at most one of these. */
export interface FailOptions {
  /** Makes the job a dead letter now. The worker needs the option `failed`. */
  readonly final?: boolean | undefined;
  /** Time until the next attempt. */
  readonly delay?: Duration | undefined;
  /** Time of day of the next attempt. A text has the form of RFC 3339. */
  readonly at?: Date | string | undefined;
}

/**
 * The state of a job after a failure. `failed` means that it is a dead letter, and `expiring` that
 * its time to live ends before its next attempt.
 */
export interface FailResult {
  readonly state: "waiting" | "delayed" | "failed" | "expiring";
  /** Time until a delayed job returns. */
  readonly delayMs: number | undefined;
}

/** Pause after the cluster has refused the `FailOptions` of a job, so that it does not spin. */
export const refusedPauseMs = 500;

/** The state in which a program has left its job. */
interface JobState {
  /** The job's signal. Reading it here does not count in `wasSignalRead`. */
  readonly signal: AbortSignal;
  readonly wasSignalRead: boolean;
  /** Whether the program has finished the job, or has given it back. */
  readonly isSettled: boolean;
  /** Whether a request has finished the job, or may have done so. */
  readonly mayBeFinished: boolean;
  /** A call of `finish` that has not ended yet. */
  readonly finishing: Promise<void> | null;
  /** The call of `fail`. */
  readonly failure: { readonly error: unknown; readonly result: Promise<FailResult> } | null;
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
  #failure: JobState["failure"] = null;
  #finishing: JobState["finishing"] = null;
  #isSettled = false;
  #isFinished = false;
  /** Number of requests that would finish the job, and are open or have an unknown outcome. */
  #unsureFinishes = 0;
  #wasSignalRead = false;

  /** Do not call this constructor. `Flotilla.take` returns jobs. */
  constructor(caller: Caller, entry: Entry, claim: JobClaim, ttlMs: number, validUntilMs: number) {
    super(caller, claim, ttlMs, validUntilMs);
    this.#caller = caller;
    this.entry = entry;
    this.attempt = claim.attempt;
    this.lastError = claim.lastError;
  }

  /**
   * Aborted when the claim is lost, and in `work` also by its `signal` and `jobTimeout`. If a
   * function has read this signal and returns after its abort, `work` does not finish the job.
   */
  override get signal(): AbortSignal {
    this.#wasSignalRead = true;
    return super.signal;
  }

  /** Tells a worker what its function has done with a job. */
  static stateOf(job: Job): JobState {
    return job.#state();
  }

  #state(): JobState {
    return {
      signal: super.signal,
      wasSignalRead: this.#wasSignalRead,
      isSettled: this.#isSettled,
      mayBeFinished: this.#isFinished || this.#unsureFinishes > 0,
      finishing: this.#finishing,
      failure: this.#failure,
    };
  }

  /** Gives the job back to its queue. That costs no attempt. After `fail`, it has no effect. */
  override async release(): Promise<void> {
    if (this.#failure !== null) {
      await this.#failure.result.catch(() => {});
      return;
    }
    this.#isSettled = true;
    return super.release();
  }

  /** Records that a transaction has deleted a job and ended its claim. */
  static markFinished(job: Job): void {
    if (#isCommitted in (job as object)) {
      job.#isCommitted = true;
      job.#isFinished = true;
      job.#isSettled = true;
      job.end();
    } else {
      // The job comes from another copy of the client.
      (job.constructor as typeof Job).markFinished(job);
    }
  }

  /** Waits for a request that would finish a job. Every such request must pass through here. */
  static async awaitFinish<Result>(job: Job, request: Promise<Result>): Promise<Result> {
    if (!(#isCommitted in (job as object))) {
      // The job comes from another copy of the client.
      return (job.constructor as typeof Job).awaitFinish(job, request);
    }
    job.#unsureFinishes += 1;
    try {
      const result = await request;
      job.#unsureFinishes -= 1;
      return result;
    } catch (error) {
      job.#unsureFinishes -= error instanceof OutcomeUnknownError ? 0 : 1;
      throw error;
    }
  }

  /** Returns a worker's error about a job. It says "not done" only if the job is not finished. */
  static errorAbout(job: Job, error: unknown): unknown {
    return job.#state().mayBeFinished ? afterChange(error) : error;
  }

  /**
   * Deletes the job, and applies `writes` in the same atomic step. Rejects with the code
   * `lock_lost` if another worker may have the job now. The keys of `writes` are those of the view
   * that has taken the job. They wait for the user's rate limit until `signal` is aborted.
   */
  finish(writes: readonly Operation[] = []): Promise<void> {
    this.#finishing = this.#caller.keepOpenFor(this.#finish(writes)).finally(() => {
      this.#finishing = null;
    });
    return this.#finishing;
  }

  async #finish(writes: readonly Operation[]): Promise<void> {
    checkOperations("writes", writes);
    if (this.#failure !== null) {
      await this.#failure.result.catch(() => {});
      throw new NotDoneError({ code: "lock_lost", message: `the job ${this.name} has failed` });
    }
    const key = keyBytes(lockKey(this));
    if (writes.length > 0) {
      const whole = new PrefixScope(this.viewPrefix).operations(writes);
      const json = transactionJson({ success: [{ op: "delete", key }, ...whole] });
      const send = () =>
        runTransaction(this.#caller, json, { fence: this }, true).catch((error: unknown) =>
          Promise.reject(withKeyOfPart(error, json)),
        );
      await Job.awaitFinish(this, retryWhileRateLimited([super.signal], send));
      Job.markFinished(this);
    } else if (!this.#isCommitted) {
      await this.#delete("write");
    }
  }

  /**
   * Like `finish`, for a worker whose function has neither finished nor failed the job. After a
   * lost answer, it may reject with `lock_lost` and an unknown outcome, though the job is deleted.
   */
  static finishRepeatably(job: Job): Promise<void> {
    return job.#caller.keepOpenFor(job.#delete("repeatable"));
  }

  async #delete(kind: FinishKind): Promise<void> {
    await Job.awaitFinish(this, QueueRequests.of(this.#caller).finish(this, kind));
    this.#isFinished = true;
    this.#isSettled = true;
    this.end();
  }

  /**
   * Reports that this attempt has failed, and ends the claim. The job returns after its backoff, or
   * becomes a dead letter. Rejects with the code `lock_lost` if another worker may have it now.
   */
  fail(error: unknown, options: FailOptions = {}): Promise<FailResult> {
    // If the report is lost, the claim must expire. A release would not count as an attempt.
    const reporting = this.#caller.keepOpenFor(this.#fail(errorText(error), options));
    const result = reporting.finally(() => this.end());
    this.#failure = { error, result };
    return result;
  }

  async #fail(error: string, options: FailOptions): Promise<FailResult> {
    let next: object | null;
    try {
      next = nextAttemptOf(options);
    } catch (mistake) {
      await this.#sendFailure({ error: errorText(mistake) });
      throw mistake;
    }
    try {
      return await this.#sendFailure({ error, ...next });
    } catch (refusal) {
      if (next === null || !hasCode(refusal, "bad_request")) {
        throw refusal;
      }
      // There is no place for dead letters. The attempt still counts.
      const wish = JSON.stringify(next);
      warn(`${this.name} fails in the usual way, because ${wish} was refused: ${refusal.message}`);
    }
    const result = await this.#sendFailure({ error });
    if (result.state === "waiting") {
      this.end();
      await sleep(refusedPauseMs, this.#caller.closing);
    }
    return result;
  }

  async #sendFailure(report: object): Promise<FailResult> {
    const path = queuePath(lockKey(this), { token: this.token });
    const request = { method: "PATCH", path, kind: "write", key: keyBytes(lockKey(this)) } as const;
    const answer = await this.#caller.call({ ...request, ...jsonBody(report), priority: "urgent" });
    const { state, delay_ms: delayMs } = answerWith(answer, "state");
    return { state, delayMs } as FailResult;
  }
}

/** Returns the member of a failure's report that replaces the backoff, or null if there is none. */
function nextAttemptOf(options: FailOptions): object | null {
  const { final, delay, at } = checkOptions("fail", options);
  const members = [
    final === true && { final },
    delay !== undefined && { delay: ttlText(milliseconds(delay)) },
    at !== undefined && { at: timeOfDay(at) },
  ].filter((member) => member !== false);
  if (members.length > 1) {
    throw new TypeError("the options of fail: give only one of final, delay and at");
  }
  return members[0] ?? null;
}

/** Returns a time as RFC 3339. Throws a RangeError if it is none, or lacks its zone. */
export function timeOfDay(at: Date | string): string {
  if ((typeof at === "string" && !hasDayAndZone(at)) || Number.isNaN(new Date(at).getTime())) {
    throw new RangeError(`${String(at)} is not a time such as 2030-03-01T09:00:00Z`);
  }
  return new Date(at).toISOString();
}

function hasDayAndZone(text: string): boolean {
  const day = /^(\d{4}-\d\d-\d\d)[T ].*(?:Z|[+-]\d\d:\d\d)$/i.exec(text)?.[1];
  // `Date` takes February 30 for a day in March.
  return day !== undefined && new Date(day).toJSON()?.startsWith(day);
}
