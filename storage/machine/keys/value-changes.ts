import {
  type AppendCommand,
  type CommandResult,
  type IncrementCommand,
  type KeyRecord,
  numberDigitsMax,
} from "../../commands/commands.ts";

/** The result of a command that cannot change a value as requested. */
export type ValueRefusal = Extract<
  CommandResult,
  { type: "not_a_number" | "value_too_large" | "large_value" }
>;

/** The value of a record. */
export type ValueContent = Pick<KeyRecord, "value" | "large">;

/** Returns the value after an increment or append, or the reason why it cannot be changed. */
export function updated(
  content: ValueContent | null,
  operation: IncrementCommand | AppendCommand,
): Uint8Array | ValueRefusal {
  if (content?.large !== undefined) {
    return { type: "large_value" };
  }
  const value = content?.value ?? null;
  return operation.type === "increment"
    ? incremented(value, operation.by)
    : appended(value, operation.value, operation.valueBytesMax);
}

/** Adds a number to a value. An absent value counts as 0. */
function incremented(value: Uint8Array | null, by: bigint): Uint8Array | ValueRefusal {
  const present = integerOf(value);
  if (present === null) {
    return { type: "not_a_number" };
  }
  const text = (present + by).toString();
  return digitsOf(text) > numberDigitsMax
    ? { type: "value_too_large", bytesMax: numberDigitsMax }
    : Buffer.from(text);
}

/** Appends bytes to a value. An absent value counts as empty. */
function appended(
  value: Uint8Array | null,
  tail: Uint8Array,
  bytesMax: number,
): Uint8Array | ValueRefusal {
  const length = (value?.length ?? 0) + tail.length;
  if (length > bytesMax) {
    return { type: "value_too_large", bytesMax };
  }
  return value === null ? tail : Buffer.concat([value, tail], length);
}

/**
 * Returns the number that a value contains. Returns 0 for an absent value, and null if the value is
 * not a decimal integer or has too many digits.
 */
export function integerOf(value: Uint8Array | null): bigint | null {
  if (value === null) {
    return 0n;
  }
  if (value.length > numberDigitsMax + 1) {
    return null;
  }
  const text = Buffer.from(value).toString("latin1");
  return /^-?[0-9]+$/.test(text) && digitsOf(text) <= numberDigitsMax ? BigInt(text) : null;
}

function digitsOf(text: string): number {
  return text.startsWith("-") ? text.length - 1 : text.length;
}
