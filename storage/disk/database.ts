import type { ReadAhead } from "./read-ahead.ts";

/**
 * An ordered map of bytes to bytes that survives power loss. It has two implementations, which pass
 * the same tests: LevelDB, and memory for tests and simulation.
 *
 * The first failed write stops the database: that write and every later write reject with a
 * StoreFailure. (LevelDB 1.20 itself would go on after a full disk, acknowledge synced writes, and
 * lose them.) A read that finds damage also stops the database, unless the damage is confined to
 * a range of keys: see `lost`.
 *
 * There are no snapshots, because they make LevelDB 1.20 bring deleted keys back (see
 * level-moment.ts). A reader that needs an earlier moment keeps an iterator.
 */
export interface Database {
  /**
   * Returns the value of `key`, or undefined if there is none. Blocks the event loop for a few
   * microseconds, or until a cold disk answers. The caller may keep and change the returned bytes.
   */
  getSync(key: Uint8Array): Uint8Array | undefined;
  /**
   * Like `getSync` for a row of a state, but does not read a large value whose row has a head with
   * a checksum of its own. Absent if the database always reads whole records.
   */
  getHead?(key: Uint8Array): Uint8Array | SplitRecord | undefined;
  /**
   * Returns an iterator over the pairs with `gte <= key < lt`, in ascending order. Later writes do
   * not affect it. Both bounds are required, because without them it could pass many deleted keys.
   */
  iterate(range: KeyRange, options?: IterateOptions): DatabaseIterator;
  /**
   * Returns true only if `getSync` would find nothing. It never waits for a disk, and so misses
   * some such keys. Absent if reads never wait for a disk.
   */
  lacks?(key: Uint8Array): boolean;
  /** Prepares calls of `getSync`. Absent if reads never wait for a disk. */
  readonly readAhead?: DatabaseAhead | undefined;
  batch(): DatabaseBatch;
  /** Size from which writers should list a `RecordPart`. Absent if the database ignores parts. */
  readonly partBytesMin?: number | undefined;
  /** Deletes the keys that a range has now, in small batches and without a sync. */
  clear(range: KeyRange): Promise<void>;
  /**
   * Resolves to the approximate size of a range in bytes. Recent writes may be missing. Takes only
   * microseconds, because it uses the index of the store and reads no data.
   */
  sizeOf(range: KeyRange): Promise<number>;
  /** The damaged ranges, whose reads throw `DamagedRead`. Absent if reads are not verified. */
  readonly lost?: DatabaseLoss | undefined;
  /** Reports a row that does not match its seal. Throws `DamagedRead` if it is known as lost. */
  suspect?(key: Uint8Array): void;
  /** Error that stopped the database, or null. */
  readonly failure: Error | null;
  close(): Promise<void>;
}

/** The damaged ranges of a database; see `LostRanges`. */
export interface DatabaseLoss {
  readonly all: readonly KeyRange[];
  /** Throws `DamagedRead` if a range overlaps one of them. */
  refuse(range: KeyRange): void;
}

/** Reads records on other threads; see `ReadAhead`. */
export interface DatabaseAhead
  extends Pick<ReadAhead, "isCold">, Partial<Pick<ReadAhead, "blocked">> {
  /** `heads` has those of the keys that will be read with `getHead`. */
  load(keys: readonly Uint8Array[], heads?: ReadonlySet<Uint8Array>): Promise<boolean>;
}

/** A row whose value is apart from its other bytes. */
export interface SplitRecord {
  /** The verified head of the row, followed by the seal of the whole row. */
  readonly rest: Uint8Array;
  readonly tail: Uint8Array | StoredTail;
}

/** The value of a row, which has not been read from the disk. */
export interface StoredTail {
  readonly length: number;
  /** Returns the verified bytes, or null if they are damaged, or were not held and are gone. */
  read(): Uint8Array | null;
  /**
   * Keeps the bytes until `release`, also if their row is replaced. They may move to memory, so the
   * caller counts them as such. Must be called in the same synchronous step as `getHead`.
   */
  hold(): void;
  release(): void;
}

