import type { Entry } from "../../values.ts";
import { describeFailure, Exit, exitCodes } from "../failure.ts";
import type { Input } from "../input.ts";
import { entryJson } from "../get.ts";
import { write } from "../output.ts";
import { startProgress } from "../progress.ts";
import type { Connection } from "../settings.ts";
import { keysText, ttlMsMax } from "./items.ts";
import { Salvage } from "./salvage.ts";

/**
 * Prints keys with their values, one JSON document per line. The first and the last line carry a
 * mark, by which `import` notices a missing end. The marks have no lines of their own, because
 * programs rely on finding a key in every line.
 */
export async function dump(input: Input, { client, caller }: Connection): Promise<void> {
  const prefix = input.args[0] ?? "";
  const salvage = input.has("stale") ? new Salvage(caller, prefix) : null;
  const progress = process.stdout.isTTY ? null : startProgress("Exporting", null);
  let count = 0;
  const put = async (entry: Entry, isLast: boolean): Promise<void> => {
    const start = count === 0 ? { export_start: true } : {};
    await write(lineOf(entry, { ...start, ...(isLast ? { export_count: count + 1 } : {}) }));
    count++;
    progress?.advance(1);
  };
  /** Waits until it is known whether another entry follows. */
  let held: Entry | null = null;
  try {
    for await (const entry of salvage?.entries() ??
      client.list({ prefix, consistency: "linearizable" })) {
      if (held !== null) {
        await put(held, false);
      }
      held = entry;
    }
    const missing = salvage?.missing ?? [];
    if (held !== null) {
      await put(held, missing.length === 0);
    } else if (missing.length > 0) {
      // An empty file would be a complete export without keys.
      await write(`${JSON.stringify({ export_start: true })}\n`);
    }
    if (missing.length > 0) {
      throw new Exit(exitCodes.unavailable, missingText(missing, count));
    }
  } catch (error) {
    if (error instanceof Exit) {
      throw error;
    }
    if (held !== null) {
      await put(held, false);
    }
    const { code, text } = describeFailure(error);
    throw new Exit(code, `${text}\nThe export is incomplete: it has ${keysText(count)}.`);
  } finally {
    progress?.end();
  }
}

function missingText(shards: readonly string[], count: number): string {
  return [
    `no replica of ${shards.length === 1 ? "shard" : "shards"} ${shards.join(", ")} can be read`,
    `The export is incomplete: it has ${keysText(count)} from the other shards. \`flotilla import --partial\` accepts it.`,
    "Start the nodes that `flotilla status` names. If their data is lost for good, run `flotilla recover plan`.",
  ].join("\n");
}

function lineOf(entry: Entry, marks: object): string {
  // Nodes report times outside the range that they accept, such as 0 for a key that is due.
  const left =
    entry.expiresInMs === null ? null : Math.min(Math.max(1, entry.expiresInMs), ttlMsMax);
  const json = JSON.stringify({ ...entryJson(entry), expires_in_ms: left, ...marks });
  // Many programs take these characters for the end of a line.
  const escape = (each: string): string => `\\u${each.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return `${json.replace(/[\u0085\u2028\u2029]/g, escape)}\n`;
}
