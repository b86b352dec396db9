import { randomBytes } from "node:crypto";
import type {
  BatchOperation,
  ChainedBatch,
  ClassicLevel,
  Iterator as LevelIterator,
  Snapshot,
} from "classic-level";
import { Level as UniversalLevel } from "level";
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
import { GarbageMap } from "./garbage-map.ts";
import { keyAfter } from "./key-ranges.ts";
import { LogSpace } from "./log-space.ts";
import { DamagedRead, type LostRanges, overlaps } from "./lost-ranges.ts";
import { blockingDiskReads, ReadAhead } from "./read-ahead.ts";

/**
 * In Node.js, `level` exports the class of `classic-level`. Its own types omit the methods that
 * browsers lack, such as `compactRange`.
 */
const Level = UniversalLevel as typeof ClassicLevel;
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

/** A table of LevelDB: an immutable file with records. */
export interface TableFile {
  readonly number: number;
  readonly bytes: number;
}

/** Verifies the files behind reads. Its methods throw `DamagedRead`. */
export interface ReadGuard {
  readonly lost: LostRanges;
  verifyKey(key: Uint8Array, nowMs: number): void;
  /** Returns false, and verifies nothing, if such calls have used up their share of the time. */
  verifyKeyIfIdle(key: Uint8Array, nowMs: number): boolean;
  verifyRange(range: KeyRange): void;
  /** Resolves when the space of the tables that compactions have replaced is free. */
  idle(): Promise<void>;
  close(): Promise<void>;
}

/**
 * A Database on LevelDB 1.20, through the package `level`. All shards of a node share its
 * databases, so one synced batch serves all shards, and buffers are needed only once.
 */
