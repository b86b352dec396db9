import { constants } from "node:os";
import { counted } from "../../../cluster/plural.ts";
import type { FlotillaClient } from "../../api/flotilla.ts";
import { OutcomeUnknownError } from "../../base/errors.ts";
import type { Entry, Key } from "../../base/values.ts";
import { checkBounds, deletePrefix, throwWorst } from "../../calls/keys/delete-prefix.ts";
import { listEntries, type Size } from "../../calls/keys/list.ts";
import type { DeletePrefixOptions, RangeOptions } from "../../calls/shared/options.ts";
import type { Caller } from "../../connection/caller.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { durationOf, keyArgument, UsageError, type Input } from "../base/input.ts";
import {
  confirmOrExit,
  entryJson,
  formatOf,
  keyJson,
  keyText,
  note,
  print,
  printList,
  printTable,
  report,
  sizeText,
  timeText,
  valueText,
  write,
} from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { storeArgument, writeEntryJson } from "../formats/large-values.ts";
import { missing, printEntry, readOptionsOf } from "./get.ts";

const lineFeed = Buffer.from("\n");

/** Maximum number of requests at the same time that delete single keys. */
const deletionsMax = 64;

/** Stores a value. */
export async function put(input: Input, { client }: Connection): Promise<void> {
  const ttl = input.duration("ttl");
  const contentType = input.text("type");
  const { created, revision } = await storeArgument(input, 1, (value, options) =>
    client.put(input.argument(0), value, {
      ...options,
      ...(ttl === undefined ? {} : { ttl }),
      ...(contentType === undefined ? {} : { contentType }),
    }),
  );
  reportQuietly(
    input,
    { created, revision },
    `${created ? "created" : "replaced"}, revision ${revision}`,
  );
}

/** Stores a value if the key has a certain revision. */
export async function cas(input: Input, { client }: Connection): Promise<void> {
  const [key = "", revision = ""] = input.args;
  if (!/^(\d+|none)$/.test(revision)) {
    throw new UsageError(`the revision must be a number, or none if the key must not exist`);
  }
  const expected = revision === "none" ? null : revision;
  const result = await storeArgument(input, 2, (value, options) =>
    client.cas(key, expected, value, options),
  );
  if (!result.swapped) {
    const state = await client.get(key).then(
      (entry) => (entry === null ? "does not exist" : `has the revision ${entry.revision}`),
      () => "does not meet the condition",
    );
    const advice = revision === "0" ? "; to write only a new key, give the revision none" : "";
    throw new Exit(exitCodes.preconditionFailed, `nothing was changed: ${key} ${state}${advice}`);
  }
  reportQuietly(input, result, `stored, revision ${result.revision}`);
}

/** Deletes keys, and says how many, also if it fails or is interrupted. */
export async function del(input: Input, { client, caller }: Connection): Promise<void> {
  const prefix = input.text("prefix");
  if ((prefix === undefined) === (input.rest.length === 0)) {
    throw new UsageError("give either the keys to delete, or --prefix");
  }
  if (prefix === "") {
    throw new Exit(
      exitCodes.error,
      "--prefix must not be empty, because that would delete all keys",
    );
  }
  if (prefix === undefined) {
    input.refuse(["start", "end"], "needs --prefix");
  } else {
    input.refuse(["key64"], "is for keys, not for --prefix");
  }
  const bounds = boundsOfDeletion(input);
  checkBounds(prefix ?? "", bounds);
  const keys = [...new Set(input.rest)].map((each) => keyArgument(input, each));
  if (input.has("dryRun")) {
    return listDeletions(
      input,
      prefix === undefined
        ? existing(client, keys)
        : client.list({ prefix, ...bounds, keysOnly: true }),
    );
  }
  if (prefix !== undefined && !input.has("yes") && process.stdin.isTTY) {
    await confirmDeletion(prefix, bounds);
  }
  const undo = prefix === undefined ? null : await undoAdvice(input, caller, prefix);
  let count = 0;
  let isUnknown = false;
  // Let the running requests end, so that the count is exact. A second signal ends the process.
  const stop = new AbortController();
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    process.once(signal, () =>
      stop.abort(new Exit(128 + constants.signals[signal], "interrupted")),
    );
  }
  const onDeleted = (total: number): void => {
    count = total;
  };
  try {
    if (prefix === undefined) {
      await deleteKeys(client, keys, onDeleted, stop.signal);
    } else {
      await deletePrefix(caller, prefix, { ...bounds, onDeleted }, stop.signal);
    }
    const isSilent = prefix === undefined && !process.stderr.isTTY;
    report(input, { deleted: count }, isSilent ? null : `${counted(count, "key")} deleted`);
  } catch (error) {
    isUnknown = error instanceof OutcomeUnknownError;
    const least = isUnknown ? "at least " : "";
    const sentence = `${least}${counted(count, "key")} deleted; repeat the command to delete the rest`;
    report(input, { deleted: count, complete: false }, sentence);
    throw error;
  } finally {
    if (undo && (count > 0 || isUnknown)) {
      note(undo);
    }
  }
}

