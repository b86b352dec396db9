import type { RowSum } from "../commands/arc-commands.ts";
import { crc32c } from "../disk/checksum.ts";
import type { StateRow } from "../state/state-scan.ts";
import type { StateStore } from "../state/state-store.ts";

/**
 * A table whose rows follow their names to another shard. machine/moving-tables.ts lists them. With
 * only `table`, the key of a row is its name, and the row moves byte for byte.
 */
export interface MovingTable {
  readonly table: number;
  /** Returns the name that decides the shard of a row. */
  readonly nameInKey?: (key: Uint8Array) => Uint8Array;
  readonly nameInBody?: (body: Uint8Array) => Uint8Array;
  /** Returns the reason why a row cannot stay apart from other names, or null. */
  readonly obstacle?: (row: StateRow, moves: (name: Uint8Array) => boolean) => string | null;
  /**
   * Returns a row in the form that is sent to the taker, or null if the row is obsolete. Unless
   * `isLive`, the result may depend only on the state.
   */
  readonly pack?: (row: StateRow, isLive: boolean) => Uint8Array | null;
  /**
   * Returns the bytes of a row that are equal in donor and taker, or null if the row is left out of
   * the comparison. Throws CodecError if the row is malformed.
   */
  readonly comparedBytes?: (row: StateRow) => Uint8Array | null;
  /** Returns a packed row whose ids cannot equal those in the rows of another shard. */
  readonly withUniqueIds?: (body: Uint8Array) => Uint8Array;
  /** Returns whether only a log entry with a time can store a packed row. */
  readonly needsTime?: (body: Uint8Array) => boolean;
  /** Stores a packed row, or deletes a row if `body` is null. Makes no event. */
  readonly store?: (key: Uint8Array, body: Uint8Array | null) => void;
  readonly shared?: SharedRows;
}

/**
 * The rows of a table that stand for the rows of several names. Such a row stays in its shard, and
 * the taker gets its parts. Changes are not copied, so it must gain no part during a move.
 */
export interface SharedRows {
  readonly is: (body: Uint8Array) => boolean;
  readonly partsOf: (row: StateRow) => readonly StateRow[];
  /** Removes the parts whose names have moved. */
  readonly purge: (row: StateRow, moves: (name: Uint8Array) => boolean) => void;
}

/** The sum of no rows. */
export const noRows: RowSum = { count: 0, sum: 0 };

const sumModulus = 2 ** 48;

/** Returns whether a row belongs to a name that moves. A shared row never does. */
export function rowMoves(
  table: MovingTable,
  { key, body }: StateRow,
  moves: (name: Uint8Array) => boolean,
): boolean {
  return (
    table.shared?.is(body) !== true &&
    moves(table.nameInBody?.(body) ?? table.nameInKey?.(key) ?? key)
  );
}

/** Returns the parts of a shared row that move. Any other row has none. */
export function movingParts(
  table: MovingTable,
  row: StateRow,
  moves: (name: Uint8Array) => boolean,
): readonly StateRow[] {
  const parts = table.shared?.is(row.body) === true ? table.shared.partsOf(row) : [];
  return parts.filter((part) => rowMoves(table, part, moves));
}

/** Returns a row in the form that is sent to the taker, or null if the row is obsolete. */
export function packed(table: MovingTable, row: StateRow, isLive: boolean): Uint8Array | null {
  return table.pack === undefined ? row.body : table.pack(row, isLive);
}

/** Returns the sum of one row. */
export function sumOf({ table, comparedBytes }: MovingTable, row: StateRow): RowSum {
  const bytes = comparedBytes === undefined ? row.body : comparedBytes(row);
  return bytes === null ? noRows : { count: 1, sum: crc32c(bytes, crc32c(row.key, table)) };
}

/** Adds two sums, or subtracts the second one. */
export function added(a: RowSum, b: RowSum, sign: 1 | -1 = 1): RowSum {
  return { count: a.count + sign * b.count, sum: (a.sum + sign * b.sum + sumModulus) % sumModulus };
}

/** Writes a row as it is, or deletes it if `body` is null. `body` must never change. */
export function storeRow(
  store: StateStore,
  table: number,
  key: Uint8Array,
  body: Uint8Array | null,
): void {
  const row = store.find(table, key);
  if (body === null) {
    store.delete(row);
  } else {
    store.put(row, (writer, bytes) => writer.raw(bytes), body, body);
  }
}
