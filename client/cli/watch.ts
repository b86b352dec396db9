import type { WatchEvent } from "../watch.ts";
import type { Input } from "./input.ts";
import { writeEntryJson } from "./transfer/large-values.ts";
import { entryJson, formatOf, note, noteConnection, valueText, write } from "./output.ts";
import type { Connection } from "./settings.ts";

/** Total length of the keys that a watch remembers for a reset. */
const charactersMax = 16_000_000;

/** A line of the output. */
type Line =
  | Extract<WatchEvent, { type: "put" }>
  | { readonly type: "delete" | "expire"; readonly key: string; readonly transactionId?: string }
  | { readonly type: "reset" | "synced" };

/** Prints changes until it is interrupted. */
export async function watch(input: Input, { client, caller }: Connection): Promise<void> {
  const isJson = formatOf(input) === "json";
  const max = input.count("count", Number.MAX_SAFE_INTEGER, 1);
  const what = { prefix: input.args[0] ?? "", initial: input.has("initial") };
  const shown = new ShownKeys();
  let count = 0;
  for await (const event of client.watch({ ...what, onConnection: noteConnection })) {
    if (event.type === "reset") {
      note("changes were missed; all existing keys follow, and any other key is deleted");
    }
    for (const line of shown.linesOf(event)) {
      if (isJson && "entry" in line && !input.has("omitLarge")) {
        const after = { transaction_id: line.transactionId };
        await writeEntryJson(caller, line.entry, { before: { kind: line.type }, after });
      } else {
        await write(`${isJson ? jsonOf(line) : textOf(line)}\n`);
      }
      if ("key" in line && ++count >= max) {
        return;
      }
    }
  }
}

function jsonOf(line: Line): string {
  const key = "key" in line ? { key: line.key } : {};
  return JSON.stringify({
    kind: line.type,
    ...("entry" in line ? entryJson(line.entry) : key),
    transaction_id: "key" in line ? line.transactionId : undefined,
  });
}

function textOf(line: Line): string {
  const value = "entry" in line ? ` ${valueText(line.entry)}` : "";
  return "key" in line ? `${line.type} ${line.key}${value}` : line.type;
}

/** The keys that the output has shown as existing. After a reset, it finds the deleted ones. */
class ShownKeys {
  readonly #keys = new Set<string>();
  #characters = 0;
  /** During a reset, the keys that have not appeared again. Otherwise null. */
  #missing: Set<string> | null = null;

  /** Returns the lines to print for an event. */
  *linesOf(event: WatchEvent): Generator<Line> {
    if (event.type === "reset") {
      this.#missing = new Set(this.#keys);
      yield event;
    } else if (event.type !== "synced") {
      this.#missing?.delete(event.key);
      this.#record(event.key, event.type === "put");
      yield event;
    } else if (this.#missing !== null) {
      for (const key of this.#missing) {
        this.#record(key, false);
        yield { type: "delete", key };
      }
      this.#missing = null;
      yield event;
    }
  }

  #record(key: string, exists: boolean): void {
    if (!exists) {
      this.#characters -= this.#keys.delete(key) ? key.length : 0;
    } else if (!this.#keys.has(key) && this.#characters < charactersMax) {
      this.#keys.add(key);
      this.#characters += key.length;
    }
  }
}
