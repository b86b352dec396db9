/** Values that are always JSON, and their read-modify-write. */
import { bytesOf, jsonInPlaceOf, jsonOf, jsonType } from "../../base/values.ts";
import type { Entry, Key, Value } from "../../base/values.ts";
import { isStreamed } from "../../calls/large/source.ts";
import type { PutOptions, UpdateJsonOptions } from "../../calls/shared/options.ts";
import type { Caller } from "../../connection/caller.ts";
import type { OpenTransaction } from "./open-transaction.ts";
import { TransactionCall } from "./transaction-call.ts";

/** Computes a value from the current one, which is undefined if there is no such key. */
export type JsonChange<T> = (current: T | undefined) => T | Promise<T>;

/** Returns the value of an entry, or undefined without one. Throws if the value is not JSON. */
export function parseEntry<T>(entry: Entry | null): T | undefined {
  try {
    return entry?.json<T>();
  } catch (cause) {
    const message = `the value of ${entry?.key} is not JSON: store it with putJson, or use get`;
    throw cause instanceof SyntaxError ? new SyntaxError(message, { cause }) : cause;
  }
}

/**
 * Returns the value and the options with which `update` replaces an entry. The key keeps its time
 * to live. JSON in place of JSON keeps its unchanged parts, and a content type of JSON.
 */
export function replacementOf(
  entry: Entry | null,
  value: Value,
  given: PutOptions,
): [Value, PutOptions] {
  const options = { ...given, ttl: given.ttl ?? "keep" };
  if (entry === null) {
    // A node refuses `keep` for a new key.
    return [value, options.ttl === "keep" ? { ...options, ttl: "none" } : options];
  }
  if (typeof value === "string" || bytesOf(value) !== null || isStreamed(value)) {
    return [value, options];
  }
  try {
    entry.json();
  } catch {
    return [value, options];
  }
  const type = /[/+]json\s*(;|$)/i.test(entry.contentType) ? entry.contentType : jsonType;
  const contentType = options.contentType ?? type;
  return [jsonInPlaceOf(entry.text(), value), { ...options, contentType }];
}

/**
 * Runs a call of `updateJson`, and resolves to the value that was stored. The calls of one client
 * for the same key run one after the other, because only one of them could succeed at a time.
 */
export function updateJson<T>(
  caller: Caller,
  key: Key,
  change: JsonChange<T>,
  options: UpdateJsonOptions,
): Promise<T> {
  const body = async (tx: OpenTransaction): Promise<T> => {
    const entry = await tx.get(key);
    const value = await change(parseEntry<T>(entry));
    const wanted = options.ttl ?? "keep";
    // A node refuses `keep` for a new key.
    const ttl = wanted === "keep" && entry === null ? "none" : wanted;
    const contentType = entry?.contentType ?? jsonType;
    tx.put(key, jsonOf(value, entry?.text()), { contentType, ttl });
    return value;
  };
  return new TransactionCall(caller, body, options).runInLine(key);
}
