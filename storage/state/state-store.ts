import { assert } from "../../cluster/assert.ts";
import { Slabs } from "../../cluster/multiraft/kept-bytes.ts";
import { eraOf } from "../../cluster/raft/force.ts";
import {
  type Configuration,
  type Entry,
  recoveryJump,
  type ShardId,
  type Term,
} from "../../cluster/types.ts";
import { LogIndex, Revision } from "../../cluster/types.ts";
import type { AppliedRecord } from "../log/applied-record.ts";
import { decodeAppliedRecord } from "../log/applied-record.ts";
import { crc32c, sealBytes, sealInPlace, verifyRecord } from "../disk/checksum.ts";
import { openRow } from "../disk/sealed-row.ts";
import type { Database, IterateOptions, SplitRecord } from "../disk/database.ts";
import { StateDigest } from "./digest.ts";
import { StoreFailure } from "../disk/failure.ts";
import {
  appliedKey,
  chunksTable,
  isValueRow,
  prefixRange,
  stateKey,
  statePrefix,
  statePrefixBytes,
  stateRange,
} from "../disk/keys.ts";
import { FrozenState } from "./frozen-state.ts";
import { KeyCount } from "./key-count.ts";
import { type FilterPool, KnownRows } from "./known-rows.ts";
import { lengthOfRow, Overlay, SplitRow } from "./overlay.ts";
import type { RowCache } from "./row-cache.ts";
import type { SnapshotReceiver } from "../snapshot/receiver.ts";
import { keyInTable, type StateRow, StateScan, stateRowId } from "./state-scan.ts";
import { stateTable } from "./state-tables.ts";
import type { StateRecords } from "../log/database-state-batch.ts";
import type { DatabaseTurnBatch } from "../log/database-turn-batch.ts";
import { ByteWriter } from "../codec/wire-codec.ts";

/**
 * A row that `find` returned. Pass it to `put` or `delete` at most once, and only while nothing
 * else has changed the row.
 */
export interface FoundRow {
  readonly id: string;
  readonly key: Uint8Array;
  /** The sealed record, or null if the row does not exist. */
  readonly record: Uint8Array | null;
}

/** A row that `findHead` returned. If it has a `tail`, its `record` lacks those bytes. */
export interface FoundHead extends FoundRow {
  readonly tail?: SplitRecord["tail"];
}

/**
 * The state of one shard: tables of rows in a Database. Every state machine is built on it. Changed
 * rows wait in the overlay until a batch writes them to the database, together with the
 * applied index and the digest. This class does not interpret the content of rows.
 */
export class StateStore {
  readonly shard: ShardId;
  /**
   * Called with each row that is written, and with the old content of each row that is deleted. It
   * must neither keep the row nor write one.
   */
  onChange: ((table: number, row: StateRow) => void) | null = null;
  readonly #database: Database;
  readonly #sharedCache: RowCache | null;
  #cache: RowCache | null;
  readonly #filters: FilterPool | null;
  #known: KnownRows | null = null;
  #keyCount: KeyCount | null = null;
  readonly #overlay = new Overlay();
  #applied: AppliedRecord;
  #prefix: Uint8Array;
  #digest: StateDigest;
  #stagedIndex: LogIndex;
  #installing: AppliedRecord | null = null;
  #isEnding = false;

  /**
   * Opens a shard's state. Throws a StoreFailure when its applied record is missing or damaged.
   *
   * @param cache cache for the rows of all shards of the node, or null to read every row from the
   *   database
   * @param filters memory for recognising missing rows; see `KnownRows`
   */
  constructor(
    database: Database,
    shard: ShardId,
    cache: RowCache | null,
    filters: FilterPool | null = null,
  ) {
    this.#filters = filters;
    this.shard = shard;
    this.#database = database;
    this.#sharedCache = cache;
    this.#cache = cache;
    const record = database.getSync(appliedKey(shard));
    if (record === undefined) {
      throw new StoreFailure("corrupt", `the applied record of shard ${shard} is missing`);
    }
    this.#applied = decodeAppliedRecord(shard, record);
    this.#prefix = statePrefix(shard, this.#applied.generation);
    this.#digest = new StateDigest(this.#applied.extra);
    this.#stagedIndex = this.#applied.index;
    this.#forgetKnownRows();
  }

