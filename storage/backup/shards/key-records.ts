import { Revision } from "../../../cluster/types.ts";
import { jobWithRest, withJob } from "../../commands/job-state.ts";
import { withManifest } from "../../commands/large-manifest.ts";
import { StoreFailure } from "../../disk/failure.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import { remainingAt } from "../../machine/deadlines/expiry-clock.ts";
import { decodeKeyDeadline } from "../../machine/deadlines/old-rows.ts";
import type { FrozenShard } from "../../machine/frozen-shard.ts";
import { recordAfterAll } from "../../machine/keys/branch-plan.ts";
import {
  decodeStoredRecord,
  groupOf,
  hasOwnDeadline,
  type StoredRecord,
} from "../../machine/keys/key-record.ts";
import { restOf } from "../../machine/keys/key-table.ts";
import { decodeStoredGroup } from "../../machine/keys/ttl-groups.ts";
import type { IntactRows } from "../../state/intact-rows.ts";
import type { StateRow } from "../../state/state-scan.ts";
import { stateTable } from "../../state/state-tables.ts";
import type { BackupRecord } from "../records/records.ts";
import { type CommitOf, type DecidedKey, DecidedWrites } from "./decided-writes.ts";

/** The remaining time to live and delay of a key. Null means that none of it has passed. */
interface KeyTimes {
  readonly remainingMs: number | null;
  readonly delayMs: number | null;
}

const wholeTimes: KeyTimes = { remainingMs: null, delayMs: null };
/** No TTL group has this id. */
const unknownGroup = Revision(Number.MAX_SAFE_INTEGER);

/**
 * Reads the TTL groups and keys of a frozen shard as records. It merges the tables of keys,
 * deadlines and delays with the decided writes, which are all sorted by key. Inconsistent rows are
 * no error here: the digest reveals them, and an operator may have accepted them.
 */
export class KeyRecords {
  readonly #shard: FrozenShard;
  readonly #intact: IntactRows;
  /** The TTL groups. They need less memory than the deadlines that each replica has for them. */
  readonly #groupNames = new Map<Revision, string>();
  readonly #groupIds = new Map<string, Revision>();

  constructor(shard: FrozenShard, intact: IntactRows) {
    this.#shard = shard;
    this.#intact = intact;
  }

  async *read(commitOf: CommitOf): AsyncGenerator<BackupRecord[]> {
    const intact = this.#intact;
    for await (const rows of intact.of(stateTable.groups, this.#isOwn)) {
      yield rows.map((row) => this.#groupRecord(row));
    }
    const writes = await intact
      .attempt(() => DecidedWrites.of(this.#shard, commitOf))
      .catch(unlessStoreFailure);
    if (writes === undefined) {
      intact.lose("the writes of any transactions in progress");
    }
    yield* this.#keys(writes ?? new DecidedWrites());
  }

  readonly #isOwn = ({ key }: StateRow): boolean => this.#shard.ownership.owns(key);

  #groupRecord({ key, body }: StateRow): BackupRecord {
    const { id, ttlMs, ...time } = decodeStoredGroup(body);
    const name = latin1Of(key);
    this.#groupNames.set(id, name);
    this.#groupIds.set(name, id);
    return {
      type: "group",
      name: key,
      ttlMs,
      remainingMs: remainingAt(time, this.#shard.time.lifeMs),
    };
  }

  async *#keys(writes: DecidedWrites): AsyncGenerator<BackupRecord[]> {
    const intact = this.#intact;
    const { time, isOverdue } = this.#shard;
    const deadlines = new DeadlineCursor(intact.of(stateTable.deadlines), time.lifeMs);
    const delays = new DeadlineCursor(intact.of(stateTable.delays), time.lifeMs);
    for await (const rows of intact.of(stateTable.keys, this.#isOwn)) {
      const records: BackupRecord[] = [];
      for (const { key, body } of rows) {
        this.#addNewKeys(records, writes, key);
        const stored = decodeStoredRecord(body);
        const { dueMs, delay } = stored;
        if (dueMs !== null && isOverdue(key, dueMs)) {
          continue;
        }
        const hasDeadline = dueMs === null && hasOwnDeadline(stored);
        const hasDelay = delay === null && Boolean(stored.job?.delayMs);
        while (hasDeadline && !deadlines.reaches(key)) {
          await deadlines.readMore();
        }
        while (hasDelay && !delays.reaches(key)) {
          await delays.readMore();
        }
        const remainingMs =
          dueMs === null ? deadlines.restOf(key) : Math.max(1, dueMs - time.lifeMs);
        const delayMs = delay === null ? delays.restOf(key) : restOf(delay.dueMs, time.delayMs);
        const decided = writes.take(key);
        const record = decided === undefined ? stored : this.#recordAfter(stored, decided);
        this.#add(records, key, record, {
          remainingMs: record?.deadlineRevision === stored.deadlineRevision ? remainingMs : null,
          delayMs: record?.job === stored.job ? delayMs : null,
        });
      }
      yield records;
    }
    const last: BackupRecord[] = [];
    this.#addNewKeys(last, writes, null);
    yield last;
    // The digest also covers the times of keys that are moving.
    for (const times of [deadlines, delays]) {
      while (await times.readMore()) {
        yield [];
      }
    }
  }

  /** Adds the keys below `end` that decided writes create. */
  #addNewKeys(records: BackupRecord[], writes: DecidedWrites, end: Uint8Array | null): void {
    for (let next = writes.takeBelow(end); next !== undefined; next = writes.takeBelow(end)) {
      // A lost key only seems to be new, and an append to it would give a wrong value.
      if (!this.#intact.lacks(stateTable.keys, next.key)) {
        this.#add(records, next.key, this.#recordAfter(null, next), wholeTimes);
      }
    }
  }

  /** Returns the record that `txn_finish` will leave, or null if the key will not exist. */
  #recordAfter(stored: StoredRecord | null, decided: DecidedKey): StoredRecord | null {
    const join = (name: Uint8Array): Revision => this.#groupIds.get(latin1Of(name)) ?? unknownGroup;
    try {
      return recordAfterAll(stored, decided.operations, decided.revision, { join });
    } catch (error) {
      unlessStoreFailure(error);
      this.#intact.loseWrite(decided.key);
      return stored;
    }
  }

