import { hasCode } from "../../base/errors.ts";
import { milliseconds, type Duration } from "../../base/time.ts";
import { keyBytes, type Entry, type Key } from "../../base/values.ts";
import type { ApiRequest, Caller } from "../../connection/caller.ts";
import * as wire from "../../connection/http/wire.ts";
import type { ReadOptions } from "./options.ts";

/** Returns an entry, or null if there is no such key. A large value is not loaded. */
export async function peekEntry(
  caller: Caller,
  key: Key,
  options: ReadOptions & { readonly wait?: Duration },
): Promise<Entry | null> {
  const { wait } = options;
  const waitMs = wait === undefined ? 0 : milliseconds(wait);
  const path = wire.keyPath(key, { ...consistencyQuery(options), ...wire.waitQuery(waitMs) });
  const headers = sessionHeaders(caller, options);
  const request = { path, key: keyBytes(key), headers, waitMs, isLocal: isLocalRead(options) };
  const send = (combine: ApiRequest["combine"]) =>
    orNull(
      caller.call(
        { method: "GET", kind: "repeatable", isValue: true, combine, ...request },
        options,
      ),
    );
  const answer = await send(waitMs === 0 ? "if-busy" : undefined).catch((error: unknown) => {
    // The answer to a combined request cannot carry a large value.
    if (hasCode(error, "value_too_large")) {
      return send(undefined);
    }
    throw error;
  });
  return answer && wire.entryOfAnswer(key, answer.body, (name) => answer.header(name));
}

/** Returns whether any replica can answer a read with these options, without the leader. */
export function isLocalRead(options: ReadOptions): boolean {
  return ["stale", "session"].includes(consistencyOf(options));
}

/** Returns the consistency that these options select. */
export function consistencyOf(options: ReadOptions): NonNullable<ReadOptions["consistency"]> {
  return options.consistency ?? (options.maxStaleness === undefined ? "linearizable" : "stale");
}

/** Returns the query parameters that say how recent an answer must be. */
export function consistencyQuery({ consistency, maxStaleness }: ReadOptions): wire.QueryParameters {
  const limit = maxStaleness === undefined ? undefined : Math.floor(milliseconds(maxStaleness));
  return { consistency, max_staleness: limit === undefined ? undefined : `${limit}ms` };
}

/** Returns the headers that a read with this consistency needs. */
export function sessionHeaders(
  caller: Caller,
  { consistency }: ReadOptions,
): Readonly<Record<string, string>> {
  const token = consistency === "session" ? caller.session.token : null;
  return token === null ? {} : { [wire.headerNames.session]: token };
}

/** Returns null if there is no such key, or if it does not meet the condition. */
export async function orNull<Answer>(answer: Promise<Answer>): Promise<Answer | null> {
  try {
    return await answer;
  } catch (error) {
    if (hasCode(error, "not_found", "precondition_failed")) {
      return null;
    }
    throw error;
  }
}
