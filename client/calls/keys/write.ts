/** The writes to one key, other than a put. */
import { afterChange } from "../../base/errors.ts";
import type { DeleteResult, IncrementResult, Ttl } from "../../base/operations.ts";
import type { Duration } from "../../base/time.ts";
import { fixedKey, keyBytes, type Entry, type Key } from "../../base/values.ts";
import type { ApiAnswer, ApiRequest, Caller } from "../../connection/caller.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";
import { getEntry, loadNewest } from "../large/load.ts";
import {
  callOptionsOf,
  type DeleteOptions,
  type IncrementOptions,
  type KeyOptions,
  type TouchOptions,
} from "../shared/options.ts";
import { orNull, peekEntry } from "../shared/read.ts";
import { noteWritten } from "./group-keys.ts";

/** Deletes a key. A missing key and a failed condition both give `deleted: false`. */
export async function deleteKey(
  caller: Caller,
  given: Key,
  options: DeleteOptions,
  more: Pick<ApiRequest, "priority" | "combine"> = {},
): Promise<DeleteResult> {
  const { ifRevision, previous } = options;
  const headers = ifRevision === undefined ? {} : wire.conditionHeaders(ifRevision);
  const key = fixedKey(given);
  const answer = await orNull(
    write(caller, key, { previous }, { method: "DELETE", headers, ...more }, options),
  );
  return answer === null
    ? { deleted: false }
    : wire.deleteResultOf(key, answerWith(answer, "deleted"));
}

/** Adds to a decimal number. Returns the sum, with `withExpiry` also the remaining time. */
export async function increment(
  caller: Caller,
  given: Key,
  options: IncrementOptions,
): Promise<bigint | IncrementResult> {
  const key = fixedKey(given);
  const query = { op: "increment", by: String(options.by ?? 1), ...wire.ttlQuery(options.ttl) };
  const answer = await write(caller, key, query, {}, options);
  noteWritten(caller, key, options.ttl);
  const { value: sum, revision, expires_in_ms: expiresInMs } = answerWith(answer, "value");
  const value = BigInt(wire.text(sum));
  if (options.withExpiry !== true) {
    return value;
  }
  if (typeof expiresInMs === "number") {
    return { value, expiresInMs };
  }
  // Below feature level 9, no answer has the time.
  const entry = await followUp(peekEntry(caller, key, callOptionsOf(options)));
  const hasEnded = entry === null || BigInt(entry.createRevision) > BigInt(wire.text(revision));
  return { value, expiresInMs: hasEnded ? 0 : entry.expiresInMs };
}

/** Adds text or bytes at the end of a value. */
export async function append(
  caller: Caller,
  key: Key,
  value: string | Uint8Array,
  options: KeyOptions & { readonly ttl?: Ttl },
): Promise<{ readonly revision: string }> {
  const query = { op: "append", ...wire.ttlQuery(options.ttl) };
  const answer = await write(caller, key, query, wire.valueBody(value), options);
  noteWritten(caller, key, options.ttl);
  return { revision: wire.text(answerWith(answer, "revision")["revision"]) };
}

/** Sets a new time to live. Returns whether the key exists, or with `record` its entry. */
export async function touch(
  caller: Caller,
  given: Key,
  ttl: Duration | "none",
  options: TouchOptions,
  more: Pick<ApiRequest, "priority"> = {},
): Promise<boolean | Entry | null> {
  const { ifRevision, record, largeBytesMax } = options;
  const key = fixedKey(given);
  const query = { op: "touch", ...wire.ttlQuery(ttl), record };
  const headers = ifRevision === undefined ? {} : wire.conditionHeaders(ifRevision);
  const answer = await orNull(write(caller, key, query, { headers, ...more }, options));
  const document = answer && answerWith(answer, "revision");
  if (document === null || record !== true) {
    return record === true ? null : document !== null;
  }
  // The answer to a repeated request lacks a long record.
  const entry = wire.recordOf(key, document);
  const how = { ...callOptionsOf(options), largeBytesMax };
  return followUp(entry === null ? getEntry(caller, key, how) : loadNewest(caller, entry, how));
}

/** Waits for a read that follows a change. Its error must not claim that nothing was done. */
function followUp<Result>(read: Promise<Result>): Promise<Result> {
  return read.catch((error: unknown) => Promise.reject(afterChange(error)));
}

/** Sends a POST, unless `parts` names another method. */
function write(
  caller: Caller,
  key: Key,
  query: wire.QueryParameters,
  parts: Partial<ApiRequest>,
  options: KeyOptions,
): Promise<ApiAnswer> {
  const headers = { ...parts.headers, ...wire.fenceHeaders(options.fence) };
  const path = wire.keyPath(key, query);
  return caller.call(
    {
      method: "POST",
      path,
      kind: "write",
      combine: "if-busy",
      key: keyBytes(key),
      ...parts,
      headers,
    },
    options,
  );
}
