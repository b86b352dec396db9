import type { RetryPolicy } from "../../../storage/commands/job-state.ts";
import { startsWith } from "../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { QueuePolicy } from "../../base/api/service.ts";
import { lacksSeparator } from "../../base/config/queue-metrics.ts";

/** Throws unless a prefix ends with a separator. Otherwise `mail` would include `mailbox/ada`. */
export function checkSeparator(prefix: Uint8Array, what: string): void {
  if (lacksSeparator(Buffer.from(prefix).toString())) {
    const detail = `${what} must end with a separator such as /, so that it includes no other keys`;
    throw new ServiceError("bad_request", detail);
  }
}

/** Throws if a policy does not suit the queue with this prefix. */
export function checkPolicy(prefix: Uint8Array, { limit }: QueuePolicy): void {
  checkSeparator(prefix, "the prefix of the queue");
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
