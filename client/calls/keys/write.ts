/** The writes to one key, other than a put. */
import type { DeleteResult, Ttl } from "../../base/operations.ts";
import type { Duration } from "../../base/time.ts";
import { fixedKey, keyBytes, type Key } from "../../base/values.ts";
import type { ApiAnswer, ApiRequest, Caller } from "../../connection/caller.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";
import type { DeleteOptions, KeyOptions } from "../shared/options.ts";
import { orNull } from "../shared/read.ts";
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

/** Adds to a decimal number, and returns the sum. */
export async function increment(
  caller: Caller,
  key: Key,
  options: KeyOptions & { readonly by?: number | bigint; readonly ttl?: Ttl },
): Promise<bigint> {
  const query = { op: "increment", by: String(options.by ?? 1), ...wire.ttlQuery(options.ttl) };
  const answer = await write(caller, key, query, {}, options);
  noteWritten(caller, key, options.ttl);
  return BigInt(wire.text(answerWith(answer, "value")["value"]));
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

/** Sets a new time to live. Returns false if there is no such key. */
export async function touch(
  caller: Caller,
  key: Key,
  ttl: Duration | "none",
  options: KeyOptions,
  more: Pick<ApiRequest, "priority"> = {},
): Promise<boolean> {
  const query = { op: "touch", ...wire.ttlQuery(ttl) };
  const answer = await orNull(write(caller, key, query, more, options));
  return answer !== null && Boolean(answerWith(answer, "revision"));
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
