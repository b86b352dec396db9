import type { CommandResult, IdempotencyKey } from "../commands/commands.ts";

/** No client can send a key with a line break. */
const suffix = "\nuntil success";

/**
 * Returns a key under which a shard keeps only a success. So a request can try any number of
 * commands with it, of which at most one succeeds.
 */
export function untilSuccess(idempotency: IdempotencyKey): IdempotencyKey {
  return { ...idempotency, key: idempotency.key + suffix };
}

/** Returns whether a result ends only one attempt, so that a shard must not keep it. */
export function endsOnlyAttempt({ key }: IdempotencyKey, result: CommandResult): boolean {
  const { type } = result;
  if (type === "too_late" || type === "too_many_transactions" || type === "upload_lost") {
    return true;
  }
  return key.endsWith(suffix) && !isSuccess(result);
}

function isSuccess(result: CommandResult): boolean {
  return "succeeded" in result
    ? result.succeeded
    : ["lock_held", "lock_released", "group_kept", "delete"].includes(result.type);
}
