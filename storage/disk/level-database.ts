import type { ChainedBatch, Iterator as LevelIterator, Snapshot } from "classic-level";
import { ClassicLevel } from "classic-level";
import { assert } from "../../cluster/assert.ts";
import type {
  Database,
  DatabaseBatch,
  DatabaseIterator,
  DatabasePair,
  DatabaseSnapshot,
  IterateOptions,
  KeyRange,
} from "./database.ts";
import type { StoreFailure } from "./failure.ts";
import { storeFailure } from "./failure.ts";
import { reportNativeGarbage } from "./native-memory.ts";
import { LogSpace } from "./log-space.ts";
import { ReadAhead } from "./read-ahead.ts";

type Level = ClassicLevel<Uint8Array, Uint8Array>;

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
}

/**
 * A Database on LevelDB 1.20, through the package classic-level. All shards of a node share its
 * databases, so one synced batch serves all shards, and buffers are needed only once.
 */
export class LevelDatabase implements Database {
  readonly readAhead = new ReadAhead({
    read: (keys) => this.#level.getMany(keys),
    clock: () => performance.now(),
    diskReads: () => {
      const { majorPageFault, fsRead } = process.resourceUsage();
      return majorPageFault + fsRead;
    },
  });
  readonly #level: Level;
  readonly #logSpace: LogSpace;
  #failure: StoreFailure | null = null;

  /** Number of writes in progress. */
  #writing = 0;

  private constructor(level: Level) {
    this.#level = level;
    this.#logSpace = new LogSpace(level.location, () => this.#writing === 0);
  }

  /**
   * Opens the database and recovers it after a crash. Rejects with a StoreFailure, whose code
   * distinguishes a locked directory, a damaged directory and a full disk.
   */
  static async open(path: string, options: LevelDatabaseOptions): Promise<LevelDatabase> {
    const level: Level = new ClassicLevel<Uint8Array, Uint8Array>(path, {
      keyEncoding: "view",
      valueEncoding: "view",
      createIfMissing: options.createIfMissing,
      writeBufferSize: options.writeBufferBytes ?? 16 * 1024 * 1024,
      cacheSize: options.cacheBytes ?? 4 * 1024 * 1024,
      maxOpenFiles: options.openFilesMax ?? 1000,
      compression: true,
    });
    try {
      await level.open();
    } catch (error) {
      throw storeFailure(`opening the store in ${path}`, error);
    }
    return new LevelDatabase(level);
  }

  /**
   * Throws StoreFailure `locked` if a process has the store open. Changes nothing and does not keep
   * the lock.
   */
  static async checkUnused(path: string): Promise<void> {
    // With these options, LevelDB always refuses to open the store, whether it exists or not. But
    // it takes the lock first, and reports `locked` if another process has it.
    const level = new ClassicLevel(path, { createIfMissing: false, errorIfExists: true });
    const refusal: unknown = await level.open().catch((error: unknown) => error);
    const failure = storeFailure(`opening the store in ${path}`, refusal);
    if (failure.code === "locked") {
      throw failure;
    }
  }

  get failure(): Error | null {
    return this.#failure;
  }

  getSync(key: Uint8Array, snapshot?: DatabaseSnapshot): Uint8Array | undefined {
    const startedMs = performance.now();
    try {
      return snapshot === undefined
        ? this.#level.getSync(key)
        : this.#level.getSync(key, { snapshot: levelSnapshot(snapshot) });
    } catch (error) {
      throw this.#poison("reading from", error);
    } finally {
      this.readAhead.blocked(performance.now() - startedMs);
    }
  }

