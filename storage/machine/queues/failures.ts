/** Decides what happens to a job whose attempt has failed; see "Queues" in README.md. */
import {
  afterFailure,
  type QueueJobState,
  type RetryPolicy,
  withStart,
} from "../../commands/job-state.ts";
import type { FailurePlan } from "../../commands/lock-commands.ts";
import type { ClaimState } from "../locks/lock-row.ts";

/** The error of an attempt whose claim has expired. */
export const expiryError = "the claim expired";

const noPlan: FailurePlan = { isFinal: false, start: null, lifeMs: null };

/**
 * Returns the state of a job after a failure. The job is no suspect, because its worker has
 * survived to report the failure.
 */
export function afterReport(
  job: QueueJobState,
  error: string,
  policy: RetryPolicy | null,
  { isFinal, start, lifeMs }: FailurePlan = noPlan,
): QueueJobState {
  const failed = afterFailure(job, error, policy);
  if (failed.deadLetter !== null) {
    return failed;
  }
  // The holder may have given the key a delay of its own.
  const next = start ?? (job.delayMs >= failed.delayMs ? job : failed);
  const expiresFirst = lifeMs !== null && next.delayMs >= lifeMs;
  const deadLetter = policy?.limit?.deadLetter;
  return deadLetter !== undefined && (isFinal || expiresFirst)
    ? { ...withStart(failed), deadLetter }
    : withStart(failed, next);
}

/**
 * Returns the state of a job whose claim has expired. Any job of its worker may have caused that,
 * so each becomes a suspect, and only a suspect can lose its last attempt in this way. The
 * exception is a job with a single attempt, which must not start twice.
 */
export function afterExpiry(
  job: QueueJobState,
  { policy, lane }: ClaimState,
  lifeMs: number | null,
): QueueJobState {
  const isLast = job.attempts > 0 && job.attempts + 1 >= (policy?.limit?.attempts ?? Infinity);
  if (policy === null || (isLast && lane === undefined)) {
    return { ...job, isSuspect: true };
  }
  const failed = afterReport(job, expiryError, policy, { ...noPlan, lifeMs });
  return failed.deadLetter === null ? { ...failed, isSuspect: true } : failed;
}
