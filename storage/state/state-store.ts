import { assert } from "../../cluster/assert.ts";
import type { SnapshotReader } from "../../cluster/multiraft/interfaces/state-machine.ts";
import { eraOf } from "../../cluster/raft/force.ts";
import {
  type Configuration,
  type Entry,
  LogIndex,
  recoveryJump,
  Revision,
  type ShardId,
  type Term,
} from "../../cluster/types.ts";
import type { Field } from "../codec/fields.ts";
import { type ByteReader, type ByteWriter, decodeWith } from "../codec/wire-codec.ts";
import { sealBytes } from "../disk/checksum.ts";
import type { Database, IterateOptions, SplitRecord } from "../disk/database.ts";
import { sealOf, StateDigest } from "../disk/digest.ts";
import { StoreFailure } from "../disk/failure.ts";
import {
  appliedKey,
  isValueRow,
  prefixRange,
  stateKey,
  statePrefix,
  statePrefixBytes,
  stateRange,
} from "../disk/keys.ts";
import { openRow } from "../disk/sealed-row.ts";
import { type AppliedRecord, decodeAppliedRecord } from "../log/applied-record.ts";
import type { StateRecords } from "../log/database-state-batch.ts";
import type { DatabaseTurnBatch } from "../log/database-turn-batch.ts";
import { createSnapshotReader } from "../snapshot/reader.ts";
import type { SnapshotReceiver } from "../snapshot/receiver.ts";
import { NameScan } from "./name-scan.ts";
import { FrozenState } from "./frozen-state.ts";
import { KeyCount } from "./key-count.ts";
import { lengthOfRow, Overlay, type OverlayRow, sealedPartOf, SplitRow } from "./overlay.ts";
import type { RowCache } from "./row-cache.ts";
import { RowCheck } from "./row-check.ts";
import { deletedRow, encodeRow } from "./row-encoding.ts";
import { keyInTable, type StateRow, StateScan, stateRowId } from "./state-scan.ts";
import { StoredRows } from "./stored-rows.ts";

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

/** The dependencies of every table whose changes take revisions. */
export interface TableOptions {
  readonly store: StateStore;
  /** Returns a new revision for a change by the current command. */
  readonly nextRevision: () => Revision;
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
  /** The rows below the overlay. */
  readonly stored: StoredRows;
  readonly #database: Database;
  readonly #overlay = new Overlay();
  #rows: RowCheck;
  #keyCount: KeyCount | null = null;
  #applied: AppliedRecord;
  #prefix: Uint8Array;
  #digest: StateDigest;
  #stagedIndex: LogIndex;
  /** How far a digest that `RowCheck.accept` has replaced is on its way to the disk. */
  #adoption: "unstaged" | "staged" | null = null;
  #installing: AppliedRecord | null = null;
  #isTorn = false;
  #isApplying = false;

  /**
   * Opens a shard's state. Throws a StoreFailure when its applied record is missing or damaged.
   *
   * @param cache cache for the rows of all shards of the node, or null to read every row from the
   *   database
   */
  constructor(database: Database, shard: ShardId, cache: RowCache | null) {
    this.shard = shard;
    this.#database = database;
    this.stored = new StoredRows(database, cache);
    const record = database.getSync(appliedKey(shard));
    if (record === undefined) {
      throw new StoreFailure("corrupt", `the applied record of shard ${shard} is missing`);
    }
    this.#applied = decodeAppliedRecord(shard, record);
    this.#prefix = statePrefix(shard, this.#applied.generation);
    this.#digest = new StateDigest(this.#applied.extra);
    this.#stagedIndex = this.#applied.index;
    this.#rows = this.#newCheck(this.#applied.index === 0);
  }

