import type { ShardId } from "../../cluster/types.ts";
import type { Database, KeyRange } from "../disk/database.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import { KeyFilter } from "./key-filter.ts";

/** Number of misses (reads that find no row) before even the smallest state gets a filter. */
const missesMin = 64;
/** Reading this many stored bytes, or this many rows, costs about as much as one miss. */
const bytesPerMiss = 64 * 1024;
const rowsPerMiss = 4;
/** A filter is good enough while it saves this many reads for each miss. */
const savedPerMiss = 8;
/** Number of keys in one read. It occupies a thread of the pool that also writes the log. */
const keysPerRead = 512;

/** The memory and the reads that the filters of a node's shards share. */
export class FilterPool {
  readonly #bytesMax: number;
  readonly #isHosted: (shard: ShardId) => boolean;
  readonly #filters = new Map<ShardId, KeyFilter>();
  #reading: Promise<unknown> = Promise.resolve();

  /** @param isHosted returns whether the node still has a replica of a shard */
  constructor(bytesMax: number, isHosted: (shard: ShardId) => boolean) {
    this.#bytesMax = bytesMax;
    this.#isHosted = isHosted;
  }

  get bytes(): number {
    let bytes = 0;
    for (const [shard, filter] of this.#filters) {
      if (this.#isHosted(shard)) {
        bytes += filter.bytes;
      } else {
        this.#filters.delete(shard);
      }
    }
    return bytes;
  }

  /** Returns an empty filter, which replaces the shard's previous one. */
  open(shard: ShardId): KeyFilter {
    const filter = new KeyFilter(() => this.#bytesMax - this.bytes);
    this.#filters.set(shard, filter);
    return filter;
  }

  /** Runs the reads of all shards one after another. */
  read<T>(run: () => Promise<T>): Promise<T> {
    const result = this.#reading.then(run);
    this.#reading = result.catch(() => {});
    return result;
  }
}

interface RowSource {
  readonly shard: ShardId;
  readonly database: Database;
  readonly range: KeyRange;
  /** Returns the keys of the rows that may not be in the database yet. */
  readonly unwritten: () => Iterable<Uint8Array>;
}

/**
 * Recognises rows that do not exist, without a read. LevelDB searches several tables for a missing
 * key, and compacts a table after a few such searches. With many new keys, this doubles its writes.
 *
 * The filter is only in memory, and a state has none at first. It is built in the background when
 * futile reads have cost as much as reading all keys, and again when deleted rows have clogged it.
 * It only saves reads, so replicas with and without it reach the same state.
 */
export class KnownRows {
  readonly #pool: FilterPool;
  readonly #source: RowSource;
  #filter: KeyFilter | null = null;
  /** Whether the filter has the key of every row. */
  #isComplete = false;
  #isClosed = false;
  /** Number of rows that the last build has found. */
  #rows = 0;
  /** Numbers of misses and of saved reads since the last build. */
  #misses = 0;
  #saved = 0;
  /** Number of misses at which a build is considered. Infinite while that is under way. */
  #missesDue = missesMin;

  constructor(pool: FilterPool, source: RowSource) {
    this.#pool = pool;
    this.#source = source;
  }

  /** Returns true only if the state certainly has no row with this key. */
  lacks(key: Uint8Array): boolean {
    const lacks = this.#isComplete && this.#filter?.mayHave(key) === false;
    this.#saved += lacks ? 1 : 0;
    return lacks;
  }

  /** Must be called for each new row. */
  created(key: Uint8Array): void {
    this.#filter?.add(key);
  }

  /** Reports that a read of the database has found no row. */
  missed(): void {
    this.#misses += 1;
    if (this.#misses >= this.#missesDue) {
      this.#missesDue = Infinity;
      // A failed read stops the database, which reports the failure itself.
      this.#buildIfWorthwhile().catch(() => this.close());
    }
  }

  /** Stops a build. Call when another state replaces this one. */
  close(): void {
    this.#isClosed = true;
  }

  async #buildIfWorthwhile(): Promise<void> {
    const { database, range } = this.#source;
    const cost = Math.max(this.#rows / rowsPerMiss, (await database.sizeOf(range)) / bytesPerMiss);
    if (this.#misses < cost) {
      this.#missesDue = cost;
      return;
    }
    if (this.#saved < savedPerMiss * this.#misses && !this.#isClosed) {
      await this.#build();
    }
    [this.#misses, this.#saved, this.#missesDue] = [0, 0, missesMin];
  }

  /**
   * Every row is in the overlay now, or is created later, or stays in the database until it is
   * deleted. So the reads need no common snapshot, which would hold disk space.
   */
  async #build(): Promise<void> {
    const { shard, range, unwritten } = this.#source;
    const filter = this.#pool.open(shard);
    [this.#filter, this.#isComplete, this.#rows] = [filter, false, 0];
    for (const key of unwritten()) {
      filter.add(key);
    }
    let start: Uint8Array | null = range.gte;
    while (start !== null && !this.#isClosed) {
      const rest: KeyRange = { gte: start, lt: range.lt };
      start = await this.#pool.read(() => this.#readInto(filter, rest));
    }
    this.#isComplete = start === null;
  }

  /** Adds the first keys of a range. Returns the start of the rest, or null if there are none. */
  async #readInto(filter: KeyFilter, range: KeyRange): Promise<Uint8Array | null> {
    const iterator = this.#source.database.iterate(range, { keysOnly: true });
    try {
      const pairs = await iterator.next(keysPerRead);
      pairs.forEach(([key]) => filter.add(key));
      this.#rows += pairs.length;
      const last = pairs.at(-1);
      return last === undefined ? null : keyAfter(last[0]);
    } finally {
      await iterator.close();
    }
  }
}
