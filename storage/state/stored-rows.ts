import type { Database, SplitRecord } from "../disk/database.ts";
import { chunksTable, statePrefixBytes } from "../disk/keys.ts";
import { type OverlayRow, SplitRow } from "./overlay.ts";
import type { RowCache } from "./row-cache.ts";
import { stateTable } from "./state-tables.ts";

/** Reads the rows of one state that are on disk, and spares the disk by a cache. */
export class StoredRows {
  readonly #database: Database;
  readonly #nodeCache: RowCache | null;
  #cache: RowCache | null;
  #isEnding = false;

  /** @param cache for the rows of all shards of the node, or null to read each from the database */
  constructor(database: Database, cache: RowCache | null) {
    this.#database = database;
    this.#nodeCache = cache;
    this.#cache = cache;
  }

  /** Returns the sealed record of a row, or null. With `maySplit`, it may lack a large value. */
  get(key: Uint8Array): Uint8Array | null;
  get(key: Uint8Array, maySplit: boolean): Uint8Array | SplitRecord | null;
  get(key: Uint8Array, maySplit = false): Uint8Array | SplitRecord | null {
    const known = this.#cache?.get(key);
    if (known !== undefined) {
      return known;
    }
    const database = this.#database;
    const record =
      (maySplit && database.getHead ? database.getHead(key) : database.getSync(key)) ?? null;
    if (record !== null && !(record instanceof Uint8Array)) {
      // The collector moves values, so the place of one must not be cached.
      return record;
    }
    this.#cacheOf(key)?.loaded(key, record, this.#isEnding);
    return record;
  }

  /** See `StateStore.lengthOf`. */
  lengthOf(key: Uint8Array, isReadNext: boolean): number {
    const known = this.#cache?.lengthOf(key);
    if (known !== undefined) {
      return known;
    }
    const stored = this.get(key, !isReadNext);
    return stored === null || stored instanceof Uint8Array
      ? (stored?.length ?? 0)
      : stored.rest.length + stored.tail.length;
  }

  /** Returns whether `get` would answer without the disk. */
  isInMemory(key: Uint8Array): boolean {
    if (this.#cache?.has(key) === true) {
      return true;
    }
    const isMissing = this.#database.lacks?.(key) === true;
    if (isMissing) {
      // The read that follows need not search again.
      this.#cacheOf(key)?.loaded(key, null);
    }
    return isMissing;
  }

  /** Must be called for each row of the overlay when it is on disk. */
  written(row: OverlayRow): void {
    const { key } = row;
    if (row instanceof SplitRow) {
      this.#cacheOf(key)?.replaced(key, row.length);
    } else {
      const isIndex = key[statePrefixBytes] === stateTable.namespaceHeads;
      this.#cacheOf(key)?.written(key, row.record, isIndex);
    }
  }

  /**
   * Turns the cache on or off for this state. Turning it off empties the cache of the whole node,
   * because the rows of this state would go out of date there.
   */
  useCache(isUsed: boolean): void {
    if (!isUsed) {
      this.#cache?.clear();
    }
    this.#cache = isUsed ? this.#nodeCache : null;
  }

  /** Runs code that reads rows about to be deleted. The cache keeps such rows only briefly. */
  readingOnce<T>(run: () => T): T {
    this.#isEnding = true;
    try {
      return run();
    } finally {
      this.#isEnding = false;
    }
  }

  /** Returns the cache for a row. Some tables are large and seldom read, and would fill it. */
  #cacheOf(key: Uint8Array): RowCache | null {
    const table = key[statePrefixBytes];
    const isUncached =
      table === chunksTable || table === stateTable.feed || table === stateTable.dueIndex;
    return isUncached ? null : this.#cache;
  }
}