export class LevelDatabase implements Database {
  readonly readAhead = new ReadAhead({
    read: (keys) => this.#level.getMany(keys),
    clock: () => performance.now(),
    diskReads: blockingDiskReads,
  });
  readonly garbage = new GarbageMap((key) => this.#lengthOf(key));
  /** Null if the readers of this database notice missing and old records by themselves. */
  guard: ReadGuard | null = null;
  readonly #level: Level;
  readonly #snapshots = new Set<DatabaseSnapshot>();
  readonly #logSpace: LogSpace;
  #failure: StoreFailure | null = null;

  /** Number of writes in progress. */
  #writing = 0;
  #bytesSinceClear = 0;
  /** Number of those writes that change records. */
  #changing = 0;
  /** The keys that wait for `renew`, and the renewal in progress, which holds back all changes. */
  readonly #splitKeys: Uint8Array[] = [];
  #renewing: Promise<void> | null = null;

  private constructor(level: Level) {
    this.#level = level;
    this.#logSpace = new LogSpace(level.location, () => this.#writing === 0);
  }

  /**
   * Opens the database and recovers it after a crash. Rejects with a StoreFailure, whose code
   * distinguishes a locked directory, a damaged directory and a full disk.
   */
  static async open(path: string, options: LevelDatabaseOptions): Promise<LevelDatabase> {
    const level = new Level<Uint8Array, Uint8Array>(path, {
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
    return this.guard?.lost;
  }

  getSync(key: Uint8Array, snapshot?: DatabaseSnapshot): Uint8Array | undefined {
    const { guard } = this;
    if (guard !== null && guard.lost.all.length > 0) {
      guard.lost.refuse({ gte: key, lt: keyAfter(key) });
    }
    const startedMs = performance.now();
    // Verifying first also spares LevelDB bytes on which it would abort the process.
    const isVerified = guard?.verifyKeyIfIdle(key, startedMs);
    let value: Uint8Array | undefined;
    try {
      value =
        snapshot === undefined
          ? this.#level.getSync(key)
          : this.#level.getSync(key, { snapshot: levelSnapshot(snapshot) });
    } catch (error) {
      guard?.verifyKey(key, startedMs);
      throw this.#poison("reading from", error);
    }
    const endedMs = performance.now();
    this.readAhead.blocked(endedMs - startedMs);
    if (value === undefined && isVerified === false) {
      guard?.verifyKey(key, endedMs);
    }
    return value;
  }

  suspect(key: Uint8Array): void {
    this.guard?.verifyKey(key, performance.now());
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
      return new LevelDatabaseIterator(iterator, range, options, this.guard, (error) =>
        this.#poison("reading from", error),
      );
    } catch (error) {
      throw this.#poison("reading from", error);
    }
  }

  batch(): DatabaseBatch {
    this.#checkUsable();
    try {
      return new LevelDatabaseBatch(this.#level.batch(), this.#change, this.garbage);
    } catch (error) {
      throw this.#poison("writing to", error);
    }
  }

  async clear(range: KeyRange): Promise<void> {
    await this.#change(async () => {
      const { gte, lt } = range;
      // LevelDB cannot measure recent writes, so assume that all of them are in the range.
      const recentBytes = Math.min(this.#bytesSinceClear, recentBytesMax);
      this.#bytesSinceClear = 0;
      const bytes = recentBytes + (await this.#level.approximateSize(gte, lt));
      await this.#level.clear({ gte, lt });
      this.garbage.add({ gte, lt, bytes });
    });
  }

  async sizeOf(range: KeyRange): Promise<number> {
    try {
      return await this.#level.approximateSize(range.gte, range.lt);
    } catch (error) {
      throw this.#poison("reading from", error);
    }
  }

  /** Removes deleted and overwritten data from the disk. Needs room for a copy of the range. */
  async compact({ gte, lt }: KeyRange = { gte: firstKey, lt: lastKey }): Promise<void> {
    await this.#writer(() => this.#level.compactRange(gte, lt));
    await this.guard?.idle();
  }

  /** Moves recent writes from LevelDB's log to a table, and deletes files that nothing uses. */
  async flush(): Promise<void> {
    // No table has this key, so nothing else is compacted.
    await this.#writer(() => this.#level.compactRange(lastKey, lastKey));
  }

  /**
   * Rewrites the tables of a range without deleted and overwritten data. Needs free space for a
   * copy of the range. Call `flush` first.
   *
   * @param innerKeys keys in the range, at least one within each table that must be rewritten
   */
  async rewrite({ gte, lt }: KeyRange, innerKeys: readonly Uint8Array[]): Promise<void> {
    await this.#writer(async () => {
      // LevelDB rewrites a table of the deepest level only if a newer table overlaps it. Deleting
      // unused keys creates such a table.
      const batch = this.#level.batch();
      innerKeys.forEach((key) => batch.del(unusedKeyAfter(key)));
      await batch.write({ sync: true });
      await this.#level.compactRange(gte, lt);
    });
    await this.guard?.idle();
  }

  /** Returns the tables that belong to the database now. */
  tables(): readonly TableFile[] {
    const lines = this.#level.getProperty("leveldb.sstables").matchAll(/^ (\d+):(\d+)\[/gm);
    return Array.from(lines, ([, number, bytes]) => ({
      number: Number(number),
      bytes: Number(bytes),
    }));
  }

  /**
   * Returns a function that tells whether any snapshot that is open now is still open. A compaction
   * keeps the data that such a snapshot can read.
   */
  watchSnapshots(): () => boolean {
    const open = [...this.#snapshots];
    return () => open.some((snapshot) => this.#snapshots.has(snapshot));
  }

  snapshot(): DatabaseSnapshot {
    try {
      return new LevelDatabaseSnapshot(this.#level.snapshot(), this.#snapshots);
    } catch (error) {
      throw this.#poison("reading from", error);
    }
  }

  /**
   * Writes the newest version of a key again, as soon as no change is in progress. Call it for a
   * key whose versions lie in two tables of one level. LevelDB 1.20 may move only the table with
   * the newer versions down, and then finds an older version first. The copy hides them all.
   */
  readonly renew = (key: Uint8Array): void => {
    this.#splitKeys.push(key);
    this.#renewIfQuiet();
  };

  #renewIfQuiet(): void {
    const isQuiet = this.#changing === 0 && this.#renewing === null;
    if (this.#splitKeys.length > 0 && isQuiet) {
      this.#renewing = Promise.resolve()
        .then(() => this.#copyNewest(this.#splitKeys.splice(0)))
        // A failure has stopped the database, and the next write reports it.
        .catch(() => {})
        .then(() => {
          this.#renewing = null;
          this.#renewIfQuiet();
        });
    }
  }

  async #copyNewest(keys: readonly Uint8Array[]): Promise<void> {
    if (this.#level.status !== "open") {
      return;
    }
    const newest = await Promise.all(keys.map((key) => this.#newestOf(key)));
    await this.#writer(() => this.#level.batch(newest.flat(), { sync: true }));
  }

  /** An iterator orders versions by their age, whatever their levels are. */
  async #newestOf(key: Uint8Array): Promise<BatchOperation<Level, Uint8Array, Uint8Array>[]> {
    const iterator = this.iterate({ gte: key, lt: keyAfter(key) });
    try {
      const value = (await iterator.next(1))[0]?.[1];
      return [value === undefined ? { type: "del", key } : { type: "put", key, value }];
    } catch (error) {
      if (error instanceof DamagedRead) {
        return [];
      }
      throw error;
    } finally {
      await iterator.close();
    }
  }

  /** Like `#writer`, for a write that changes records. */
  readonly #change = async (write: () => Promise<void>, bytes = 0): Promise<void> => {
    while (this.#renewing !== null) {
      await this.#renewing;
    }
    this.#changing += 1;
    try {
      await this.#writer(write, bytes);
    } finally {
      this.#changing -= 1;
      this.#renewIfQuiet();
    }
  };

  async close(): Promise<void> {
    try {
      while (this.#renewing !== null) {
        await this.#renewing;
      }
      await this.#level.close();
      const { guard } = this;
      this.guard = null;
      await guard?.close();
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
    this.#bytesSinceClear += bytes;
    this.#logSpace.wrote(bytes);
  };

  /** Returns 0 if the key cannot be read. Only a read that needs the value stops the database. */
  #lengthOf(key: Uint8Array): number {
    try {
      return this.#level.getSync(key)?.length ?? 0;
    } catch {
      return 0;
    }
  }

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

/** Maximum size of the writes that are not in a table yet: two write buffers. */
const recentBytesMax = 32 * 1024 * 1024;

/** Returns a key close above `key`. It has 128 random bits, so no record has it. */
function unusedKeyAfter(key: Uint8Array): Uint8Array {
  return Buffer.concat([key, Buffer.alloc(8), randomBytes(16)]);
}

/** Bytes that LevelDB's log needs for a batch and for each of its operations, besides the data. */
const overheadBytes = { batch: 19, operation: 4 };

type Writer = (write: () => Promise<void>, bytes: number) => Promise<void>;

class LevelDatabaseBatch implements DatabaseBatch {
  readonly #chained: ChainedBatch<Level, Uint8Array, Uint8Array>;
  readonly #writer: Writer;
  readonly #garbage: GarbageMap;
  #bytes = overheadBytes.batch;

  constructor(
    chained: ChainedBatch<Level, Uint8Array, Uint8Array>,
    writer: Writer,
    garbage: GarbageMap,
  ) {
    this.#garbage = garbage;
    this.#chained = chained;
    this.#writer = writer;
  }

  get size(): number {
    return this.#chained.length;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.#garbage.putting(key, value.length);
    this.#chained.put(key, value);
    this.#bytes += overheadBytes.operation + key.length + value.length;
  }

  del(key: Uint8Array): void {
    this.#garbage.deleting(key);
    this.#chained.del(key);
    this.#bytes += overheadBytes.operation + key.length;
  }

  async write(sync: boolean): Promise<void> {
    await this.#writer(() => this.#chained.write({ sync }), this.#bytes);
  }
}

class LevelDatabaseIterator implements DatabaseIterator {
  readonly #iterator: LevelIterator<Level, Uint8Array, Uint8Array>;
  readonly #options: IterateOptions;
  readonly #guard: ReadGuard | null;
  readonly #poison: (error: unknown) => StoreFailure;
  /** The part of the range that no step has passed yet. */
  #rest: KeyRange;
  /** Maximum size of the binding's copy of the last rows. `close` does not free this copy. */
  #copiedBytes = 0;

  constructor(
    iterator: LevelIterator<Level, Uint8Array, Uint8Array>,
    range: KeyRange,
    options: IterateOptions,
    guard: ReadGuard | null,
    poison: (error: unknown) => StoreFailure,
  ) {
    this.#iterator = iterator;
    this.#rest = range;
    this.#options = options;
    this.#guard = guard;
    this.#poison = poison;
  }

  async next(count: number): Promise<readonly DatabasePair[]> {
    const guard = this.#guard;
    const isDamaged = guard !== null && guard.lost.all.length > 0;
    if (isDamaged && this.#options.reverse !== true) {
      const { gte, lt } = this.#rest;
      guard.lost.refuse({ gte, lt: Buffer.compare(gte, lt) < 0 ? keyAfter(gte) : lt });
    }
    let pairs: readonly DatabasePair[] = [];
    try {
      // LevelDB looks one record beyond the range. If that fails, the binding drops the whole step.
      pairs = await this.#read(isDamaged ? 1 : count);
    } catch (error) {
      guard?.verifyRange(this.#rest);
      if (!isDamaged || storeFailure("reading", error).code !== "corrupt") {
        throw this.#poison(error);
      }
    }
    guard?.verifyRange(this.#pass(pairs.at(-1)?.[0]));
    return pairs;
  }

  /** Returns the keys that a step has passed. It ended with `last`, or at the end of the range. */
  #pass(last: Uint8Array | undefined): KeyRange {
    const rest = this.#rest;
    // A damaged key can be out of order. Then it does not show how far the step has come.
    if (last === undefined || !overlaps(rest, { gte: last, lt: keyAfter(last) })) {
      return rest;
    }
    const isReverse = this.#options.reverse === true;
    const border = isReverse ? new Uint8Array(last) : keyAfter(last);
    const [below, above] = [
      { gte: rest.gte, lt: border },
      { gte: border, lt: rest.lt },
    ];
    this.#rest = isReverse ? below : above;
    return isReverse ? above : below;
  }

  async #read(count: number): Promise<readonly DatabasePair[]> {
    const read = await this.#iterator.nextv(count);
    // LevelDB's binding leaves omitted values undefined.
    const pairs: DatabasePair[] =
      this.#options.keysOnly === true ? read.map(([key]) => [key, noBytes]) : read;
    const bytes = pairs.reduce((sum, [key, value]) => sum + key.length + value.length, 0);
    this.#copiedBytes = Math.max(this.#copiedBytes, bytes + count * rowSlotBytes);
    return pairs;
  }

  async close(): Promise<void> {
    await this.#iterator.close();
    reportNativeGarbage(this.#copiedBytes);
  }
}

/** Minimum size of one report. Smaller amounts are added up, so that few buffers are needed. */
const reportBytesMin = 256 * 1024;

/** V8 frees the objects in such a registry only in a full collection. */
const untilFullCollection = new FinalizationRegistry(() => {});
let unreportedBytes = 0;

/**
 * Tells V8 about memory that LevelDB's binding frees only in the next full collection. V8 does not
 * know this memory, so it piles up between two collections. A client that lists a large value
 * drives a node to 2,118 MiB without this function, and to 365 MiB with it.
 *
 * JavaScript cannot report memory directly. So this function allocates a buffer of the same size
 * and lifetime, which V8 counts. Nothing is written to the buffer.
 */
function reportNativeGarbage(bytes: number): void {
  unreportedBytes += bytes;
  if (unreportedBytes >= reportBytesMin) {
    untilFullCollection.register(Buffer.allocUnsafeSlow(unreportedBytes), null);
    unreportedBytes = 0;
  }
}

class LevelDatabaseSnapshot implements DatabaseSnapshot {
  readonly snapshot: Snapshot;
  readonly #open: Set<DatabaseSnapshot>;

  constructor(snapshot: Snapshot, open: Set<DatabaseSnapshot>) {
    this.snapshot = snapshot;
    this.#open = open.add(this);
  }

  async close(): Promise<void> {
    await this.snapshot.close();
    this.#open.delete(this);
  }
}

function levelSnapshot(snapshot: DatabaseSnapshot): Snapshot {
  assert(
    snapshot instanceof LevelDatabaseSnapshot,
    "a snapshot belongs to the database that made it",
  );
  return snapshot.snapshot;
}
