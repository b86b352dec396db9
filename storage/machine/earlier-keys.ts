import type { KeyRecord } from "../commands/commands.ts";
import type { ScanQuery } from "../commands/queries.ts";
import { textOf } from "../disk/key-ranges.ts";
import type { ChangeHistory } from "./change-history.ts";

/** A key that has changed since a revision, and the record that it had then. */
export interface EarlierKey {
  readonly key: Uint8Array;
  readonly record: KeyRecord | null;
}

/**
 * Returns the keys of a scan's range that have changed since its revision, the last key first.
 * Returns null if the history does not reach back so far.
 */
export function earlierKeys(
  history: ChangeHistory,
  { start, end, at }: ScanQuery,
): EarlierKey[] | null {
  if (at === undefined) {
    return [];
  }
  const entries = history.above(at);
  const found = new Map<string, EarlierKey>();
  for (const { events } of entries ?? []) {
    for (const { key, previous, revision } of events) {
      const isInside = Buffer.compare(key, start) >= 0 && (!end || Buffer.compare(key, end) < 0);
      // The revisions of one key grow, so its first change above `at` knows its record.
      if (revision > at && isInside && !found.has(textOf(key))) {
        found.set(textOf(key), { key, record: previous });
      }
    }
  }
  return entries && [...found.values()].sort((a, b) => Buffer.compare(b.key, a.key));
}
