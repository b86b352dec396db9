import { afterChange, hasCode, NotDoneError } from "../../base/errors.ts";
import type { Duration } from "../../base/time.ts";
import { load } from "../../calls/large/load.ts";
import type { ClaimOptions, LoadOptions } from "../../calls/shared/options.ts";
import { retryWhileRateLimited } from "../../connection/backoff.ts";
import type { Caller } from "../../connection/caller.ts";
import { ttlText } from "../../connection/http/wire.ts";
import {
  answerMsMax,
  releaseAll,
  releaseLock,
  releaseMsMin,
  renew,
  ttlOf,
  waitForLock,
  type RetryOptions,
} from "../locks/lock-requests.ts";
import { Job } from "./job.ts";
import { QueueRequests, type GrantedJob, type TakeParameters } from "./requests.ts";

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

/** Returns whether the options ask to retry failed jobs. */
export function hasRetries({ attempts, backoff, failed }: TakeOptions): boolean {
  return (attempts ?? backoff ?? failed) !== undefined;
}

/**
 * Takes the first job that no other worker has taken. Rejects with the code `queue_empty` if no job
 * is available before `wait` is over.
 */
export function take(caller: Caller, prefix: string, options: TakeOptions): Promise<Job> {
  return caller.beforeClose(takeOrRelease(caller, prefix, options));
}

/** Like `take`, but leaves a large value to `loadValue`. */
export function claimJob(
  caller: Caller,
  prefix: string,
  options: TakeOptions & RetryOptions,
): Promise<Job> {
  return caller.beforeClose(claimOrRelease(caller, prefix, options));
}

async function claimOrRelease(caller: Caller, prefix: string, options: TakeOptions): Promise<Job> {
  options.signal?.throwIfAborted();
  caller.closing.throwIfAborted();
  const { attempts, backoff, failed } = options;
  const policy = {
    attempts,
    backoff: backoff === undefined ? undefined : ttlText(backoff),
    failed,
  };
  const ttlMs = ttlOf(options);
  const granted = await waitForJob(caller, { prefix, ttlMs, policy }, options);
  const { entry, lock: claim, isReplayed } = granted;
  // The claim may be much older than this call.
  const validUntilMs = isReplayed
    ? await renew(caller, claim, ttlMs, answerMsMax).catch((error: unknown) => {
        throw hasCode(error, "lock_lost") ? error : afterChange(error);
      })
    : granted.validUntilMs;
  return new Job(caller, entry, claim, ttlMs, validUntilMs);
}

/** Loads the value of a job, if it is large. The job renews its claim meanwhile. */
export async function loadValue(
  caller: Caller,
  job: Job,
  options: Pick<TakeOptions, "largeBytesMax" | "signal">,
): Promise<void> {
  const signals = [Job.stateOf(job).signal, options.signal ?? caller.closing];
  await retryWhileRateLimited(signals, () => load(caller, job.entry, options));
}

async function takeOrRelease(caller: Caller, prefix: string, options: TakeOptions): Promise<Job> {
  const job = await claimOrRelease(caller, prefix, options);
  try {
    await loadValue(caller, job, options);
    return job;
  } catch (error) {
    await job.release().catch(() => {});
    if (hasCode(error, "value_gone")) {
      return take(caller, prefix, options);
    }
    // `release` does not tell whether it has succeeded.
    throw error instanceof NotDoneError && !(await releaseLock(caller, job, releaseMsMin))
      ? afterChange(error)
      : error;
  }
}

/** Waits for a job. If it fails, it gives back what a node may have granted. */
function waitForJob(caller: Caller, wanted: TakeParameters, options: TakeOptions) {
  const requests = QueueRequests.of(caller);
  const once = options.idempotencyKey;
  if (once) {
    const owner = `client-${once.slice(0, 200)}`;
    return waitForLock(
      caller,
      options,
      (ask) => requests.takeOnce(wanted, owner, once, ask),
      async (_error, mayHold) => !mayHold || releaseAll(caller, wanted.prefix, new Set([owner])),
    );
  }
  /** A job that was granted, and has not reached the program, for example for a failed renewal. */
  let held: GrantedJob | null = null;
  const giveBack = async (): Promise<boolean> => {
    const claim = held?.lock;
    held = null;
    return claim === undefined || releaseLock(caller, claim, releaseMsMin);
  };
  return waitForLock(
    caller,
    options,
    async (ask) => {
      await giveBack();
      held = await requests.take(wanted, ask);
      return held;
    },
    async () => (await giveBack()) && !requests.mayHaveLost(wanted.prefix),
  );
}
