import {
  closeSync,
  existsSync,
  linkSync,
  mkdirSync,
  openSync,
  readdirSync,
  readSync,
  renameSync,
  rmSync,
} from "node:fs";
import { readdir, readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import type { KeyRange } from "../disk/database.ts";
import { allKeys, keyAfter } from "../disk/key-ranges.ts";
import { LevelDatabase } from "../disk/level-database.ts";
import { logBlockBytes, readLevelLog } from "./level-log.ts";
import {
  currentManifest,
  damagedFile,
  type LiveTable,
  readEdit,
  sharedBordersOf,
} from "./level-manifest.ts";
import { TableChecker, tablePath } from "./table-checker.ts";

/** Name of the folder in a store that has a second link to each table. */
export const heldFolder = "held";

/** A table whose file stays readable after LevelDB has deleted it. */
export interface HeldTable extends LiveTable {
  /** The second link. On a file system without hard links, it is LevelDB's own file. */
  readonly path: string;
}

/** The callbacks of `HeldTables`. */
export interface TableEvents {
  /** Called with a table that a compaction has read, and with the keys of the whole compaction. */
  readonly onCompacted: (table: HeldTable, keys: KeyRange) => void;
  /** Called with a key whose versions a compaction has written to two tables. */
  readonly onSplit: (key: Uint8Array) => void;
}

/**
 * Follows the tables of an open store by reading the end of its manifest. LevelDB appends a change
 * there before it takes effect, so the list is never behind a read that has already ended.
 */
export class HeldTables {
  readonly #store: string;
  readonly #events: TableEvents;
  readonly #live = new Map<number, HeldTable>();
  /** The tables of each level, ordered by their largest keys. Only those of level 0 overlap. */
  readonly #levels: HeldTable[][] = [];
  /** Tables that compactions have read, until `release`. */
  readonly #compacted = new Set<HeldTable>();
  #manifest: { readonly file: number; readonly path: string } | null = null;
  /** Offset in the manifest at which the next record begins. */
  #end = 0;

  /** The caller must have the lock of the store, or have checked that nobody has. */
  constructor(store: string, events: TableEvents) {
    this.#store = store;
    this.#events = events;
    restoreDeleted(store);
    rmSync(join(store, heldFolder), { recursive: true, force: true });
  }

  /** Begins to follow the manifest that LevelDB has written when it opened the store. */
  attach(path: string): void {
    this.#manifest = { file: openSync(path, "r"), path };
    this.follow();
  }

  /** Reads the new records of the manifest. Costs one system call if there are none. */
  follow(): void {
    if (this.#manifest === null || readSync(this.#manifest.file, probe, 0, 1, this.#end) === 0) {
      return;
    }
    const { file, path } = this.#manifest;
    const start = this.#end - (this.#end % logBlockBytes);
    const { records, end, damagedAt } = readLevelLog(readFrom(file, start), this.#end - start);
    if (damagedAt !== null) {
      throw damagedFile(path, `wrong checksum at byte ${start + damagedAt}`);
    }
    this.#end = start + end;
    for (const record of records) {
      const { added, deleted } = readEdit(record, path);
      const gone = deleted.flatMap((number) => this.#live.get(number) ?? []);
      // A table that moves to another level is deleted and added.
      const inputs = gone.filter(({ number }) => !added.some((each) => each.number === number));
      inputs.forEach((table) => this.#remove(table));
      added.forEach((table) => this.hold(table));
      for (const table of inputs) {
        this.#compacted.add(table);
        this.#events.onCompacted(table, spanOf(inputs));
      }
      if (inputs.length > 0) {
        sharedBordersOf(added).forEach(this.#events.onSplit);
      }
    }
  }

  /** Adds a table, or changes its level. */
  hold(table: LiveTable): HeldTable {
    const known = this.#live.get(table.number);
    if (known !== undefined) {
      this.#remove(known);
    }
    const held = { ...table, path: known?.path ?? this.#link(table) };
    const level = (this.#levels[table.level] ??= []);
    level.splice(firstReaching(level, table.largest), 0, held);
    this.#live.set(table.number, held);
    return held;
  }

  table(number: number): HeldTable | null {
    return this.#live.get(number) ?? null;
  }

  /**
   * Returns the tables that an iterator over the range reads, also those that are not released yet.
   * It looks at all of level 0, and in the other levels at the next table on each side.
   */
  around({ gte, lt }: KeyRange): readonly HeldTable[] {
    const live = this.#levels.flatMap((level, depth) =>
      depth === 0
        ? level
        : level.slice(Math.max(firstReaching(level, gte) - 1, 0), firstReaching(level, lt) + 2),
    );
    return this.#compacted.size === 0 ? live : [...live, ...this.#compacted];
  }

  /** Returns the keys of a table together with the nearest keys of its neighbours in its level. */
  reachOf(table: HeldTable): KeyRange {
    const level = (table.level > 0 ? this.#levels[table.level] : undefined) ?? [];
    const before = level.findLast(({ largest }) => compare(largest, table.smallest) < 0);
    const after = level.find(({ smallest }) => compare(smallest, table.largest) > 0);
    return {
      gte: before?.largest ?? allKeys.gte,
      lt: after === undefined ? allKeys.lt : keyAfter(after.smallest),
    };
  }

  /** Returns the tables that may have the key, also those that are not released yet. */
  holding(key: Uint8Array): readonly HeldTable[] {
    const found: HeldTable[] = [];
    this.#levels.forEach((level, depth) => {
      for (let at = firstReaching(level, key), table; (table = level[at]) !== undefined; at++) {
        if (compare(table.smallest, key) <= 0) {
          found.push(table);
        } else if (depth > 0 && compare(table.smallest, table.largest) < 0) {
          // A table with versions of only one key may stand before another that ends with that key.
          break;
        }
      }
    });
    for (const table of this.#compacted) {
      if (compare(table.smallest, key) <= 0 && compare(table.largest, key) >= 0) {
        found.push(table);
      }
    }
    return found;
  }

  /** Frees the space of a table that a compaction has read. */
  async release(table: HeldTable): Promise<void> {
    this.#compacted.delete(table);
    await rm(this.#linkOf(table), { force: true });
  }

  async close(): Promise<void> {
    if (this.#manifest !== null) {
      closeSync(this.#manifest.file);
      this.#manifest = null;
    }
    restoreDeleted(this.#store);
    await rm(join(this.#store, heldFolder), { recursive: true, force: true });
  }

  #remove(table: HeldTable): void {
    const level = this.#levels[table.level] ?? [];
    level.splice(level.indexOf(table), 1);
    this.#live.delete(table.number);
  }

  #linkOf({ number }: LiveTable): string {
    return join(this.#store, heldFolder, String(number));
  }

  #link(table: LiveTable): string {
    const original = tablePath(this.#store, table);
    const link = this.#linkOf(table);
    try {
      mkdirSync(join(this.#store, heldFolder), { recursive: true });
      linkSync(original, link);
      return link;
    } catch {
      // The table is gone already, the disk is full, or the file system has no hard links.
      return original;
    }
  }
}

/**
 * Puts back each table whose second link is its last, because somebody else may have deleted it.
 * If LevelDB has, it deletes the table again when it opens the store.
 */
function restoreDeleted(store: string): void {
  const folder = join(store, heldFolder);
  if (existsSync(folder)) {
    for (const name of readdirSync(folder)) {
      const path = tablePath(store, { number: Number(name) });
      if (/^\d+$/.test(name) && !existsSync(path)) {
        renameSync(join(folder, name), path);
      }
    }
  }
}

/**
 * Verifies the inputs of compactions that a crash has left unverified in the folder of links.
 * Returns the keys of the compactions that have read damage. Call it before the store is opened.
 */
export async function findCopiedDamage(store: string): Promise<readonly KeyRange[]> {
  const folder = join(store, heldFolder);
  const links = new Set(await readdir(folder).catch(() => []));
  if (links.size === 0) {
    return [];
  }
  await LevelDatabase.checkUnused(store);
  // The check of the store deals with a damaged manifest.
  const compactions = await compactionsOf(store).catch(() => []);
  const checker = new TableChecker(store);
  const copied: KeyRange[] = [];
  for (const inputs of compactions) {
    for (const table of inputs.filter(({ number }) => links.has(String(number)))) {
      if ((await checker.findDamage(table, join(folder, String(table.number)))) !== null) {
        copied.push(spanOf(inputs));
      }
    }
  }
  return copied;
}

/** Returns the inputs of each compaction in the manifest. */
async function compactionsOf(store: string): Promise<readonly (readonly LiveTable[])[]> {
  const path = await currentManifest(store);
  const known = new Map<number, LiveTable>();
  return readLevelLog(await readFile(path)).records.map((record) => {
    const { added, deleted } = readEdit(record, path);
    added.forEach((table) => known.set(table.number, table));
    return deleted
      .filter((number) => !added.some((each) => each.number === number))
      .flatMap((number) => known.get(number) ?? []);
  });
}

const probe = new Uint8Array(1);

function readFrom(file: number, start: number): Buffer {
  const blocks: Buffer[] = [];
  for (let at = start; ; at += logBlockBytes) {
    const block = Buffer.allocUnsafe(logBlockBytes);
    const length = readSync(file, block, 0, logBlockBytes, at);
    blocks.push(block.subarray(0, length));
    if (length < logBlockBytes) {
      return Buffer.concat(blocks);
    }
  }
}

/** Returns the position of the first table whose largest key is not below `key`. */
function firstReaching(level: readonly LiveTable[], key: Uint8Array): number {
  let low = 0;
  let high = level.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (compare(level[middle]?.largest ?? key, key) < 0) {
      low = middle + 1;
    } else {
      high = middle;
    }
  }
  return low;
}

/** Like `Buffer.compare`, whose native call costs more than comparing two short keys. */
function compare(one: Uint8Array, other: Uint8Array): number {
  const length = Math.min(one.length, other.length);
  for (let i = 0; i < length; i++) {
    const difference = (one[i] ?? 0) - (other[i] ?? 0);
    if (difference !== 0) {
      return difference;
    }
  }
  return one.length - other.length;
}

/** Returns whether the keys of a table overlap a range. */
export function mayHaveKeys({ smallest, largest }: LiveTable, { gte, lt }: KeyRange): boolean {
  return compare(smallest, lt) < 0 && compare(largest, gte) >= 0;
}

/** Returns the smallest range with all keys of these tables. */
export function spanOf(tables: readonly LiveTable[]): KeyRange {
  const lowest = (one: Uint8Array, other: Uint8Array) => (compare(one, other) < 0 ? one : other);
  const highest = (one: Uint8Array, other: Uint8Array) => (compare(one, other) > 0 ? one : other);
  return {
    gte: tables.map(({ smallest }) => smallest).reduce(lowest),
    lt: keyAfter(tables.map(({ largest }) => largest).reduce(highest)),
  };
}
