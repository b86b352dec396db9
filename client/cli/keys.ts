import type { FlotillaClient } from "../flotilla.ts";
import type { Entry } from "../values.ts";
import { Exit, exitCodes } from "./failure.ts";
import { durationOf, readAll, UsageError, type Input } from "./input.ts";
import {
  formatOf,
  note,
  print,
  printJson,
  printTable,
  timeText,
  valueText,
  write,
} from "./output.ts";
import type { Connection } from "./settings.ts";

/** Prints the value of a key, byte by byte. */
export async function get(input: Input, { client }: Connection): Promise<void> {
  const key = input.argument(0);
  const consistency = input.has("stale") ? "stale" : "linearizable";
  const entry = await client.get(key, { consistency });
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

/** Stores a value. */
export async function put(input: Input, { client }: Connection): Promise<void> {
  const ttl = ttlOf(input);
  const contentType = input.text("type");
  const value = await valueOf(input.args[1]);
  const { created, revision } = await client.put(input.argument(0), value, {
    ...(ttl === undefined ? {} : { ttl }),
    ...(contentType === undefined ? {} : { contentType }),
  });
  report(input, { created, revision }, `${created ? "created" : "replaced"}, revision ${revision}`);
}

/** Stores a value if the key has a certain revision. */
export async function cas(input: Input, { client }: Connection): Promise<void> {
  const [key = "", revision = ""] = input.args;
  if (!/^(\d+|none)$/.test(revision)) {
    throw new UsageError(`the revision must be a number, or none if the key must not exist`);
  }
  const expected = revision === "none" ? null : revision;
  const result = await client.cas(key, expected, await valueOf(input.args[2]));
  if (!result.swapped) {
    const present = await client.get(key);
    const state = present === null ? "does not exist" : `has the revision ${present.revision}`;
    throw new Exit(exitCodes.preconditionFailed, `nothing was changed: ${key} ${state}`);
  }
  report(input, result, `stored, revision ${result.revision}`);
}

/** Deletes keys. */
export async function del(input: Input, { client }: Connection): Promise<void> {
  const prefix = input.text("prefix");
  if (prefix !== undefined) {
    await delPrefix(input, client, prefix);
    return;
  }
  if (input.rest.length === 0) {
    throw new UsageError("give the keys to delete, or --prefix");
  }
  const results = await Promise.all(input.rest.map((key) => client.delete(key)));
  const count = results.filter(({ deleted }) => deleted).length;
  report(input, { deleted: count }, `${count} ${count === 1 ? "key" : "keys"} deleted`);
}

async function delPrefix(input: Input, client: FlotillaClient, prefix: string): Promise<void> {
  if (!input.has("yes") && process.stdin.isTTY) {
    const { confirm } = await import("@clack/prompts");
    const isSure = await confirm({ message: `Delete all keys that begin with ${prefix}?` });
    if (isSure !== true) {
      throw new Exit(exitCodes.error, "nothing was deleted");
    }
  }
  const count = await client.deletePrefix(prefix);
  report(input, { deleted: count }, `${count} ${count === 1 ? "key" : "keys"} deleted`);
}

/** Adds to a number. */
export async function incr(input: Input, { client }: Connection): Promise<void> {
  const by = input.args[1] ?? "1";
  if (!/^-?\d+$/.test(by)) {
    throw new UsageError(`${by} is not a whole number`);
  }
  const ttl = ttlOf(input);
  const options = { by: BigInt(by), ...(ttl === undefined ? {} : { ttl }) };
  const value = await client.increment(input.argument(0), options);
  print(formatOf(input) === "json" ? JSON.stringify({ value: String(value) }) : String(value));
}

/** Lists keys. */
export async function ls(input: Input, { client }: Connection): Promise<void> {
  const format = formatOf(input);
  const max = input.count("limit", Number.MAX_SAFE_INTEGER);
  const listing = client.list({ prefix: input.args[0] ?? "", keysOnly: format === "raw" });
  const rows: string[][] = [];
  let count = 0;
  for await (const entry of listing) {
    if (++count > max) {
      break;
    }
    if (format === "raw") {
      await write(`${entry.key}\n`);
    } else if (format === "json") {
      await write(`${JSON.stringify(entryJson(entry))}\n`);
    } else {
      const expires = entry.expiresInMs === null ? "" : timeText(entry.expiresInMs);
      rows.push([entry.key, valueText(entry.value), entry.revision, expires]);
    }
  }
  if (format === "table") {
    await printTable(["key", "value", "revision", "expires in"], rows);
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
  };
}

/** Returns the value for an argument: its text, the content of `@file`, or the standard input. */
export async function valueOf(argument: string | undefined): Promise<string | Uint8Array> {
  if (argument === undefined || argument === "-") {
    return readAll(undefined);
  }
  return argument.startsWith("@") ? readAll(argument.slice(1)) : argument;
}

function ttlOf(input: Input): number | undefined {
  const ttl = input.text("ttl");
  return ttl === undefined ? undefined : durationOf(ttl, "--ttl");
}

/**
 * Prints the result as JSON with `-o json`. Otherwise, prints a sentence if a person uses the
 * terminal.
 */
function report(input: Input, document: object, sentence: string): void {
  if (formatOf(input) === "json") {
    printJson(document);
  } else if (process.stderr.isTTY) {
    note(sentence);
  }
}
