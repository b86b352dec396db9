import type { KeyRange } from "./database.ts";
import { allKeys } from "./key-ranges.ts";
import type { Level } from "./level.ts";
import { type LevelWrites, unusedKeyAfter } from "./level-writes.ts";
import type { TableSource } from "./row-sources.ts";

/** A table of LevelDB: an immutable file with records. */
export interface TableFile {
  readonly number: number;
  readonly bytes: number;
}

const firstKey = new Uint8Array(1);
const lastKey = new Uint8Array(64).fill(0xff);

/** Lists and compacts the tables of an open LevelDB. */
export class LevelTables {
  readonly #level: Level;
  readonly #writes: LevelWrites;
  readonly #reader: TableSource | null;

  constructor(level: Level, writes: LevelWrites, reader: TableSource | null) {
    this.#level = level;
    this.#writes = writes;
    this.#reader = reader;
  }

  /** Returns the tables that belong to the database now. */
  list(): readonly TableFile[] {
    const lines = this.#level.getProperty("leveldb.sstables").matchAll(/^ (\d+):(\d+)\[/gm);
    return Array.from(lines, ([, number, bytes]) => ({
      number: Number(number),
      bytes: Number(bytes),
    }));
  }

  /** Removes deleted and overwritten data from the disk. Needs room for a copy of the range. */
  async compact(range: KeyRange = { gte: firstKey, lt: allKeys.lt }): Promise<void> {
    await this.#writes.compact(range);
    await this.#reader?.idle();
  }

  /** Moves recent writes from LevelDB's log to a table, and deletes files that nothing uses. */
  flush(): Promise<void> {
    // No table has this key, so nothing else is compacted.
    return this.compact({ gte: lastKey, lt: lastKey });
  }

  /**
   * Rewrites the tables of a range without deleted and overwritten data. Needs free space for a
   * copy of the range. Call `flush` first.
   *
   * @param innerKeys keys in the range, at least one within each table that must be rewritten
   */
  async rewrite(range: KeyRange, innerKeys: readonly Uint8Array[]): Promise<void> {
    // LevelDB rewrites a table of the deepest level only if a newer table overlaps it. Deleting
    // unused keys creates such a table.
    await this.#writes.delete(innerKeys.map(unusedKeyAfter), true);
    await this.compact(range);
  }
}
