import { compareKeys, keyAfter } from "../disk/key-ranges.ts";
import { SourceCursor, type ScanRest } from "../disk/row-sources.ts";
import { BlockRows } from "./level-block.ts";
import { firstReaching, type HeldTable, type TableRun } from "./table-levels.ts";
import type { BlockBounds } from "./table-map.ts";

/*
 * Each key belongs to one block of a run: the first one whose bound is not below the key. If the
 * run has the key, that block has its newest version. Older versions may follow in later blocks,
 * and even in later tables. A cursor reads from each block only the keys that belong to it.
 */

/** Puts the block of a key into `rows`, which stay empty if it is damaged. */
export type BlockReader = (table: HeldTable, key: Uint8Array, rows: BlockRows) => BlockBounds;

/** The memory of the cursors of one slice of a scan, by their numbers. */
const rooms: BlockRows[] = [];

/** Returns the table in which a scan goes on at a key, and the key that it needs there. */
export function placeIn(
  run: TableRun,
  key: Uint8Array,
  { gte, lt, isReverse }: ScanRest,
): { readonly at: number; readonly table: HeldTable; readonly key: Uint8Array } | null {
  const at = firstReaching(run, key);
  const table = run[at];
  if (!isReverse) {
    return table !== undefined && compareKeys(table.smallest, lt) < 0 ? { at, table, key } : null;
  }
  if (table !== undefined && compareKeys(key, table.smallest) >= 0) {
    return compareKeys(key, gte) < 0 ? null : { at, table, key };
  }
  const before = run[at - 1];
  return before === undefined ? null : placeIn(run, before.largest, { gte, lt, isReverse });
}

/**
 * Returns a cursor for a run.
 *
 * @param room differs from that of all other cursors in use
 */
export function cursorOf(
  run: TableRun,
  rest: ScanRest,
  read: BlockReader,
  room: number,
): SourceCursor {
  const { gte, lt, isReverse } = rest;
  const rows = (rooms[room] ??= new BlockRows());
  /** A key that belongs to the next block, or null if there is none. */
  let ahead: Uint8Array | null = isReverse ? lt : gte;
  /** The rows of the block that are still to be visited. */
  let low = 0;
  let high = 0;
  const cursor: SourceCursor = new SourceCursor(() => {
    while (low >= high) {
      const place = ahead && placeIn(run, ahead, rest);
      if (place === null) {
        return false;
      }
      const block = read(place.table, place.key, rows);
      if (isReverse) {
        const after = block.after ?? run[place.at - 1]?.largest ?? null;
        ahead = after === null || compareKeys(after, gte) < 0 ? null : after;
        low = rows.find(ahead === null ? gte : keyAfter(ahead));
      } else {
        const next = keyAfter(block.last);
        ahead = compareKeys(next, lt) < 0 ? next : null;
        low = rows.find(place.key);
      }
      high = rows.find(lt);
    }
    rows.show(isReverse ? --high : low++, cursor);
    return true;
  });
  return cursor;
}
