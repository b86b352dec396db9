import type { RetryPolicy } from "../../../storage/commands/job-state.ts";
import { startsWith } from "../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { QueuePolicy } from "../../base/api/service.ts";
import { lacksSeparator } from "../../base/config/queue-metrics.ts";
import { checkedKey } from "../keyspace/limits.ts";

/** Returns whether a prefix lacks a final separator, so that `mail` would include `mailbox/ada`. */
export function isBareName(prefix: Uint8Array): boolean {
  return lacksSeparator(Buffer.from(prefix).toString());
}

/** Throws unless a prefix ends with a separator. */
export function checkSeparator(prefix: Uint8Array, what: string): void {
  if (isBareName(prefix)) {
    const detail = `${what} must end with a separator such as /, so that it includes no other keys; POST /v1/requeue moves old jobs`;
    throw new ServiceError("bad_request", detail);
  }
}

/** Throws unless a prefix can be that of a queue. */
export function checkQueue(prefix: Uint8Array, limits: Parameters<typeof checkedKey>[1]): void {
  checkSeparator(checkedKey(prefix, limits), "the prefix of the queue");
}

/** Throws if a policy does not suit the queue with this prefix. */
export function checkPolicy(prefix: Uint8Array, { limit }: QueuePolicy): void {
  if (limit !== null) {
    checkSeparator(limit.failed, "the prefix in failed");
    if (startsWith(limit.failed, prefix) || startsWith(prefix, limit.failed)) {
      const detail = "failed must be outside of the queue, and the queue outside of failed";
      throw new ServiceError("bad_request", detail);
    }
  }
}

/** Returns the policy for the claim of one key of a queue. */
export function policyFor(
  key: Uint8Array,
  { prefix, policy }: { readonly prefix: Uint8Array; readonly policy?: QueuePolicy | undefined },
): { readonly policy?: RetryPolicy } {
  if (policy === undefined) {
    return {};
  }
  const limit = policy.limit && {
    attempts: policy.limit.attempts,
    deadLetter: Buffer.concat([policy.limit.failed, key.subarray(prefix.length)]),
  };
  return { policy: { backoffMs: policy.backoffMs, limit } };
}
