import { changedKey, idOf, isText } from "../../base/binary-keys.ts";
import type { Key } from "../../base/values.ts";
import type { WatchEvent } from "../../calls/keys/watch.ts";
import type { Input } from "../base/input.ts";
import {
  entryJson,
  formatOf,
  keyJson,
  keyText,
  note,
  noteConnection,
  valueText,
  write,
} from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { writeEntryJson } from "../formats/large-values.ts";

/** Total length of the keys that a watch remembers for a reset. */
const charactersMax = 16_000_000;

/** A line of the output. */
type Line =
  | Extract<WatchEvent, { type: "put" }>
  | { readonly type: "delete" | "expire"; readonly key: Key; readonly transactionId?: string }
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
        await write(`${isJson ? lineJson(line) : lineText(line)}\n`);
      }
      if ("key" in line && ++count >= max) {
        return;
      }
    }
  }
}

function lineJson(line: Line): string {
  const key = "key" in line ? keyJson(line.key) : {};
  return JSON.stringify({
    kind: line.type,
    ...("entry" in line ? entryJson(line.entry) : key),
    transaction_id: "key" in line ? line.transactionId : undefined,
  });
}

function lineText(line: Line): string {
  const value = "entry" in line ? ` ${valueText(line.entry)}` : "";
  const key = "entry" in line ? line.entry.keyBytes : "key" in line ? line.key : null;
  return key === null ? line.type : `${line.type} ${keyText(key)}${value}`;
}

/** The keys that the output has shown as existing. After a reset, it finds the deleted ones. */
class ShownKeys {
  readonly #keys = new Map<string, Key>();
  #characters = 0;
  /** During a reset, the keys that have not appeared again. Otherwise null. */
  #missing: Map<string, Key> | null = null;

  *linesOf(event: WatchEvent): Generator<Line> {
    if (event.type === "reset") {
      this.#missing = new Map(this.#keys);
      yield event;
    } else if (event.type !== "synced") {
      const key = changedKey(event);
      this.#missing?.delete(idOf(key));
      this.#record(key, event.type === "put");
      yield event.type === "put" ? event : { ...event, key };
    } else if (this.#missing !== null) {
      for (const key of this.#missing.values()) {
        this.#record(key, false);
        yield { type: "delete", key };
      }
      this.#missing = null;
      yield event;
    }
  }

  #record(key: Key, exists: boolean): void {
    const id = idOf(key);
    if (!exists) {
      this.#characters -= this.#keys.delete(id) ? id.length : 0;
    } else if (!this.#keys.has(id) && this.#characters < charactersMax) {
      this.#keys.set(id, typeof key === "string" || isText(key) ? id : key);
      this.#characters += id.length;
    }
  }
}
