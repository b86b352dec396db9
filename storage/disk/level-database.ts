import type {
  Database,
  DatabaseBatch,
  DatabaseIterator,
  IterateOptions,
  KeyRange,
} from "./database.ts";
import { StoreFailure, storeFailure } from "./failure.ts";
import { GarbageMap } from "./garbage-map.ts";
import { keyAfter } from "./key-ranges.ts";
import { KeyReads } from "./key-reads.ts";
import { endKey } from "./keys.ts";
import { Level } from "./level.ts";
import { LevelBatch } from "./level-batch.ts";
import { LevelIterator } from "./level-iterator.ts";
import { LevelTables } from "./level-tables.ts";
import { type LevelHealth, LevelWrites } from "./level-writes.ts";
import type { LostRanges, ReadVerifier } from "./lost-ranges.ts";
import { blockingDiskReads, ReadAhead } from "./read-ahead.ts";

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
   * Size of LevelDB's cache for blocks of tables. The default is small, because the row cache
   * already has the frequently read rows.
   */
  readonly cacheBytes?: number | undefined;
  /** Maximum number of open files. LevelDB keeps the index and filter of each in memory. */
  readonly openFilesMax?: number | undefined;
  /**
   * Reads and verifies the tables. The database closes it. Absent if the readers of this database
   * notice missing and old records by themselves, and seldom read single keys.
   */
  readonly verifier?: ReadVerifier | undefined;
}

/** Number of keys that `clear` deletes at a time. Other writes wait about a millisecond. */
const clearedKeysMax = 250;
const defaultBufferBytes = 16 * 1024 * 1024;

/**
 * A Database on LevelDB 1.20, through the package `level`. All shards of a node share its
 * databases, so one synced batch serves all shards, and buffers are needed only once.
 */
export class LevelDatabase implements Database {
  readonly readAhead = new ReadAhead({
    read: async (keys) => this.#reads?.prepare(keys),
    clock: () => performance.now(),
    diskReads: blockingDiskReads,
  });
  readonly garbage = new GarbageMap((key) => this.#lengthOf(key));
  readonly tables: LevelTables;
  readonly #level: Level;
  #verifier: ReadVerifier | null;
  #reads: KeyReads | null;
  readonly #writes: LevelWrites;
  readonly #steps = new Set<Promise<unknown>>();
  #lasting: readonly LevelIterator[] = [];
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
    const { verifier = null, writeBufferBytes = defaultBufferBytes } = options;
    this.#level = level;
    this.#recentBytesMax = 2 * writeBufferBytes;
    this.#verifier = verifier;
    this.#reads = verifier && new KeyReads(level, verifier);
    this.#writes = new LevelWrites(level, this.#health, this.#reads);
    const freed = async (): Promise<void> => this.#verifier?.idle();
    this.tables = new LevelTables({ level, writes: this.#writes, freed });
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
      cacheSize: options.cacheBytes ?? 4 * 1024 * 1024,
      maxOpenFiles: options.openFilesMax ?? 1000,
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

  /**
   * Writes `endKey` unless it exists. Call it before any other write, so that the key gets a table
   * of its own. No compaction joins that table with another, so it widens no damaged range.
   */
  async markEnd(): Promise<void> {
    if (this.#lengthOf(endKey) === 0) {
      const batch = this.batch();
      batch.put(endKey, Uint8Array.of(1));
      await batch.write(false);
      await this.tables.flush();
    }
  }

  get path(): string {
    return this.#level.location;
  }

  get failure(): Error | null {
    return this.#failure;
  }

  get lost(): LostRanges | undefined {
    return this.#verifier?.lost;
  }

  getSync(key: Uint8Array): Uint8Array | undefined {
    const startedMs = performance.now();
    const value = this.#read(key, startedMs);
    this.readAhead.blocked(performance.now() - startedMs);
    return value;
  }

  #read(key: Uint8Array, nowMs: number): Uint8Array | undefined {
    try {
      return this.#reads === null ? this.#level.getSync(key) : this.#reads.get(key, nowMs);
    } catch (error) {
      // An error of the verifier concerns only this read.
      throw error instanceof StoreFailure ? error : this.#health.poison("reading from", error);
    }
  }

  lacks(key: Uint8Array): boolean {
    return this.#reads?.lacks(key) ?? false;
  }

  suspect(key: Uint8Array): void {
    this.#verifier?.verifyAgain({ gte: key, lt: keyAfter(key) });
  }

  iterate(range: KeyRange, options: IterateOptions = {}): DatabaseIterator {
    try {
      const host = {
        level: this.#level,
        verifier: this.#verifier,
        health: this.#health,
        steps: this.#steps,
        has: (key: Uint8Array) => this.#read(key, performance.now()) !== undefined,
      };
      const iterator = new LevelIterator(host, range, options);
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
   * LevelDB keeps the files that such an iterator can read, also after a compaction.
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
      await Promise.allSettled(this.#steps);
      await this.#level.close();
      const verifier = this.#verifier;
      this.#verifier = null;
      this.#reads = null;
      await verifier?.close();
    } catch (error) {
      throw this.#health.poison("closing", error);
    }
  }

  /** Returns 0 if the key cannot be read. Unlike `getSync`, it never stops the database. */
  #lengthOf(key: Uint8Array): number {
    try {
      const value =
        this.#reads === null
          ? this.#level.getSync(key, { fillCache: false })
          : this.#reads.get(key, performance.now());
      return value?.length ?? 0;
    } catch {
      return 0;
    }
  }
}