  #newCheck(isVerified: boolean): RowCheck {
    const state = {
      database: this.#database,
      prefix: this.#prefix,
      overlay: this.#overlay,
      digest: () => this.#digest,
      adopt: (digest: StateDigest) => {
        this.#digest = digest;
        this.#adoption = "unstaged";
        this.#rows = this.#newCheck(true);
        return this.#rows;
      },
    };
    return new RowCheck(state, isVerified);
  }

  #unwritten(): readonly OverlayRow[] {
    return this.#overlay.range("", "\uffff");
  }

  /** Says whether the rows match the digest. A received or accepted state gets a new object. */
  get rows(): RowCheck {
    return this.#rows;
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
    return this.#applied.index !== this.#stagedIndex || this.#adoption === "unstaged";
  }

  /** Size of the rows that were written since the last `stage`, in bytes. */
  get unstagedBytes(): number {
    return this.#overlay.changedBytes;
  }

  /**
   * Whether an entry was applied only in part. The rows then have its whole commands, but tables
   * may have half a command in their memory, and must not write it.
   */
  get isTorn(): boolean {
    return this.#isTorn;
  }

  /** Whether an entry is being applied, so that no result may depend on this replica's clocks. */
  get isApplying(): boolean {
    return this.#isApplying;
  }

  /**
   * Runs `apply` with the applied index at `entry`. If it throws, index and revision go back,
   * because watches take them for proof that they have all changes. The rows go back to the last
   * `endCommand`, so that a backup can still save them.
   */
  attempt<T>(entry: Entry, configuration: Configuration, apply: () => T): T {
    const before = this.#applied;
    this.advance(entry, configuration);
    this.endCommand();
    this.#isApplying = true;
    try {
      return apply();
    } catch (error) {
      this.#applied = before;
      this.#overlay.revert();
      this.#isTorn = true;
      throw error;
    } finally {
      this.#isApplying = false;
    }
  }

  /**
   * Runs `write`, in which tables write their changes from memory to the rows, unless the state is
   * torn. If `write` throws, the state counts as torn; see `isTorn`.
   */
  unlessTorn(write: () => void): void {
    if (this.#isTorn) {
      return;
    }
    try {
      write();
    } catch (error) {
      this.#isTorn = true;
      throw error;
    }
  }

  /** Call within `attempt` after each command. */
  endCommand(): void {
    this.#overlay.settle();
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
    const record = changed === undefined ? this.stored.get(rowKey) : changed.record;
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
      const stored = this.stored.get(rowKey, maySplit);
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
   * Returns the size of the row's sealed record in bytes, or 0 if the row does not exist.
   *
   * @param isReadNext whether to bring a large value into the cache, which saves a search
   */
  lengthOf(table: number, key: Uint8Array, isReadNext = false): number {
    const rowKey = stateKey(this.#prefix, table, key);
    const changed = this.#overlay.get(stateRowId(rowKey));
    return changed === undefined ? this.stored.lengthOf(rowKey, isReadNext) : lengthOfRow(changed);
  }

  get readAhead(): Database["readAhead"] {
    return this.#database.readAhead;
  }

  /** Returns the database key of a row if `find` would read the database, and null otherwise. */
  keyOnDisk(table: number, key: Uint8Array): Uint8Array | null {
    const rowKey = stateKey(this.#prefix, table, key);
    const isChanged = this.#overlay.get(stateRowId(rowKey)) !== undefined;
    return isChanged || this.stored.isInMemory(rowKey) ? null : rowKey;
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

  /** Returns the decoded content of the row with this key, or null if it does not exist. */
  read<T>(table: number, key: Uint8Array, read: (reader: ByteReader) => T): T | null {
    const body = this.get(table, key);
    return body === null ? null : decodeWith(read, body);
  }

  /** Like `put`, for a row that the caller has not read. */
  write<T>(table: number, key: Uint8Array, write: Field<T>["write"], value: T): void {
    this.put(this.find(table, key), write, value);
  }

  /** Like `write`, but null deletes the row. */
  set<T>(table: number, key: Uint8Array, write: Field<T>["write"], value: T | null): void {
    if (value === null) {
      this.delete(this.find(table, key));
    } else {
      this.write(table, key, write, value);
    }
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
    const isLarge = tail !== undefined && tail.length >= (this.#database.partBytesMin ?? Infinity);
    const written = encodeRow(row, write, value, isLarge && isValueRow(row.key) ? tail : null);
    this.#replace(row, written);
    return lengthOfRow(written);
  }

  delete(row: FoundRow): void {
    if (row.record !== null) {
      this.#replace(row, deletedRow(row));
    }
  }

  #replace(old: FoundRow, row: OverlayRow): void {
    const before = sealOf(old.record);
    const after = sealOf(sealedPartOf(row));
    this.#digest.replace(before, after);
    this.#rows.changed(row.id, before, after);
    this.#keyCount?.changed(row.id, lengthOfFound(old), lengthOfRow(row));
    this.#overlay.set(row);
    const record = this.onChange && (row.record ?? old.record);
    if (record !== null) {
      const table = row.key[statePrefixBytes] ?? 0;
      this.onChange?.(table, { key: keyInTable(row.key), body: record.subarray(0, -sealBytes) });
    }
  }

  /** Adds all changes since the last `stage` to the batch. */
  stage(batch: StateRecords): void {
    this.#overlay.stage(batch);
    batch.setApplied(this.shard, { ...this.#applied, extra: this.#digest.encode() });
    this.#stagedIndex = this.#applied.index;
    this.#adoption &&= "staged";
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
    if (installed !== null || this.#adoption === "staged") {
      this.#adoption = null;
    }
    if (installed === null) {
      for (const row of this.#overlay.staged()) {
        this.stored.written(row);
      }
      return false;
    }
    this.#installing = null;
    this.#overlay.clear();
    this.#applied = installed;
    this.#prefix = statePrefix(this.shard, installed.generation);
    this.#digest = new StateDigest(installed.extra);
    this.#stagedIndex = installed.index;
    // The receiver has compared the rows with the digest.
    this.#rows = this.#newCheck(true);
    this.#keyCount = null;
    this.#isTorn = false;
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
   */
  scan(
    table: number,
    start: Uint8Array,
    end: Uint8Array | null,
    needsBody?: (key: Uint8Array) => boolean,
    how: Pick<IterateOptions, "reverse" | "headsOnly"> = {},
  ): StateScan {
    const needsValue = needsBody && ((key: Uint8Array): boolean => needsBody(keyInTable(key)));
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

  /** Like `scan`, for the keys alone. */
  names(table: number, start: Uint8Array, end: Uint8Array | null): NameScan {
    return new NameScan(this.#database, this.#overlay, stateRange(this.#prefix, table, start, end));
  }

  /** Resolves to the approximate size on the disk of a table's rows with `start <= key < end`. */
  sizeOfRange(table: number, start: Uint8Array, end: Uint8Array): Promise<number> {
    return this.#database.sizeOf(stateRange(this.#prefix, table, start, end));
  }

  /**
   * Returns all rows as they are now. The caller must close the result.
   *
   * @param tables the tables that the caller scans by their numbers, in ascending order
   */
  freeze(tables: readonly number[]): FrozenState {
    const rows = { database: this.#database, prefix: this.#prefix, overlay: this.#unwritten() };
    return new FrozenState({ ...rows, tables, onMismatch: this.#rows.found });
  }

  /** Returns a reader of the durable state. The caller must close it. */
  snapshot(): SnapshotReader {
    const onMismatch = this.#adoption === null ? this.#rows.found : undefined;
    return createSnapshotReader(this.#database, this.shard, onMismatch);
  }
}

/** Returns `term`. Fails if it is lower than the term of the last applied entry. */
function laterTerm(applied: AppliedRecord, term: Term): Term {
  assert(term >= applied.term, `an entry of term ${term} follows one of term ${applied.term}`);
  return term;
}

function lengthOfFound({ record, tail }: FoundHead): number {
  return (record?.length ?? 0) + (tail?.length ?? 0);
}
