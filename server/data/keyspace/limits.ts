import { lockValueBytesMax } from "../../../storage/commands/lock-commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { sizeRefusal, tooManyParts, storedKeyBytesMax } from "../../base/api/limits.ts";
import type { Config } from "../../base/config/config.ts";
import type { CommandRequest, Operation, TransactionRequest } from "./operations.ts";

/** The settings that limit the size of requests and answers. */
export type SizeLimits = Pick<
  Config,
  | "keyBytesMax"
  | "valueBytesMax"
  | "largeValueBytesMax"
  | "batchBytesMax"
  | "batchOperationsMax"
  | "pageItemsMax"
  | "pageBytesMax"
>;

const noKeys: readonly Uint8Array[] = [];

/** Returns the name of a key, a lock, a queue or a TTL group. Throws if it is empty or too long. */
export function checkedKey(key: Uint8Array, limits: SizeLimits): Uint8Array {
  if (isLongKey(key, limits)) {
    throw keyTooLong(key, limits);
  }
  return key;
}

/**
 * Returns whether a key is beyond this node's limit, and so needs `requireStored`. Throws if it is
 * empty, or if no setting allows it.
 */
export function isLongKey(key: Uint8Array, limits: SizeLimits): boolean {
  if (key.length === 0) {
    throw new ServiceError("bad_key", "the key is empty; keys have at least 1 byte");
  }
  if (key.length > storedKeyBytesMax) {
    throw keyTooLong(key, limits);
  }
  return key.length > limits.keyBytesMax;
}

/** Returns the error for a key beyond the limit. */
export function keyTooLong({ length }: Uint8Array, { keyBytesMax }: SizeLimits): ServiceError {
  return sizeRefusal("key_too_long", `the key has ${length} bytes`, "key", keyBytesMax);
}

/**
 * Throws if a value or the number of parts of a command is beyond its limit. Returns the command's
 * long keys; see `isLongKey`.
 */
export function checkSizes(request: CommandRequest, limits: SizeLimits): readonly Uint8Array[] {
  return request.type === "transaction"
    ? checkTransaction(request, limits)
    : checkOperation(request, "the key", limits);
}

function checkTransaction(request: TransactionRequest, limits: SizeLimits): readonly Uint8Array[] {
  const { compares, success, failure } = request;
  const parts = compares.length + success.length + failure.length;
  if (parts === 0) {
    throw new ServiceError("bad_request", "the transaction contains no key");
  }
  if (parts > limits.batchOperationsMax) {
    const detail = tooManyParts(`the transaction has ${parts} parts`, limits.batchOperationsMax);
    throw new ServiceError("bad_request", detail);
  }
  return [
    ...compares.filter(({ key }) => isLongKey(key, limits)).map(({ key }) => key),
    ...checkOperations(success, "success", limits),
    ...checkOperations(failure, "failure", limits),
  ];
}

/** Like `checkSizes`, for a list of operations. Errors name an operation as `${list} 3`. */
export function checkOperations(
  all: readonly Operation[],
  list: string,
  limits: SizeLimits,
): readonly Uint8Array[] {
  if (all.length > limits.batchOperationsMax) {
    const detail = tooManyParts(
      `the request has ${all.length} operations`,
      limits.batchOperationsMax,
    );
    throw new ServiceError("bad_request", detail);
  }
  const long: Uint8Array[] = [];
  all.forEach((each, at) => long.push(...checkOperation(each, `${list} ${at}`, limits)));
  return long;
}

function checkOperation(
  operation: Exclude<CommandRequest, TransactionRequest> | Operation,
  where: string,
  limits: SizeLimits,
): readonly Uint8Array[] {
  let long = noKeys;
  if ("lock" in operation) {
    // The claim of a job is a lock with the name of its key.
    long = isLongKey(operation.lock, limits) ? [operation.lock] : noKeys;
  } else if ("group" in operation) {
    checkedKey(operation.group, limits);
  } else if ("key" in operation) {
    long = isLongKey(operation.key, limits) ? [operation.key] : noKeys;
  }
  if ("value" in operation) {
    checkValue(operation.value, where, limits);
  }
  return long;
}

/** Throws if a value is too large. The error calls it the value of `where`. */
export function checkValue({ length }: Uint8Array, where: string, limits: SizeLimits): void {
  if (length > limits.valueBytesMax) {
    throw valueTooLarge(`the value of ${where} has ${length} bytes`, limits);
  }
}

/** Returns the error for a value in one piece that was refused before its end arrived. */
export function unreadValueTooLarge(limits: SizeLimits): ServiceError {
  return valueTooLarge("the value is too large", limits);
}

function valueTooLarge(problem: string, limits: SizeLimits): ServiceError {
  const advice = takesLargeValues(limits)
    ? "store a larger value with a PUT of its own"
    : "large values are off (--large-value-bytes-max)";
  return sizeRefusal("value_too_large", problem, "value", limits.valueBytesMax, advice);
}

/** Returns the maximum size of any value, large or not. */
export function anyValueBytesMax({ valueBytesMax, largeValueBytesMax }: SizeLimits): number {
  return Math.max(valueBytesMax, largeValueBytesMax);
}

/** Returns whether a value may be larger than `valueBytesMax`. */
export function takesLargeValues({ valueBytesMax, largeValueBytesMax }: SizeLimits): boolean {
  return largeValueBytesMax > valueBytesMax;
}

/**
 * Returns whether text can be the value of a header. It may contain the visible characters of
 * Latin-1, and spaces and tabs between them. A PUT can have the same content types.
 */
export function isHeaderValue(text: string): boolean {
  return /^(?![\t ])[\t\x20-\x7e\x80-\xff]+(?<![\t ])$/.test(text);
}

/** Throws if a lock's value is too large. The shard checks again, but this saves a log entry. */
export function checkLockValue({ length }: Uint8Array): void {
  if (length > lockValueBytesMax) {
    throw sizeRefusal(
      "value_too_large",
      `the value has ${length} bytes`,
      "lockValue",
      lockValueBytesMax,
    );
  }
}
