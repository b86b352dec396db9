import type {
  Database,
  DatabaseBatch,
  DatabaseIterator,
  IterateOptions,
  KeyRange,
} from "./database.ts";
import { StoreFailure, storeFailure } from "./failure.ts";
import { GarbageMap } from "./garbage-map.ts";
import { Level } from "./level.ts";
import { LevelBatch } from "./level-batch.ts";
import { LevelIterator } from "./level-iterator.ts";
import { LevelTables } from "./level-tables.ts";
import { type LevelHealth, LevelWrites } from "./level-writes.ts";
import type { LostRanges } from "./lost-ranges.ts";
import { blockingDiskReads, ReadAhead } from "./read-ahead.ts";
import type { TableSource } from "./row-sources.ts";
import { StateIterator } from "./state-iterator.ts";
import { StateReader } from "./state-reader.ts";

/** Options for opening LevelDB. */
export interface LevelDatabaseOptions {
  /**
   * True only for a new directory. In an existing directory, a missing database is an error,
   * because its data was lost.
   */
  readonly createIfMissing: boolean;
  /**
   * Size of LevelDB's buffer for recent writes. Up to two such buffers are in memory. Writing is 25
   * % faster with 8 to 16 MB than with 4 MB.
   */
  readonly writeBufferBytes?: number;
  /**
   * Reads the tables in place of LevelDB. The database closes it. Absent if the readers of this
   * database notice missing and old records by themselves, and seldom read single keys.
   */
  readonly reader?: TableSource | undefined;
}

/** Number of keys that `clear` deletes at a time. Other writes wait about a millisecond. */
const clearedKeysMax = 250;
const defaultBufferBytes = 16 * 1024 * 1024;
/** LevelDB reads tables rarely and in order, so it needs hardly any cache. */
const caches = { cacheSize: 256 * 1024, maxOpenFiles: 74 };

/**
 * A Database on LevelDB 1.20, through the package `level`. All shards of a node share its
 * databases, so one synced batch serves all shards, and buffers are needed only once.
 */
