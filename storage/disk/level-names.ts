import type { CursorRow } from "./level-cursor.ts";

const notAscii = /[\u0080-\uffff]/;

/**
 * Converts keys that were read as text to the form of `DatabaseIterator.nextNames`. The binding
 * makes a string several times as fast as a buffer, but decodes it as UTF-8, which destroys other
 * bytes. Returns null if one of the keys may not be UTF-8.
 *
 * @param prefix the first bytes of all keys. The last of them must be ASCII.
 */
export function namesOf(rows: readonly CursorRow<string>[], prefix: Uint8Array): string[] | null {
  const start = Buffer.from(prefix).toString();
  if (rows.at(-1)?.[0].startsWith(start) === false) {
    return null;
  }
  const names: string[] = [];
  for (const row of rows) {
    const text = row[0].slice(start.length);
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
