/** The command `get`. Scripts call it in loops, so it does not load the whole client. */
import { getEntry } from "../calls/read.ts";
import type { Entry } from "../values.ts";
import { Exit, exitCodes } from "./failure.ts";
import type { Input } from "./input.ts";
import { formatOf, print, printJson, write } from "./output.ts";
import { callerFor } from "./settings.ts";

/** Prints the value of a key, byte by byte. */
export async function get(input: Input): Promise<void> {
  const key = input.argument(0);
  const consistency = input.has("stale") ? "stale" : "linearizable";
  const caller = await callerFor(input);
  const entry = await getEntry(caller, key, { consistency }).finally(() => caller.close());
  if (entry === null) {
    throw new Exit(exitCodes.notFound, `there is no key ${key}`);
  }
  if (formatOf(input) === "json") {
    printJson(entryJson(entry));
    return;
  }
  await write(entry.value);
  if (process.stdout.isTTY) {
    print("");
  }
}

/**
 * Returns an entry as JSON. Values that are not text are encoded as base64. Keys that are not text
 * are encoded as base64url.
 */
export function entryJson(entry: Entry): object {
  const text = entry.text();
  const isText = Buffer.from(text).equals(entry.value);
  const isTextKey = Buffer.from(entry.key).equals(entry.keyBytes);
  return {
    ...(isTextKey
      ? { key: entry.key }
      : { key64: Buffer.from(entry.keyBytes).toString("base64url") }),
    value: isText ? text : Buffer.from(entry.value).toString("base64"),
    encoding: isText ? "utf8" : "base64",
    content_type: entry.contentType,
    revision: entry.revision,
    expires_in_ms: entry.expiresInMs,
    ...(entry.ttlGroup instanceof Uint8Array
      ? { ttl_group64: Buffer.from(entry.ttlGroup).toString("base64url") }
      : { ttl_group: entry.ttlGroup }),
  };
}