type Bounds = Pick<DeletePrefixOptions, "start" | "end">;

function boundsOfDeletion(input: Input): Bounds {
  const start = input.text("start");
  const end = input.text("end");
  if (start === "" || end === "") {
    throw new UsageError("--start and --end must not be empty");
  }
  return { ...(start && { start }), ...(end && { end }) };
}

function confirmDeletion(prefix: string, { start, end }: Bounds): Promise<void> {
  const part = `${start ? `, from ${start} on` : ""}${end ? `, before ${end}` : ""}`;
  const question = `Delete all keys that begin with ${prefix}${part}?`;
  return confirmOrExit(question, "nothing was deleted", true);
}

async function undoAdvice(input: Input, caller: Caller, prefix: string) {
  const { undoOfDeletion } = await import("../backup/undo.ts");
  return undoOfDeletion(input, caller, prefix);
}

async function deleteKeys(
  client: FlotillaClient,
  keys: readonly Key[],
  onDeleted: (count: number) => void,
  stop: AbortSignal,
): Promise<void> {
  let count = 0;
  const errors: unknown[] = [];
  for (let at = 0; at < keys.length && errors.length === 0; at += deletionsMax) {
    stop.throwIfAborted();
    const some = keys.slice(at, at + deletionsMax);
    for (const each of await Promise.allSettled(some.map((key) => client.delete(key)))) {
      if (each.status === "rejected") {
        errors.push(each.reason);
      } else if (each.value.deleted) {
        count++;
      }
    }
    onDeleted(count);
  }
  throwWorst(errors);
}

async function* existing(client: FlotillaClient, keys: readonly Key[]): AsyncGenerator<Entry> {
  for (const key of keys) {
    const entry = await client.get(key);
    yield* entry === null ? [] : [entry];
  }
}

async function listDeletions(input: Input, entries: AsyncIterable<Entry>): Promise<void> {
  let count = 0;
  for await (const entry of entries) {
    count++;
    if (formatOf(input) !== "json") {
      await write(Buffer.concat([entry.keyBytes, lineFeed]));
    }
  }
  report(input, { deleted: 0, would_delete: count }, `${counted(count, "key")} would be deleted`);
}

/** Adds to a number. */
export async function incr(input: Input, { client }: Connection): Promise<void> {
  const by = input.args[1] ?? "1";
  if (!/^-?\d+$/.test(by)) {
    throw new UsageError(`${by} is not a whole number`);
  }
  const ttl = input.duration("ttl");
  const options = { by: BigInt(by), ...(ttl === undefined ? {} : { ttl }) };
  const key = input.argument(0);
  if (formatOf(input) !== "json") {
    return print(String(await client.increment(key, options)));
  }
  const { value, expiresInMs } = await client.increment(key, { ...options, withExpiry: true });
  print(JSON.stringify({ value: String(value), expires_in_ms: expiresInMs }));
}

/** Sets a new time to live, and prints the value if `--get` asks for it. */
export async function touch(input: Input, { client, caller }: Connection): Promise<void> {
  const [key = "", text = ""] = input.args;
  const ttl = text === "none" ? text : durationOf(text, "the time to live");
  if (input.has("get")) {
    const entry = await client.touch(key, ttl, { record: true, largeBytesMax: 0 });
    return printEntry(input, caller, entry ?? missing(key));
  }
  if (!(await client.touch(key, ttl))) {
    missing(key);
  }
  const sentence = ttl === "none" ? "never expires" : `expires in ${timeText(ttl)}`;
  reportQuietly(input, { touched: true, ttl_ms: ttl === "none" ? null : ttl }, sentence);
}

