import type { Caller } from "../caller.ts";
import { checkOperations } from "../calls/checks.ts";
import { lockKey } from "../calls/key-names.ts";
import { pastLimit } from "../calls/rounds.ts";
import { runTransaction } from "../calls/transaction.ts";
import { shareClass } from "../copies.ts";
import { NotDoneError } from "../errors.ts";
import { Lock } from "../lock.ts";
import type { Operation } from "../operations.ts";
import { Scope } from "../scope.ts";
import { keyBytes, textOf, type Entry } from "../values.ts";
import { jsonBody, parseDocument, queuePath, transactionJson } from "../wire.ts";
import { sendFinish, type JobClaim } from "./requests.ts";

/** The state of a job after a failure. `failed` means that it is a dead letter. */
export interface FailResult {
  readonly state: "waiting" | "delayed" | "failed";
  /** Time until a delayed job returns. */
  readonly delayMs: number | undefined;
}

/** A node keeps only the first 1,000 bytes of an error. */
const errorCharactersMax = 1000;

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
      await sendFinish(this.#caller, this);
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

/** A program can throw anything, also an object that `String` refuses. */
function errorText(error: unknown): string {
  try {
    const whole = String(error) === "[object Object]" ? JSON.stringify(error) : String(error);
    return textOf(new TextEncoder().encode(whole.slice(0, errorCharactersMax)));
  } catch {
    return "an error without text";
  }
}