  /** Adds a key, unless it is deleted, or its TTL group is gone. It would then never expire. */
  #add(
    records: BackupRecord[],
    key: Uint8Array,
    stored: StoredRecord | null,
    { remainingMs, delayMs }: KeyTimes,
  ): void {
    if (stored === null) {
      return;
    }
    const id = groupOf(stored);
    const group = id === null ? null : this.#groupNames.get(id);
    if (group === undefined) {
      return this.#intact.leaveOut(key);
    }
    const { value, contentType, version, createRevision, modRevision } = stored;
    const ttlMs = id === null ? stored.ttlMs : null;
    const record = withManifest<BackupRecord>(stored.large, {
      type: "key",
      key,
      value,
      contentType,
      version,
      createRevision,
      modRevision,
      ttlMs,
      remainingMs: ttlMs === null ? null : (remainingMs ?? ttlMs),
      group: group === null ? null : Buffer.from(group, "latin1"),
    });
    const job = jobWithRest(stored, (whole) => delayMs ?? whole);
    records.push(withJob(job, record));
  }
}

/** Reads a table of `OldRows` along with the keys. */
class DeadlineCursor {
  readonly #batches: AsyncIterator<readonly StateRow[], void>;
  readonly #clockMs: number;
  #rows: readonly StateRow[] = [];
  #at = 0;
  #isDone = false;

  constructor(batches: AsyncIterator<readonly StateRow[], void>, clockMs: number) {
    this.#batches = batches;
    this.#clockMs = clockMs;
  }

  /** Skips the rows before `key`. Returns false if `readMore` must be called. Keys must ascend. */
  reaches(key: Uint8Array): boolean {
    for (let row; (row = this.#rows[this.#at]) !== undefined; this.#at++) {
      if (Buffer.compare(row.key, key) >= 0) {
        return true;
      }
    }
    return this.#isDone;
  }

  /** Returns the time that a key has left, or null unless `reaches` has found its row. */
  restOf(key: Uint8Array): number | null {
    const row = this.#rows[this.#at];
    return row !== undefined && Buffer.compare(row.key, key) === 0
      ? remainingAt(decodeKeyDeadline(row.body), this.#clockMs)
      : null;
  }

  /** Reads the next rows. Resolves to false if there are none. */
  async readMore(): Promise<boolean> {
    const { done, value } = await this.#batches.next();
    this.#rows = done === true ? [] : value;
    this.#at = 0;
    this.#isDone = done === true;
    return !this.#isDone;
  }
}

/**
 * Rethrows only failures of the store. Any other exception in a decided transaction is a bug that
 * also halts the shard, and the backup must then still save the other keys.
 */
function unlessStoreFailure(error: unknown): undefined {
  if (error instanceof StoreFailure) {
    throw error;
  }
}
