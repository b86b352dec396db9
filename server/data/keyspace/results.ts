import type {
  Command,
  CommandOutcome,
  KeyMetadata,
  Result,
  ResultOf,
} from "../../../storage/commands/commands.ts";
import { idempotencyMismatch, noSuchKey, ServiceError } from "../../base/api/errors.ts";
import { stateLimits } from "../../../storage/state/state-limits.ts";
import { groupBytesMax, groupKeysMax } from "../../../storage/machine/keys/ttl-groups.ts";
import { numberDigitsMax } from "../../../storage/commands/key-commands.ts";
import { type LimitName, limitText } from "../../base/api/limits.ts";
import type { Served, ShardId } from "../../base/api/service.ts";

/** The results with which a shard refuses a command. `refusalOf` has an error for each. */
type Refusal = Result<
  | "condition_failed"
  | "not_found"
  | "not_a_number"
  | "large_value"
  | "upload_lost"
  | "value_too_large"
  | "lock_lost"
  | "no_group"
  | "group_full"
  | "expires_first"
  | "no_dead_letter"
>;

/** The results of a command of this type that its shard has not refused. */
export type SuccessOf<Type extends Command["type"]> = Exclude<ResultOf<Type>, Refusal>;

/** The answer to a command of this type that its shard has not refused. */
export type CommandAnswer<Type extends Command["type"]> = Served<
  Omit<CommandOutcome, "result"> & { readonly result: SuccessOf<Type> }
>;

/**
 * Returns the answer to a command. Throws the client's error if the shard has refused it. A
 * transaction needs `valueBytesMax`, to tell that limit from its other limits.
 */
export function successOf<Type extends Command["type"]>(
  type: Type,
  served: Served<CommandOutcome>,
  valueBytesMax?: number,
): CommandAnswer<Type> {
  const refusal = refusalOf(type, served, valueBytesMax) ?? retryRefusalOf(served);
  if (refusal !== null) {
    throw refusal;
  }
  // The types of the state machine prove `ResultOf`, but the encoding between nodes loses them.
  return served as CommandAnswer<Type>;
}

/** Returns the error for a key that does not meet a condition. */
export function conditionFailed(current: KeyMetadata | null, shard: ShardId): ServiceError {
  const detail =
    current === null ? "the key does not exist" : `the key is at revision ${current.modRevision}`;
  return new ServiceError("precondition_failed", detail, { shard, current });
}

/** Returns the error for an upload that its home has given up. */
export function uploadExpired(): ServiceError {
  const detail = "this node could not reach the shard of the key for too long; nothing was stored";
  return new ServiceError("upload_expired", detail);
}

function refusalOf(
  type: Command["type"],
  { value, shard }: Served<CommandOutcome>,
  valueBytesMax: number | undefined,
): ServiceError | null {
  const { result } = value;
  switch (result.type) {
    case "condition_failed":
      return conditionFailed(result.current, shard);
    case "large_value":
      return new ServiceError(
        "large_value",
        "a large value cannot be compared, incremented or appended to; compare its revision, or replace it; nothing was changed",
        { shard },
      );
    case "upload_lost":
      return uploadExpired();
    case "not_found":
      return noSuchKey(shard);
    case "not_a_number":
      return new ServiceError(
        "not_a_number",
        `the value is not a decimal integer of up to ${numberDigitsMax} digits; it may have no space and no line end, which \`echo\` adds`,
        { shard },
      );
    case "value_too_large":
      return new ServiceError(
        "value_too_large",
        tooLargeText(type, result.bytesMax, valueBytesMax),
        { shard, extra: { limit_bytes: result.bytesMax } },
      );
    case "lock_lost":
      return new ServiceError(
        "lock_lost",
        result.holder === null ? "nobody holds the lock" : "the lock has another holder or token",
        { shard, holder: result.holder },
      );
    case "no_dead_letter":
      return new ServiceError(
        "bad_request",
        "a job can fail for good only if its take has attempts and failed; nothing was changed",
        { shard },
      );
    case "expires_first":
      return new ServiceError(
        "expires_first",
        "this put keeps the delay of a job, which would expire first; give it a longer ttl or none, or start it with a delay of 0s",
        { shard },
      );
    case "no_group":
      return new ServiceError(
        "no_ttl_group",
        "there is no such TTL group; create it with PUT /v1/ttl-groups/{name}?ttl=30s",
        { shard },
      );
    case "group_full":
      return new ServiceError(
        "ttl_group_full",
        `a TTL group may have up to ${groupKeysMax} keys, whose names have up to ${groupBytesMax} bytes together; use several groups`,
        { shard },
      );
    default:
      return null;
  }
}

/** Describes a result `value_too_large`. It has only the value of its limit, and not the name. */
function tooLargeText(type: Command["type"], bytesMax: number, valueBytesMax?: number): string {
  if (type !== "transaction") {
    const name = type === "increment" ? "number" : type === "lock_acquire" ? "lockValue" : "value";
    return `the value would be too long; ${limitText(name, bytesMax)}`;
  }
  const candidates: readonly (readonly [LimitName, number | undefined])[] = [
    ["value", valueBytesMax],
    ["number", numberDigitsMax],
    ["transactionValues", stateLimits.transactionAnswerBytesMax],
  ];
  const met = candidates.flatMap(([name, max]) => (max === bytesMax ? limitText(name, max) : []));
  const problem = `the selected branch reads, increments or appends to more than ${bytesMax} bytes of values`;
  return [problem, ...met, "nothing was changed"].join("; ");
}

/** Returns the error for a result that any repeated command can have, or null. */
function retryRefusalOf({ value, shard }: Served<CommandOutcome>): ServiceError | null {
  const { result, revision } = value;
  switch (result.type) {
    case "idempotency_mismatch":
      return idempotencyMismatch(shard);
    case "too_many_keys":
      return new ServiceError(
        "too_many_idempotency_keys",
        `this client has used its share of the ${stateLimits.answersBytesMax} bytes that the shard has for answers; acknowledge answers that have arrived (POST ?op=acknowledge), or send fewer requests with an Idempotency-Key`,
        { shard, retryAfterMs: result.retryAfterMs },
      );
    case "stale_request":
      return new ServiceError(
        "outcome_unknown",
        "the shard no longer keeps the answer to this request, so it is unknown whether the request was applied",
        { shard },
      );
    case "answer_not_kept":
      return new ServiceError(
        "answer_not_kept",
        `the request was applied at revision ${revision}; read its keys to see what it did`,
        { shard, extra: { revision: String(revision) } },
      );
    default:
      return null;
  }
}
