import type { QueryResultOf } from "../../../storage/commands/queries.ts";
import { keyAfter } from "../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../../base/api/errors.ts";

/** Some keys of one shard. `end` is the first key after them, or null. */
export interface KeySpan {
  readonly start: Uint8Array;
  readonly end: Uint8Array | null;
}

/** Returns whether a read has met a key of an undecided transaction. */
export function isKeyLocked(error: unknown): error is ServiceError {
  return error instanceof ServiceError && error.code === "key_locked";
}

/**
 * Finds the first part of a range that cannot be read because of a locked key. That is one key, or
 * the space between two keys, in which a transaction would create one. The part is empty if the
 * locked keys come after all of `known`.
 *
 * A shard refuses a whole range without naming the key, so this searches by halves.
 *
 * @param known the first keys of the range, from a stale read. They only serve to divide it
 * @param readUpTo reads the range up to a bound
 */
export async function findLockedSpan(
  range: KeySpan,
  known: Pick<QueryResultOf<"scan">, "items" | "more">,
  readUpTo: (end: Uint8Array) => Promise<unknown>,
): Promise<KeySpan> {
  const bounds = known.items.flatMap(({ key }) => [key, keyAfter(key)]);
  let start = range.start;
  let end: Uint8Array | null = null;
  let low = 0;
  let high = bounds.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    const bound = bounds[middle] ?? start;
    try {
      await readUpTo(bound);
      start = bound;
      low = middle + 1;
    } catch (error) {
      if (!isKeyLocked(error)) {
        throw error;
      }
      end = bound;
      high = middle;
    }
  }
  return { start, end: end ?? (known.more ? start : range.end) };
}