/** The two databases of a node. */
export interface Databases {
  /** The journal with the Raft logs of all shards. */
  readonly log: Database;
  /** The states of all shards. */
  readonly state: Database;
}

/** The keys with `gte <= key < lt`, in byte order. */
export interface KeyRange {
  readonly gte: Uint8Array;
  readonly lt: Uint8Array;
}

/** Options of an iteration. By default, it returns keys and values in ascending order. */
export interface IterateOptions {
  /**
   * True if the iterator may stay open for long. An open iterator keeps the buffers and files of
   * its moment, so compactions that only return space wait for it. The caller must limit their
   * number.
   */
  readonly isLasting?: boolean;
  readonly reverse?: boolean;
  /** True: return only keys, with empty values. */
  readonly keysOnly?: boolean;
  /** The first bytes of all keys, if the caller uses `nextNames`. Needs `keysOnly`, and ascends. */
  readonly namesAfter?: Uint8Array;
  /** True: a row may lack a value that is stored apart from it; see `HeadPair`. */
  readonly headsOnly?: boolean;
  /** Returns false for a key whose value the caller ignores. The value may then be incomplete. */
  readonly needsValue?: ((key: Uint8Array) => boolean) | undefined;
}

/** A key and its value. The caller may keep and change both. */
export type DatabasePair = readonly [key: Uint8Array, value: Uint8Array];

/** A pair whose value is only the `rest` of a `SplitRecord`, with the length of its tail. */
export type HeadPair = DatabasePair & { readonly tailBytes?: number };

/** Reads the pairs of a range in several steps. The caller must close it. */
export interface DatabaseIterator {
  /**
   * Returns the next pairs: at most `count`, and fewer if they are large. An empty result means the
   * end of the range. A step is right or rejects, so the caller may stop after any step.
   */
  next(count: number): Promise<readonly DatabasePair[]>;
  /**
   * In place of `next` and `seek`: returns the keys without `namesAfter`, as strings with one
   * character per byte. Absent if that is no faster.
   */
  nextNames?(count: number): Promise<readonly string[]>;
  /**
   * Continues with another part of the iterator's range, as it was at the same moment. Only for
   * ascending order, and not during a step.
   */
  seek(part: KeyRange): void;
  /** Returns the whole length of a value that `needsValue` has refused. Absent if all are whole. */
  lengthOf?(pair: DatabasePair): number;
  close(): Promise<void>;
}

/**
 * A list of writes that take effect together or not at all, in the given order. A batch can be
 * written only once.
 */
export interface DatabaseBatch {
  /**
   * Copies key and value, so the caller may reuse its buffers at once. `parts` lists large parts of
   * the value, in order. A database may store them outside of the record, or ignore them.
   */
  put(key: Uint8Array, value: Uint8Array, parts?: readonly RecordPart[]): void;
  /** Like `put`, with a record that lacks `part`. Only a database with `partBytesMin` has it. */
  putSplit?(key: Uint8Array, rest: Uint8Array, part: RecordPart): void;
  del(key: Uint8Array): void;
  readonly size: number;
  /**
   * Writes the batch. With `sync`, resolves when the data is on the disk, not only in the operating
   * system's cache.
   */
  write(sync: boolean): Promise<void>;
}

/** A part of a value that also exists in a buffer of its own, such as the payload of an entry. */
export interface RecordPart {
  /** Position of the part in the value. */
  readonly at: number;
  /** The same bytes as in the value. They must never change. */
  readonly bytes: Uint8Array;
}

/** Returns all pairs of a range. Reads a thousand pairs at a time. */
export async function* pairsOf(database: Database, range: KeyRange): AsyncGenerator<DatabasePair> {
  const iterator = database.iterate(range);
  try {
    for (;;) {
      const pairs = await iterator.next(1_000);
      if (pairs.length === 0) {
        return;
      }
      yield* pairs;
    }
  } finally {
    await iterator.close();
  }
}
