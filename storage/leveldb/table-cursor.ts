import { compareParts, keyAfter } from "../disk/key-ranges.ts";
import type { RowCursor, ScanRest } from "../disk/row-sources.ts";
import { BlockRows } from "./level-block.ts";
import { firstReaching, type HeldTable } from "./table-levels.ts";
import type { BlockBounds } from "./table-map.ts";

/*
 * Each key belongs to one block of a run: the first one whose bound is not below the key. If the
 * run has the key, that block has its newest version. Older versions may follow in later blocks,
 * and even in later tables. A cursor reads from each block only the keys that belong to it.
 */

/** Puts the block of a key into `rows`, which stay empty if it is damaged. */
export type BlockReader = (table: HeldTable, key: Uint8Array, rows: BlockRows) => BlockBounds;

/** The memory of the cursors of one slice of a scan, by their places. */
const rooms: BlockRows[] = [];

/** Returns the table in which a scan goes on at a key, and the key that it needs there. */
export function placeIn(
  run: readonly HeldTable[],
  key: Uint8Array,
  { gte, lt, isReverse }: ScanRest,
): { readonly at: number; readonly table: HeldTable; readonly key: Uint8Array } | null {
  const at = firstReaching(run, key);
  const table = run[at];
  if (!isReverse) {
    return table !== undefined && isBelow(table.smallest, lt) ? { at, table, key } : null;
  }
  if (table !== undefined && !isBelow(key, table.smallest)) {
    return isBelow(key, gte) ? null : { at, table, key };
  }
  const before = run[at - 1];
  return before === undefined ? null : placeIn(run, before.largest, { gte, lt, isReverse });
}

/** Reads a run: tables that do not overlap, in the order of their keys. */
export class TableCursor implements RowCursor {
  keyIn: Buffer;
  keyAt = 0;
  keyEnd = 0;
  valueIn: Buffer;
  valueAt = 0;
  valueEnd = 0;
  readonly #run: readonly HeldTable[];
  readonly #rest: ScanRest;
  readonly #read: BlockReader;
  readonly #rows: BlockRows;
  /** A key that belongs to the next block, or null if there is none. */
  #ahead: Uint8Array | null;
  /** The rows of the block that are still to be visited. */
  #low = 0;
  #high = 0;

  /** @param place differs from that of all other cursors in use */
  constructor(run: readonly HeldTable[], rest: ScanRest, read: BlockReader, place: number) {
    this.#run = run;
    this.#rest = rest;
    this.#read = read;
    this.#rows = rooms[place] ??= new BlockRows();
    this.#ahead = rest.isReverse ? rest.lt : rest.gte;
    this.keyIn = this.#rows.keys;
    this.valueIn = this.#rows.content;
  }

  next(): boolean {
    while (this.#low >= this.#high) {
      if (!this.#nextBlock()) {
        return false;
      }
    }
    const row = this.#rest.isReverse ? --this.#high : this.#low++;
    const { places } = this.#rows;
    this.keyAt = places[4 * row] ?? 0;
    this.keyEnd = places[4 * row + 1] ?? 0;
    this.valueAt = places[4 * row + 2] ?? 0;
    this.valueEnd = places[4 * row + 3] ?? 0;
    return true;
  }

  #nextBlock(): boolean {
    const { gte, lt, isReverse } = this.#rest;
    const place = this.#ahead && placeIn(this.#run, this.#ahead, this.#rest);
    if (place === null) {
      return false;
    }
    const rows = this.#rows;
    const block = this.#read(place.table, place.key, rows);
    this.keyIn = rows.keys;
    this.valueIn = rows.content;
    this.#high = rows.find(lt);
    if (isReverse) {
      const after = block.after ?? this.#run[place.at - 1]?.largest ?? null;
      this.#ahead = after === null || isBelow(after, gte) ? null : after;
      this.#low = rows.find(this.#ahead === null ? gte : keyAfter(this.#ahead));
    } else {
      const next = keyAfter(block.last);
      this.#ahead = isBelow(next, lt) ? next : null;
      this.#low = rows.find(place.key);
    }
    return true;
  }
}

function isBelow(one: Uint8Array, other: Uint8Array): boolean {
  return compareParts(one, 0, one.length, other, 0, other.length) < 0;
}
