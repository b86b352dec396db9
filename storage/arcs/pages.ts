import {
  afterTables,
  firstCursor,
  type MovedRow,
  type RowCursor,
  type RowPage,
  type ArcTransfer,
} from "../commands/arc-commands.ts";
import { keyAfter, latin1Of } from "../disk/key-ranges.ts";
import type { StateRow } from "../state/state-scan.ts";
import type { StateStore } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";
import type { DonorChanges } from "./changes.ts";
import {
  added,
  type MovingTable,
  movingParts,
  noRows,
  packed,
  rowMoves,
  sumOf,
} from "./moving-table.ts";

/** The rows of a shard that one move concerns. */
export interface MovingRows {
  readonly store: StateStore;
  /** By number, in ascending order. */
  readonly tables: ReadonlyMap<number, MovingTable>;
  readonly transfer: ArcTransfer;
  readonly moves: (name: Uint8Array) => boolean;
}

type Rows = Omit<MovingRows, "transfer">;

/** The tables whose rows exist only for the time of a move. */
export const scratchTables: readonly number[] = [stateTable.movingChanges, stateTable.movingGroups];

/** A page ends with the row that reaches one of these limits. */
const pageBytesMax = 256 * 1024;
const leftoverBytesMax = 1024 * 1024;
/** Applying a page blocks the event loop of every replica, and clients of all shards wait. */
const pageRowsMax = 200;
/** Enough for all changes that a release can return. */
const changesMax = 1000;
/** Number of rows after which a page ends, even if none of them moves. */
const scannedRowsMax = 8000;
/** One step blocks the event loop for about a millisecond. */
const rowsPerStep = 500;
const namesPerStep = 1000;

/**
 * Returns the next rows for the taker. Pages show different moments. That is enough, because each
 * later change of a row is among the changes.
 */
export async function copyPage(
  source: Rows,
  from: RowCursor,
  behindBytes: number,
): Promise<RowPage> {
  const rows: MovedRow[] = [];
  let bytes = 0;
  let obstacle: string | null = null;
  const next = await walk(source, [...source.tables.keys()], from, (table, row, isMoving) => {
    obstacle ??= table.obstacle?.(row, source.moves) ?? null;
    for (const each of isMoving ? [row] : movingParts(table, row, source.moves)) {
      const body = packed(table, each, true);
      if (body !== null) {
        rows.push({ table: table.table, key: each.key, body });
        bytes += each.key.length + body.length;
      }
    }
    return bytes < pageBytesMax && rows.length < pageRowsMax;
  });
  return { rows, next, isLast: false, behindBytes, sum: noRows, obstacle };
}

/** Returns the next rows for a taker that also receives rows of other shards. */
export async function heldPage(source: Rows, from: RowCursor): Promise<RowPage> {
  const page = await copyPage(source, from, 0);
  const rows = page.rows.map(({ table, key, body }) => {
    const withUniqueIds = source.tables.get(table)?.withUniqueIds;
    return { table, key, body: body && (withUniqueIds?.(body) ?? body) };
  });
  return { ...page, rows };
}

/** Returns the present content of the rows that have changed, from a change on. */
export function changesPage(
  { store, tables, transfer }: MovingRows,
  changes: DonorChanges,
  first: number,
  isLive: boolean,
): RowPage {
  const rows = new Map<string, MovedRow>();
  let bytes = 0;
  let change = first;
  let next = changes.at(change);
  for (; next !== null && bytes < pageBytesMax && change - first < changesMax;) {
    const { table, key } = next;
    const id = `${table} ${latin1Of(key)}`;
    const moving = tables.get(table);
    if (!rows.has(id) && moving !== undefined) {
      const stored = store.get(table, key);
      const body = stored && packed(moving, { key, body: stored }, isLive);
      rows.set(id, { table, key, body });
      bytes += key.length + (body?.length ?? 0);
    }
    change += 1;
    next = changes.at(change);
  }
  return {
    rows: [...rows.values()],
    next: { ...firstCursor, table: afterTables, change },
    isLast: next === null,
    behindBytes: transfer.changedBytes - (next?.bytesBefore ?? transfer.changedBytes),
    sum: noRows,
    obstacle: null,
  };
}