  iterate(range: KeyRange, options: IterateOptions = {}): DatabaseIterator {
    const { snapshot, reverse, keysOnly } = options;
    try {
      const iterator = this.#level.iterator({
        gte: range.gte,
        lt: range.lt,
        reverse: reverse ?? false,
        values: keysOnly !== true,
        highWaterMarkBytes: iteratorBytes,
        ...(snapshot === undefined ? {} : { snapshot: levelSnapshot(snapshot) }),
      });
      return new LevelDatabaseIterator(iterator, keysOnly === true, (error) =>
        this.#poison("reading from", error),
      );
    } catch (error) {
      throw this.#poison("reading from", error);
    }
  }

  batch(): DatabaseBatch {
    this.#checkUsable();
    try {
      return new LevelDatabaseBatch(this.#level.batch(), this.#writer);
    } catch (error) {
      throw this.#poison("writing to", error);
    }
  }

  async clear(range: KeyRange): Promise<void> {
    await this.#writer(() => this.#level.clear({ gte: range.gte, lt: range.lt }));
  }

  async sizeOf(range: KeyRange): Promise<number> {
    try {
      return await this.#level.approximateSize(range.gte, range.lt);
    } catch (error) {
      throw this.#poison("reading from", error);
    }
  }

  /** Removes deleted and overwritten data from the disk. This can take minutes. */
  async compact(): Promise<void> {
    await this.#writer(() => this.#level.compactRange(firstKey, lastKey));
  }

  snapshot(): DatabaseSnapshot {
    try {
      return new LevelDatabaseSnapshot(this.#level.snapshot());
    } catch (error) {
      throw this.#poison("reading from", error);
    }
  }

  async close(): Promise<void> {
    try {
      await this.#level.close();
    } catch (error) {
      throw this.#poison("closing", error);
    }
  }

  /**
   * Runs a write, unless the database has failed before. Also rejects if the database failed while
   * the write was running. `bytes` is the approximate size of the write in LevelDB's log.
   */
  readonly #writer = async (write: () => Promise<void>, bytes = 0): Promise<void> => {
    this.#checkUsable();
    this.#writing += 1;
    try {
      await write();
    } catch (error) {
      throw this.#poison("writing to", error);
    } finally {
      this.#writing -= 1;
    }
    this.#checkUsable();
    this.#logSpace.wrote(bytes);
  };

  #checkUsable(): void {
    if (this.#failure !== null) {
      throw this.#failure;
    }
  }

  #poison(doing: string, error: unknown): StoreFailure {
    const failure = storeFailure(`${doing} the store in ${this.#level.location}`, error);
    this.#failure ??= failure;
    return this.#failure;
  }
}

/**
 * Maximum number of bytes that an iterator reads in one step. Larger steps need fewer trips to the
 * thread pool.
 */
const iteratorBytes = 1024 * 1024;
/** Memory that the binding reserves for each row that a step asks for. */
const rowSlotBytes = 64;

const noBytes = new Uint8Array(0);
const firstKey = new Uint8Array(1);
const lastKey = new Uint8Array(64).fill(0xff);

/** Bytes that LevelDB's log needs for a batch and for each of its operations, besides the data. */
const overheadBytes = { batch: 19, operation: 4 };

type Writer = (write: () => Promise<void>, bytes: number) => Promise<void>;

class LevelDatabaseBatch implements DatabaseBatch {
  readonly #chained: ChainedBatch<Level, Uint8Array, Uint8Array>;
  readonly #writer: Writer;
  #bytes = overheadBytes.batch;

  constructor(chained: ChainedBatch<Level, Uint8Array, Uint8Array>, writer: Writer) {
    this.#chained = chained;
    this.#writer = writer;
  }

  get size(): number {
    return this.#chained.length;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.#chained.put(key, value);
    this.#bytes += overheadBytes.operation + key.length + value.length;
  }

  del(key: Uint8Array): void {
    this.#chained.del(key);
    this.#bytes += overheadBytes.operation + key.length;
  }

  async write(sync: boolean): Promise<void> {
    await this.#writer(() => this.#chained.write({ sync }), this.#bytes);
  }
}

class LevelDatabaseIterator implements DatabaseIterator {
  readonly #iterator: LevelIterator<Level, Uint8Array, Uint8Array>;
  readonly #keysOnly: boolean;
  readonly #poison: (error: unknown) => StoreFailure;
  /** Maximum size of the binding's copy of the last rows. `close` does not free this copy. */
  #copiedBytes = 0;

  constructor(
    iterator: LevelIterator<Level, Uint8Array, Uint8Array>,
    keysOnly: boolean,
    poison: (error: unknown) => StoreFailure,
  ) {
    this.#iterator = iterator;
    this.#keysOnly = keysOnly;
    this.#poison = poison;
  }

  async next(count: number): Promise<readonly DatabasePair[]> {
    try {
      const read = await this.#iterator.nextv(count);
      // LevelDB's binding leaves omitted values undefined.
      const pairs: DatabasePair[] = this.#keysOnly ? read.map(([key]) => [key, noBytes]) : read;
      const bytes = pairs.reduce((sum, [key, value]) => sum + key.length + value.length, 0);
      this.#copiedBytes = Math.max(this.#copiedBytes, bytes + count * rowSlotBytes);
      return pairs;
    } catch (error) {
      throw this.#poison(error);
    }
  }

  async close(): Promise<void> {
    await this.#iterator.close();
    reportNativeGarbage(this.#copiedBytes);
  }
}

class LevelDatabaseSnapshot implements DatabaseSnapshot {
  readonly snapshot: Snapshot;

  constructor(snapshot: Snapshot) {
    this.snapshot = snapshot;
  }

  async close(): Promise<void> {
    await this.snapshot.close();
  }
}

function levelSnapshot(snapshot: DatabaseSnapshot): Snapshot {
  assert(
    snapshot instanceof LevelDatabaseSnapshot,
    "a snapshot belongs to the database that made it",
  );
  return snapshot.snapshot;
}