  #forgetKnownRows(): void {
    const source = {
      shard: this.shard,
      database: this.#database,
      range: prefixRange(this.#prefix),
      unwritten: () => this.#overlay.range("", "\uffff").map(({ key }) => key),
    };
    this.#known?.close();
    this.#known = this.#filters && new KnownRows(this.#filters, source);
  }

  /** The count of the keys. Writes do nothing for it until it is first asked for. */
  get keyCount(): KeyCount {
    return (this.#keyCount ??= new KeyCount(this.#database, this.#prefix, this.#overlay));
  }

  get appliedIndex(): LogIndex {
    return this.#applied.index;
  }

  /**
   * The applied index as watches see it. A recovery uses the indexes of lost entries again, so
   * positions jump with each era. A position from before the recovery is then too old to continue.
   */
  get position(): LogIndex {
    const { index, term } = this.#applied;
    return LogIndex(index + eraOf(term) * recoveryJump);
  }

  get revision(): Revision {
    return this.#applied.revision;
  }

  get digest(): string {
    return this.#digest.toString();
  }

  /** Whether there are changes that no batch contains yet. */
  get isDirty(): boolean {
    return this.#applied.index !== this.#stagedIndex;
  }

  /** Size of the rows that were written since the last `stage`, in bytes. */
  get unstagedBytes(): number {
    return this.#overlay.changedBytes;
  }

  /**
   * Runs `apply` with the applied index at `entry`. If it throws, index and revision go back,
   * because watches take them for proof that they have all changes. The rows are torn then.
   */
  attempt<T>(entry: Entry, configuration: Configuration, apply: () => T): T {
    const before = this.#applied;
    this.advance(entry, configuration);
    try {
      return apply();
    } catch (error) {
      this.#applied = before;
      throw error;
    }
  }

  /** Moves the applied index to `entry`. Call before making the changes of this entry. */
  advance(entry: Entry, configuration: Configuration): void {
    const { index, term } = entry;
    assert(
      index === this.#applied.index + 1,
      `shard ${this.shard} applies entry ${index} after ${this.#applied.index}`,
    );
    assert(this.#installing === null, `shard ${this.shard} applies while a snapshot is installed`);
    this.#applied = {
      ...this.#applied,
      index,
      term: laterTerm(this.#applied, term),
      configuration,
    };
  }

  /**
   * Returns a new revision for a change. It is higher than the shard's last revision and than
   * `floor`, which the leader put into the log entry.
   */
  nextRevision(floor: Revision): Revision {
    const revision = Revision(Math.max(this.#applied.revision, floor) + 1);
    this.#applied = { ...this.#applied, revision };
    return revision;
  }

  /** Returns the current row from the overlay, the cache or the database. */
  find(table: number, key: Uint8Array): FoundRow {
    const rowKey = stateKey(this.#prefix, table, key);
    const id = stateRowId(rowKey);
    const changed = this.#overlay.get(id);
    const record = changed === undefined ? this.#stored(rowKey) : changed.record;
    return { id, key: rowKey, record };
  }

  /**
   * Like `find`, but may leave out a large value. Replicas differ in whether they do, so no result
   * may depend on it.
   */
  findHead(table: number, key: Uint8Array): FoundHead {
    const rowKey = stateKey(this.#prefix, table, key);
    const id = stateRowId(rowKey);
    const changed = this.#overlay.get(id);
    // `onChange` needs the whole content of a deleted row.
    const maySplit = this.onChange === null;
    if (changed === undefined) {
      const stored = maySplit ? this.#stored(rowKey, true) : this.#stored(rowKey);
      return stored === null || stored instanceof Uint8Array
        ? { id, key: rowKey, record: stored }
        : { id, key: rowKey, record: stored.rest, tail: stored.tail };
    }
    return maySplit && changed instanceof SplitRow && changed.headBytes > 0
      ? { id, key: rowKey, record: changed.rest, tail: changed.tail }
      : { id, key: rowKey, record: changed.record };
  }

  /** Like `find`, without a search. The caller must be sure that the row does not exist. */
  absent(table: number, key: Uint8Array): FoundRow {
    const rowKey = stateKey(this.#prefix, table, key);
    return { id: stateRowId(rowKey), key: rowKey, record: null };
  }

  /**
   * Turns the cache on or off for this state. Turning it off empties the cache of the whole node,
   * because the rows of this state would go out of date there.
   */
  useCache(isUsed: boolean): void {
    if (!isUsed) {
      this.#cache?.clear();
    }
    this.#cache = isUsed ? this.#sharedCache : null;
  }

  /**
   * Returns the size of the row's sealed record in bytes, or 0 if the row does not exist.
   *
   * @param isReadNext whether to bring a large value into the cache, which saves a search
   */
  lengthOf(table: number, key: Uint8Array, isReadNext = false): number {
    const rowKey = stateKey(this.#prefix, table, key);
    const changed = this.#overlay.get(stateRowId(rowKey));
    const known = changed === undefined ? this.#cache?.lengthOf(rowKey) : lengthOfRow(changed);
    if (known !== undefined) {
      return known;
    }
    const stored = isReadNext ? this.#stored(rowKey) : this.#stored(rowKey, true);
    return stored === null || stored instanceof Uint8Array
      ? (stored?.length ?? 0)
      : stored.rest.length + stored.tail.length;
  }

  get lost(): Database["lost"] {
    return this.#database.lost;
  }

  get readAhead(): Database["readAhead"] {
    return this.#database.readAhead;
  }

  /** Returns the database key of a row if `find` would read the database, and null otherwise. */
  keyOnDisk(table: number, key: Uint8Array): Uint8Array | null {
    const rowKey = stateKey(this.#prefix, table, key);
    const isChanged = this.#overlay.get(stateRowId(rowKey)) !== undefined;
    const isInMemory = isChanged || this.#cache?.has(rowKey) === true;
    return isInMemory || this.#known?.lacks(rowKey) === true ? null : rowKey;
  }

  /** Runs code that reads rows about to be deleted. The cache keeps such rows only briefly. */
  ending<T>(run: () => T): T {
    this.#isEnding = true;
    try {
      return run();
    } finally {
      this.#isEnding = false;
    }
  }

  /** Returns the cache for a row. A large value or the feed would push all other rows out of it. */
  #cacheOf(key: Uint8Array): RowCache | null {
    const table = key[statePrefixBytes];
    return table === chunksTable || table === stateTable.feed ? null : this.#cache;
  }

  #stored(key: Uint8Array): Uint8Array | null;
  #stored(key: Uint8Array, maySplit: true): Uint8Array | SplitRecord | null;
  #stored(key: Uint8Array, maySplit = false): Uint8Array | SplitRecord | null {
    const known = this.#cache?.get(key);
    if (known !== undefined) {
      return known;
    }
    if (this.#known?.lacks(key) === true) {
      return null;
    }
    const database = this.#database;
    const record =
      (maySplit && database.getHead ? database.getHead(key) : database.getSync(key)) ?? null;
    if (record === null) {
      this.#known?.missed();
    } else if (!(record instanceof Uint8Array)) {
      // The collector moves values, so the place of one must not be cached.
      return record;
    }
    this.#cacheOf(key)?.loaded(key, record, this.#isEnding);
    return record;
  }

  /**
   * Returns the content of a row, or null if the row does not exist. Throws a StoreFailure if the
   * record does not match its checksum. The content lacks the row's `tail`.
   */
  body({ key, record, tail }: FoundHead): Uint8Array | null {
    if (record === null) {
      return null;
    }
    return tail === undefined
      ? openRow(this.#database, key, record)
      : record.subarray(0, -sealBytes);
  }

  /** Returns the content of the row with this key, or null if it does not exist. */
  get(table: number, key: Uint8Array): Uint8Array | null {
    return this.body(this.find(table, key));
  }

  /**
   * Writes a row. `write` encodes `value` as the content of the row. Returns its stored size.
   *
   * @param tail the last bytes of that content, in a buffer that never changes. If they are large
   *   and belong to a log entry, the row can point to the payload that the log has written.
   */
  put<T>(
    row: FoundRow,
    write: (writer: ByteWriter, value: T) => void,
    value: T,
    tail?: Uint8Array,
  ): number {
    const key = rowSlabs.keep(row.key);
    if (row.record === null) {
      this.#known?.created(row.key);
    } else {
      this.#digest.remove(row.record);
    }
    const isLarge = tail !== undefined && tail.length >= (this.#database.partBytesMin ?? Infinity);
    const rest = isLarge && isValueRow(key) ? restWriter.restOf(key, write, value, tail) : null;
    if (isLarge && rest !== null) {
      const split = new SplitRow(row.id, key, rowSlabs.copy(rest), tail);
      this.#digest.add(rest);
      this.#overlay.set(split);
      this.#keyCount?.changed(row.id, lengthOfFound(row), split.length);
      if (this.onChange !== null) {
        this.#tell(key, split.record);
      }
      return split.length;
    }
    rowWriter.clear();
    write(rowWriter, value);
    rowWriter.raw(sealSpace);
    const record = rowWriter.view();
    sealInPlace(key, record, statePrefixBytes);
    this.#digest.add(record);
    this.#tell(key, record);
    this.#overlay.set({ id: row.id, key, record: rowSlabs.copy(record) });
    this.#keyCount?.changed(row.id, lengthOfFound(row), record.length);
    return record.length;
  }

  /** Deletes the row, if it exists. */
  delete(row: FoundRow): void {
    if (row.record !== null) {
      this.#digest.remove(row.record);
      this.#tell(row.key, row.record);
      this.#overlay.set({ id: row.id, key: rowSlabs.keep(row.key), record: null });
      this.#keyCount?.changed(row.id, lengthOfFound(row), 0);
    }
  }

  #tell(key: Uint8Array, record: Uint8Array): void {
    const table = key[statePrefixBytes] ?? 0;
    this.onChange?.(table, { key: keyInTable(key), body: record.subarray(0, -sealBytes) });
  }

  /** Adds all changes since the last `stage` to the batch. */
  stage(batch: StateRecords): void {
    this.#overlay.stage(batch);
    batch.setApplied(this.shard, { ...this.#applied, extra: this.#digest.encode() });
    this.#stagedIndex = this.#applied.index;
  }

  /**
   * Makes the batch replace the current state with a received state. Changes that no batch contains
   * yet are lost.
   */
  install(batch: DatabaseTurnBatch, received: SnapshotReceiver): void {
    this.#installing = received.install(batch);
  }

  /**
   * Call when the batch of the last `stage` or `install` is durable. Returns true after an
   * `install`, because the whole state has changed.
   */
  onDurable(): boolean {
    const installed = this.#installing;
    if (installed === null) {
      for (const row of this.#overlay.staged()) {
        const { key } = row;
        if (row instanceof SplitRow) {
          this.#cacheOf(key)?.replaced(key, row.length);
        } else {
          const isIndex = key[statePrefixBytes] === stateTable.namespaceHeads;
          this.#cacheOf(key)?.written(key, row.record, isIndex);
        }
      }
      return false;
    }
    this.#installing = null;
    this.#overlay.clear();
    this.#applied = installed;
    this.#prefix = statePrefix(this.shard, installed.generation);
    this.#digest = new StateDigest(installed.extra);
    this.#stagedIndex = installed.index;
    this.#forgetKnownRows();
    this.#keyCount = null;
    return true;
  }

  /** Resolves to the approximate size of the state on the disk in bytes. */
  sizeOnDisk(): Promise<number> {
    return this.#database.sizeOf(prefixRange(this.#prefix));
  }

  /**
   * Returns a scan of the rows of a table with `start <= key < end`, as they are now. If `end` is
   * null, the scan extends to the end of the table. The caller must close it.
   *
   * @param needsBody returns false for keys whose rows the scan should return with an empty body
   * @param how with `keysOnly`, all bodies are empty
   */
  scan(
    table: number,
    start: Uint8Array,
    end: Uint8Array | null,
    needsBody?: (key: Uint8Array) => boolean,
    how: Pick<IterateOptions, "reverse" | "keysOnly"> = {},
  ): StateScan {
    const needsValue = how.keysOnly
      ? () => false
      : needsBody && ((key: Uint8Array): boolean => needsBody(keyInTable(key)));
    const range = stateRange(this.#prefix, table, start, end);
    return new StateScan(
      this.#database,
      this.#database.iterate(range, { ...how, needsValue }),
      this.#overlay.range(stateRowId(range.gte), stateRowId(range.lt)),
      null,
      needsValue,
      how.reverse,
    );
  }

  /** Resolves to the approximate size on the disk of a table's rows with `start <= key < end`. */
  sizeOfRange(table: number, start: Uint8Array, end: Uint8Array): Promise<number> {
    return this.#database.sizeOf(stateRange(this.#prefix, table, start, end));
  }

  /** Returns all rows as they are now. The caller must close the result. */
  freeze(): FrozenState {
    return new FrozenState(this.#database, this.#prefix, this.#overlay.range("", "\uffff"));
  }

  /**
   * Computes the digest from all rows. The result must equal `digest` at the time of the call.
   * Reads the whole state, so use it only in tests and for repair.
   */
  async recomputeDigest(): Promise<string> {
    const range = prefixRange(this.#prefix);
    const overlay = new Map(
      this.#overlay.range("", "\uffff").map((row) => [row.id, row.record] as const),
    );
    const iterator = this.#database.iterate(range);
    const digest = new StateDigest();
    try {
      for (;;) {
        const pairs = await iterator.next(1000);
        for (const [key, record] of pairs) {
          verifyRecord(key, record, statePrefixBytes);
          if (!overlay.has(stateRowId(key))) {
            digest.add(record);
          }
        }
        if (pairs.length === 0) {
          break;
        }
      }
    } finally {
      await iterator.close();
    }
    for (const record of overlay.values()) {
      if (record !== null) {
        digest.add(record);
      }
    }
    return digest.toString();
  }
}

/**
 * Keeps the rows of all overlays. In Node's shared pool of buffers, a row would keep the temporary
 * buffers of its request alive, and full collections would run twice as often.
 */
const rowSlabs = new Slabs();
/** Encodes the rows of all states. Each row is copied from here into its slab. */
const rowWriter = new ByteWriter();
const sealSpace = new Uint8Array(sealBytes);

/** Encodes a row without copying its large value. */
class RestWriter extends ByteWriter {
  #tail: Uint8Array | null = null;
  /** The length at which the tail was left out, or -1. */
  #tailAt = -1;

  override raw(bytes: Uint8Array): void {
    if (bytes === this.#tail && this.#tailAt < 0) {
      this.#tailAt = this.length;
    } else {
      super.raw(bytes);
    }
  }

  /** Returns a view of the head and the seal of a row. Null if the row does not end with `tail`. */
  restOf<T>(
    key: Uint8Array,
    write: (writer: ByteWriter, value: T) => void,
    value: T,
    tail: Uint8Array,
  ): Uint8Array | null {
    this.clear();
    [this.#tail, this.#tailAt] = [tail, -1];
    write(this, value);
    this.#tail = null;
    if (this.#tailAt !== this.length) {
      return null;
    }
    this.u32(crc32c(tail, crc32c(this.view(), crc32c(key, 0, statePrefixBytes))));
    return this.view();
  }
}

const restWriter = new RestWriter();

/** Returns `term`. Fails if it is lower than the term of the last applied entry. */
function laterTerm(applied: AppliedRecord, term: Term): Term {
  assert(term >= applied.term, `an entry of term ${term} follows one of term ${applied.term}`);
  return term;
}

function lengthOfFound({ record, tail }: FoundHead): number {
  return (record?.length ?? 0) + (tail?.length ?? 0);
}
