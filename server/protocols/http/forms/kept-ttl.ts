import type { Condition, TtlChange } from "../../../../storage/commands/commands.ts";
import { ServiceError } from "../../../base/api/errors.ts";

/**
 * Returns the condition of a write that sets the time to live `ttl`.
 *
 * With `keep`, the condition also requires that the key exists. Otherwise the write could create a
 * key that never expires.
 */
export function conditionFor(
  ttl: TtlChange | undefined,
  condition: Condition | null,
): Condition | null {
  if (ttl !== "keep") {
    return condition;
  }
  if (condition?.type === "absent" || condition?.type === "revision_not_in") {
    throw new ServiceError(
      "bad_request",
      "ttl=keep needs an existing key, so it cannot be combined with If-None-Match",
    );
  }
  return condition ?? { type: "present" };
}

/** Returns the time to live of a touch. Throws if it is one that only writes can have. */
export function touchTtlOf(ttl: TtlChange | undefined, name: string): number | null {
  if (ttl !== null && typeof ttl !== "number") {
    throw new ServiceError(
      "bad_request",
      `touch needs a duration such as 30s, or none, as ${name}`,
    );
  }
  return ttl;
}
