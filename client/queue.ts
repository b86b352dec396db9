import { shareClass } from "./copies.ts";
import { randomName } from "./encoding.ts";
import type { Caller } from "./caller.ts";
import { checkOperations } from "./calls/checks.ts";
import { isText, lockKey } from "./calls/key-names.ts";
import type { LoadOptions } from "./calls/options.ts";
import { runTransaction } from "./calls/transaction.ts";
import {
  leave,
  leaveAll,
  leaveMsMin,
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
import { keyBytes, textOf, type Entry } from "./values.ts";
import {
  documentOf,
  entryOf,
  keyOf,
  parseDocument,
  queuePath,
  text,
  transactionJson,
} from "./wire.ts";

/** Options of `take` and `work`. */
export interface TakeOptions extends ClaimOptions, LoadOptions {}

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
  readonly #caller: Caller;
  /** Whether a transaction has finished the job. */
  #isCommitted = false;

  /** Do not call this constructor. `Flotilla.take` returns jobs. */
  constructor(caller: Caller, entry: Entry, claim: Claim, ttlMs: number, validUntilMs: number) {
    super(caller, claim, ttlMs, validUntilMs);
    this.#caller = caller;
    this.entry = entry;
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
   * that has taken the job.
   */
  async finish(writes: readonly Operation[] = []): Promise<void> {
    checkOperations("writes", writes);
    const key = keyBytes(lockKey(this));
    if (writes.length > 0) {
      const whole = new Scope(this.viewPrefix).operations(writes);
      const json = transactionJson({ success: [{ op: "delete", key }, ...whole] });
      await runTransaction(this.#caller, json, { fence: this }, true);
      Job.markFinished(this);
    } else if (!this.#isCommitted) {
      const path = queuePath(lockKey(this), { token: this.token });
      await this.#caller.call({ method: "DELETE", path, kind: "write", key, isUrgent: true });
      this.end();
    }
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
  const owner = `client-${randomName()}`;
  const ttlMs = ttlOf(options);
  const { entry, claim, validUntilMs } = await waitForClaim(
    caller,
    options,
    async ({ waitMs, call }) => {
      const query = { ttl: `${ttlMs}ms`, wait: `${waitMs}ms`, owner };
      const path = queuePath(prefix, query);
      const key = keyBytes(prefix);
      const answer = await caller.call(
        { method: "POST", path, kind: "repeatable", key, waitMs, isUrgent: true },
        call,
      );
      const document = parseDocument(answer.body);
      const name = keyOf(document);
      const nameBytes = isText(name) ? undefined : name;
      return {
        entry: entryOf(documentOf(document["record"]), name),
        claim: { name: textOf(name), nameBytes, owner, token: text(document["token"]) },
      };
    },
    // A node may have granted a job whose answer has not arrived. It would stay taken.
    async (_error, mayHold) => !mayHold || leaveAll(caller, prefix, owner),
  );
  // The job renews its claim while a large value is loaded.
  const job = new Job(caller, entry, claim, ttlMs, validUntilMs);
  try {
    await load(caller, entry, options);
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

/**
 * Takes jobs one at a time, and calls `run` with each job. A job is finished when `run` resolves.
 * If `run` rejects, the job goes to another worker, and this function rejects, too. Resolves when
 * `options.signal` is aborted and the current job has ended. Rejects if no node confirms that a job
 * is finished, unless the claim of the job is lost.
 */
export async function work(
  caller: Caller,
  prefix: string,
  options: TakeOptions,
  run: (job: Job) => Promise<void>,
): Promise<void> {
  const { signal = caller.closing } = options;
  while (!signal.aborted) {
    await using job = await take(caller, prefix, options).catch((error: unknown) => {
      if (!signal.aborted) {
        throw error;
      }
      return null;
    });
    job?.stopWith(signal);
    if (job !== null && (await succeeds(job, run))) {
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

/** Returns false if `run` has rejected after its job was lost or the worker was told to stop. */
async function succeeds(job: Job, run: (job: Job) => Promise<void>): Promise<boolean> {
  try {
    await run(job);
    return true;
  } catch (error) {
    if (!job.signal.aborted && !hasCode(error, "lock_lost")) {
      throw error;
    }
    return false;
  }
}

let latestMs = 0;
let count = 0;

/**
 * Returns a key for a new job that sorts after the earlier ones: the time, a counter for jobs of
 * the same millisecond, and a random part, because other programs add jobs, too.
 */
export function jobKey(prefix: string): string {
  const timeMs = Date.now();
  count = timeMs > latestMs ? 0 : count + 1;
  latestMs = Math.max(timeMs, latestMs);
  const parts = [String(latestMs).padStart(15, "0"), String(count).padStart(6, "0")];
  return `${prefix}${parts.join("-")}-${randomName().slice(0, 8)}`;
}
