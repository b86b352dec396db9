/** The command `get`. Scripts call it in loops, so it does not load the whole client. */
import type { Entry, Key } from "../../base/values.ts";
import type { ReadOptions } from "../../calls/shared/options.ts";
import { peekEntry } from "../../calls/shared/read.ts";
import type { Caller } from "../../connection/caller.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { durationOf, keyArgument, UsageError, type Input } from "../base/input.ts";
import { entryJson, formatOf, keyText, print, printJson, write } from "../base/output.ts";
import { callerFor } from "../connect/settings.ts";

/** Returns the options of a read for `--stale` and `--max-staleness`. */
export function readOptionsOf(input: Input): ReadOptions {
  const limit = input.text("maxStaleness");
  return limit === undefined
    ? { consistency: input.has("stale") ? "stale" : "linearizable" }
    : { consistency: "stale", maxStaleness: durationOf(limit, "--max-staleness") };
}

/** Prints the value of a key, byte by byte. */
export async function get(input: Input): Promise<void> {
  const caller = await callerFor(input);
  await printValue(input, caller).finally(() => caller.close());
}

async function printValue(input: Input, caller: Caller): Promise<void> {
  const key = keyArgument(input, input.argument(0));
  const options = readOptionsOf(input);
  if (formatOf(input) !== "json" && input.has("omitLarge")) {
    throw new UsageError("--omit-large needs -o json");
  }
  const wait = input.duration("wait") ?? 0;
  const entry = (await peekEntry(caller, key, { ...options, wait })) ?? missing(key);
  await printEntry(input, caller, entry);
}

/** Ends the command, because a key does not exist. */
export function missing(key: Key): never {
  throw new Exit(exitCodes.notFound, `there is no key ${keyText(key)}`);
}

/** Prints the value of an entry, or with `-o json` all of it. A large value is streamed. */
export async function printEntry(input: Input, caller: Caller, entry: Entry): Promise<void> {
  const isJson = formatOf(input) === "json";
  const options = readOptionsOf(input);
  const isStale = options.consistency === "stale";
  if (isJson && (entry.large === undefined || input.has("omitLarge"))) {
    return printJson(entryJson(entry));
  }
  if (entry.large === undefined) {
    await write(entry.value);
  } else {
    const { download } = await import("../../calls/large/download.ts");
    const { writeEntryJson, writeValue } = await import("../formats/large-values.ts");
    if (isJson) {
      await writeEntryJson(caller, entry, { isStale });
      if (entry.valueError?.code === "value_gone") {
        throw entry.valueError;
      }
      return;
    }
    await writeValue((await download(caller, entry.keyBytes, options)) ?? missing(entry.keyBytes));
  }
  if (process.stdout.isTTY) {
    print("");
  }
}