/** Returns the next rows that a shard must purge, without their bodies. */
export async function leftoversPage(source: MovingRows, from: RowCursor): Promise<RowPage> {
  const rows: MovedRow[] = [];
  let bytes = 0;
  let sum = noRows;
  const tables = [
    ...scratchTables,
    ...(hasForeignRows(source.transfer, source) ? source.tables.keys() : []),
  ];
  const next = await walk(source, tables, from, (table, row, isMoving) => {
    if (isMoving || movingParts(table, row, source.moves).length > 0) {
      rows.push({ table: table.table, key: row.key, body: null });
      bytes += row.key.length + row.body.length;
      const body = isMoving && source.tables.has(table.table) ? packed(table, row, false) : null;
      sum = body === null ? sum : added(sum, sumOf(table, { key: row.key, body }));
    }
    return bytes < leftoverBytesMax && rows.length < pageRowsMax;
  });
  return { rows, next, isLast: next.table === afterTables, behindBytes: 0, sum, obstacle: null };
}

/** Returns whether the rows of the arcs are of no further use to the shard. */
export function hasForeignRows(
  { stage, move }: ArcTransfer,
  { store }: Pick<MovingRows, "store">,
): boolean {
  return store.shard === move.from
    ? stage === "released" || stage === "purging"
    : stage === "cancelled";
}

/** Receives a row, and returns whether the page has room for another one. */
type Take = (table: MovingTable, row: StateRow, isMoving: boolean) => boolean;

/** The search of one page in one table. */
interface TableWalk {
  readonly table: MovingTable;
  readonly start: Uint8Array;
  readonly take: Take;
  /** Counts a row. Returns false if the page must end with it. */
  readonly count: () => boolean;
}

/**
 * Passes rows to `take` until it returns false, and returns the cursor after them. Rows that do not
 * move are passed only if their table can have obstacles.
 */
async function walk(
  source: Rows,
  numbers: readonly number[],
  from: RowCursor,
  take: Take,
): Promise<RowCursor> {
  let scanned = 0;
  const count = (): boolean => ++scanned < scannedRowsMax;
  for (const number of numbers.filter((each) => each >= from.table).sort((a, b) => a - b)) {
    const table = source.tables.get(number) ?? { table: number };
    const start = number === from.table ? from.key : firstCursor.key;
    const walkTable = number === stateTable.keys ? walkKeys : walkRows;
    const key = await walkTable(source, { table, start, take, count });
    if (key !== null) {
      return { ...firstCursor, table: number, key };
    }
  }
  return { ...firstCursor, table: afterTables };
}

/** Resolves to the key with which the next page begins, or to null at the end of the table. */
async function walkRows(
  { store, tables, moves }: Rows,
  { table, start, take, count }: TableWalk,
): Promise<Uint8Array | null> {
  const isScratch = !tables.has(table.table);
  const needsAll = isScratch || (table.nameInBody ?? table.obstacle) !== undefined;
  const needsBody = (key: Uint8Array): boolean => needsAll || moves(table.nameInKey?.(key) ?? key);
  const scan = store.scan(table.table, start, null, needsBody);
  try {
    for (let rows; (rows = await scan.next(rowsPerStep)).length > 0;) {
      for (const row of rows) {
        const isMoving = isScratch || rowMoves(table, row, moves);
        const isFull = (isMoving || needsAll) && !take(table, row, isMoving);
        if (isFull || !count()) {
          return keyAfter(row.key);
        }
      }
    }
    return null;
  } finally {
    await scan.close();
  }
}

/**
 * Like `walkRows`, for the table of keys. Most of its rows stay, and passing a name takes a fifth
 * of the time of a row. So only the rows that move are read, each as it is by then.
 */
async function walkKeys(
  { store, moves }: Rows,
  { table, start, take, count }: TableWalk,
): Promise<Uint8Array | null> {
  const scan = store.names(table.table, start, null);
  try {
    for (let names; (names = await scan.next(namesPerStep)).length > 0;) {
      for (const name of names) {
        const key = Buffer.from(name, "latin1");
        const isMoving = moves(key);
        const body = isMoving ? store.stored.readingOnce(() => store.get(table.table, key)) : null;
        if (isMoving && body === null) {
          // The key was deleted, or the whole replica. The next page finds out which.
          return key;
        }
        const isFull = body !== null && !take(table, { key, body }, true);
        if (isFull || !count()) {
          return keyAfter(key);
        }
      }
    }
    return null;
  } finally {
    await scan.close();
  }
}