export class LevelDatabase implements Database {
  readonly readAhead = new ReadAhead({
    read: async (keys) => this.#reader?.prepare(keys),
    clock: () => performance.now(),
    diskReads: blockingDiskReads,
  });
  readonly garbage = new GarbageMap((key) => this.#lengthOf(key));
  readonly tables: LevelTables;
  readonly #level: Level;
  #reader: StateReader | null;
  readonly #writes: LevelWrites;
  #lasting: readonly { readonly isOpen: boolean }[] = [];
  #failure: StoreFailure | null = null;
  /** `LevelWrites.writtenBytes` at the last call of `clear`. */
  #bytesAtClear = 0;
  /** Maximum size of the writes that are not in a table yet: two write buffers. */
  readonly #recentBytesMax: number;

  readonly #health: LevelHealth = {
    checkUsable: () => {
      if (this.#failure !== null) {
        throw this.#failure;
      }
    },
    poison: (doing, error) =>
      (this.#failure ??= storeFailure(`${doing} the store in ${this.path}`, error)),
  };

  private constructor(level: Level, options: LevelDatabaseOptions) {
    const { reader = null, writeBufferBytes = defaultBufferBytes } = options;
    this.#level = level;
    this.#recentBytesMax = 2 * writeBufferBytes;
    this.#reader = reader && new StateReader(level.location, reader);
    this.#writes = new LevelWrites(level, this.#health, this.#reader);
    this.tables = new LevelTables(level, this.#writes, reader);
  }

  /**
   * Opens the database and recovers it after a crash. Rejects with a StoreFailure, whose code
   * distinguishes a locked directory, a damaged directory and a full disk.
   */
  static async open(path: string, options: LevelDatabaseOptions): Promise<LevelDatabase> {
    const level = new Level(path, {
      keyEncoding: "view",
      valueEncoding: "view",
      createIfMissing: options.createIfMissing,
      writeBufferSize: options.writeBufferBytes ?? defaultBufferBytes,
      ...caches,
      compression: true,
    });
    try {
      await level.open();
    } catch (error) {
      throw storeFailure(`opening the store in ${path}`, error);
    }
    return new LevelDatabase(level, options);
  }

  /**
   * Throws StoreFailure `locked` if a process has the store open. Changes nothing and does not keep
   * the lock.
   */
  static async checkUnused(path: string): Promise<void> {
    // With these options, LevelDB always refuses to open the store, whether it exists or not. But
    // it takes the lock first, and reports `locked` if another process has it.
    const level = new Level(path, { createIfMissing: false, errorIfExists: true });
    const refusal: unknown = await level.open().catch((error: unknown) => error);
    const failure = storeFailure(`opening the store in ${path}`, refusal);
    if (failure.code === "locked") {
      throw failure;
    }
  }

  get path(): string {
    return this.#level.location;
  }

  get failure(): Error | null {
    return this.#failure;
  }

  get lost(): LostRanges | undefined {
    return this.#reader?.tables.lost;
  }

  getSync(key: Uint8Array): Uint8Array | undefined {
    const startedMs = performance.now();
    try {
      return this.#read(key);
    } catch (error) {
      // An error of the reader concerns only this read.
      throw error instanceof StoreFailure ? error : this.#health.poison("reading from", error);
    } finally {
      this.readAhead.blocked(performance.now() - startedMs);
    }
  }

  #read(key: Uint8Array): Uint8Array | undefined {
    return this.#reader === null ? this.#level.getSync(key) : this.#reader.get(key);
  }

  lacks(key: Uint8Array): boolean {
    return this.#reader?.lacks(key) ?? false;
  }

  iterate(range: KeyRange, options: IterateOptions = {}): DatabaseIterator {
    try {
      const iterator =
        this.#reader === null
          ? new LevelIterator(this.#level, this.#health, range, options)
          : new StateIterator(
              this.#reader.sourcesOf(range, options.reverse === true),
              range,
              options,
              this.readAhead,
            );
      if (options.isLasting === true) {
        this.#lasting = [...this.#lasting.filter(({ isOpen }) => isOpen), iterator];
      }
      return iterator;
    } catch (error) {
      throw this.#health.poison("reading from", error);
    }
  }

  /**
   * Returns a function that tells whether any lasting iterator that is open now is still open.
   * The files that such an iterator can read stay, also after a compaction.
   */
  watchIterators(): () => boolean {
    const lasting = this.#lasting.filter(({ isOpen }) => isOpen);
    this.#lasting = lasting;
    return () => lasting.some(({ isOpen }) => isOpen);
  }

  batch(): DatabaseBatch {
    return new LevelBatch(this.#writes, this.garbage);
  }

  /** The binding's own `clear` makes many writes in one operation; see level-moment.ts. */
  async clear(range: KeyRange): Promise<void> {
    this.#health.checkUsable();
    // LevelDB cannot measure recent writes, so assume that all of them are in the range.
    const recentBytes = Math.min(
      this.#writes.writtenBytes - this.#bytesAtClear,
      this.#recentBytesMax,
    );
    this.#bytesAtClear = this.#writes.writtenBytes;
    const iterator = this.iterate(range, { keysOnly: true });
    try {
      const bytes = recentBytes + (await this.sizeOf(range));
      let pairs = await iterator.next(clearedKeysMax);
      for (; pairs.length > 0; pairs = await iterator.next(clearedKeysMax)) {
        await this.#writes.delete(
          pairs.map(([key]) => key),
          false,
        );
      }
      this.garbage.add({ gte: range.gte, lt: range.lt, bytes });
    } finally {
      await iterator.close();
    }
  }

  async sizeOf(range: KeyRange): Promise<number> {
    try {
      return await this.#level.approximateSize(range.gte, range.lt);
    } catch (error) {
      throw this.#health.poison("reading from", error);
    }
  }

  async close(): Promise<void> {
    try {
      await this.#writes.idle();
      await this.#level.close();
      const reader = this.#reader;
      this.#reader = null;
      await reader?.tables.close();
    } catch (error) {
      throw this.#health.poison("closing", error);
    }
  }

  /** Returns 0 if the key cannot be read. Unlike `getSync`, it never stops the database. */
  #lengthOf(key: Uint8Array): number {
    try {
      return this.#read(key)?.length ?? 0;
    } catch {
      return 0;
    }
  }
}