/** Lists keys. */
export async function ls(input: Input, { client, caller }: Connection): Promise<void> {
  const format = formatOf(input);
  const max = input.count("limit", Number.MAX_SAFE_INTEGER);
  const range = rangeOf(input);
  if (input.has("count")) {
    input.refuse(["limit"], "does not go with --count");
    const count = await client.count(range);
    return print(format === "json" ? JSON.stringify({ count }) : String(count));
  }
  // An import of these lines must not start a delayed job.
  const jobStates = new WeakMap<Entry, unknown>();
  const jobOf = (entry: Entry): object => ({ job_state: jobStates.get(entry) });
  const listed = { ...range, keysOnly: format === "raw", reverse: input.has("reverse") };
  const jsonOf = (entry: Entry): object =>
    entry.isFolder ? { prefix: keyJson(entry.keyBytes) } : { ...entryJson(entry), ...jobOf(entry) };
  const runs = listEntries(caller, listed, jobStates);
  const rows: string[][] = [];
  let left = max;
  for await (const run of runs) {
    const entries = run.slice(0, left);
    const [first] = entries;
    if (format === "raw") {
      await write(Buffer.concat(entries.flatMap(({ keyBytes }) => [keyBytes, lineFeed])));
    } else if (format === "table") {
      rows.push(...entries.map(tableRowOf));
    } else if (first?.large !== undefined && !input.has("omitLarge")) {
      await writeEntryJson(caller, first, {
        after: jobOf(first),
        isStale: range.consistency === "stale",
      });
    } else {
      await write(entries.map((entry) => `${JSON.stringify(jsonOf(entry))}\n`).join(""));
    }
    left -= entries.length;
    if (left === 0) {
      break;
    }
  }
  if (format === "table") {
    await printTable(["key", "value", "revision", "expires in"], rows);
  }
}

/** Shows the largest folders with a prefix, and the size of all its keys. */
export async function du(input: Input, { client }: Connection): Promise<void> {
  const max = input.count("limit", 100);
  const { folders, ...all } = await client.sizes({
    ...rangeOf(input),
    delimiter: input.text("delimiter") ?? "/",
  });
  const shown = folders.sort((a, b) => b.sizeBytes - a.sizeBytes).slice(0, max);
  const jsonOf = ({ count, sizeBytes }: Size): object => ({ count, size_bytes: sizeBytes });
  const rowOf = (name: string, { count, sizeBytes }: Size): string[] => [
    sizeText(sizeBytes),
    String(count),
    name,
  ];
  const prefixes = shown.map((each) => ({ ...keyJson(each.keyBytes), ...jsonOf(each) }));
  const rows = [
    ...shown.map((each) => rowOf(keyText(each.keyBytes), each)),
    rowOf("(all keys)", all),
  ];
  await printList(input, { ...jsonOf(all), prefixes }, ["size", "keys", "folder"], rows);
  if (shown.length < folders.length) {
    note(`These are the largest of ${counted(folders.length, "folder")}. --limit shows more.`);
  }
}

function rangeOf(input: Input): RangeOptions {
  if (input.has("snapshot")) {
    input.refuse(["stale", "maxStaleness"], "does not go with --snapshot");
  }
  return {
    prefix: input.args[0] ?? "",
    start: input.text("start"),
    end: input.text("end"),
    delimiter: input.text("delimiter"),
    ...(input.has("snapshot") ? { consistency: "snapshot" } : readOptionsOf(input)),
  };
}

function tableRowOf(entry: Entry): string[] {
  const expires = entry.expiresInMs === null ? "" : timeText(entry.expiresInMs);
  return [keyText(entry.keyBytes), valueText(entry), entry.revision, expires];
}

/** Reports a result. The sentence appears only if a person uses the terminal. */
function reportQuietly(input: Input, document: object, sentence: string): void {
  report(input, document, process.stderr.isTTY ? sentence : null);
}
