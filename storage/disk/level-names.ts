import type { Iterator } from "classic-level";
import type { Level } from "./level.ts";

/** The key encoding of such an iterator. Unlike `utf8`, it leaves the bytes of its bounds alone. */
export const textKeys = {
  name: "text-keys",
  format: "utf8",
  encode: (bound: string): string => bound,
  decode: (key: string): string => key,
} as const;

const notAscii = /[\u0080-\uffff]/;

/**
 * Reads keys as text. The binding makes a string several times as fast as a buffer, but decodes it
 * as UTF-8, which destroys other bytes.
 */
export class LevelNames {
  readonly #iterator: Iterator<Level, string, string>;
  readonly #prefix: string;

  /** All keys of the iterator must begin with `prefix`, and its last byte must be ASCII. */
  constructor(iterator: Iterator<Level, string, string>, prefix: Uint8Array) {
    this.#iterator = iterator;
    this.#prefix = Buffer.from(prefix).toString();
  }

  /** Like `DatabaseIterator.nextNames`. Resolves to null if one of the keys may not be UTF-8. */
  async next(count: number): Promise<string[] | null> {
    const rows = await this.#iterator.nextv(count);
    if (rows.at(-1)?.[0].startsWith(this.#prefix) === false) {
      return null;
    }
    const names: string[] = [];
    for (const row of rows) {
      const text = row[0].slice(this.#prefix.length);
      if (!notAscii.test(text)) {
        names.push(text);
      } else if (text.includes("\ufffd")) {
        return null;
      } else {
        names.push(Buffer.from(text).toString("latin1"));
      }
    }
    return names;
  }

  close(): Promise<void> {
    return this.#iterator.close();
  }
}
