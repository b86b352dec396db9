import { assert } from "../../../cluster/assert.ts";
import type { Revision, ShardId } from "../../../cluster/types.ts";
import type { ChangeEvent } from "../../commands/commands.ts";
import type { Checkpoint, ClockTime } from "../../commands/time-commands.ts";
import type { Deadlines } from "../deadlines/deadlines.ts";
import type { DueIndex } from "../deadlines/due-index.ts";
import { type ExpiryClock, remainingAt } from "../deadlines/expiry-clock.ts";
import type { Horizon } from "../deadlines/horizon.ts";
import type { KeyDeadlineKind, OldRows } from "../deadlines/old-rows.ts";
import { stateTable } from "../../state/state-tables.ts";
import type { ShardFeatures } from "../../state/shard-features.ts";
import type { FoundHead, StateStore, TableOptions } from "../../state/state-store.ts";
import type { SplitRecord } from "../../disk/database.ts";
import type { FeedKey } from "../../feed/changes.ts";
import type { StoredFeed } from "../../feed/feed.ts";
import type { Uploads } from "../../large/uploads.ts";
import { isDelayed, jobWithRest } from "../../commands/job-state.ts";
import {
  decodeStoredRecord,
  dueAfter,
  dueOfDelay,
  dueOfLife,
  groupOf,
  hasOwnDeadline,
  keepsDelay,
  type KeyChange,
  lifeAfter,
  recordAfter,
  type StoredRecord,
  writeStoredRecord,
} from "./key-record.ts";

/** A key and its row, as a command has read them. Can be used for one change. */
export interface FoundKey {
  readonly key: Uint8Array;
  readonly row: FoundHead;
  readonly record: StoredRecord | null;
}

/** The parts of a shard's state machine that the table of keys uses. */
export interface KeyTableOptions extends TableOptions {
  readonly features: ShardFeatures;
  readonly clock: ExpiryClock;
  readonly horizon: Horizon;
  readonly deadlines: Deadlines;
  readonly index: DueIndex;
  readonly oldRows: OldRows;
  readonly uploads: Pick<Uploads, "replaced">;
  readonly feed: StoredFeed;
  readonly groups: () => {
    /** Called when a key no longer expires with its TTL group. */
    left(id: Revision, key: Uint8Array): void;
    withId(id: Revision): FeedKey["group"];
    restOf(id: Revision, lifeMs: number): number | null;
  };
  /** Called when a key was removed because its own time to live had passed. */
  readonly onExpired: () => void;
}

/**
 * The table of user keys. Keeps their deadlines and the uploads of their large values up to date,
 * and collects an event for each change, for watchers.
 */
export class KeyTable {
  readonly #store: StateStore;
  readonly #options: KeyTableOptions;
  #events: ChangeEvent[] = [];
  /** The home shard of the transaction whose operations are being applied. */
  #home: ShardId | null = null;

  constructor(options: KeyTableOptions) {
    this.#store = options.store;
    this.#options = options;
  }

  /**
   * Reads a key. An overdue one has no record, and cannot be written. Without `needsValue`, the
   * value of the record may be empty on some replicas.
   */
  find(key: Uint8Array, needsValue = true): FoundKey {
    const found = this.findStored(key, needsValue);
    return this.#isOverdue(found) ? { ...found, record: null } : found;
  }

  /**
   * Like `find`, for a command that may create the key. Removes an overdue key first. A command
   * that `opensWindow` cannot renew the key, so the key is removed as soon as its time has ended.
   */
  findToWrite(key: Uint8Array, needsValue = true, opensWindow = false): FoundKey {
    const found = this.findStored(key, needsValue);
    const nowMs = opensWindow ? (this.#options.clock.entry?.lifeMs ?? -1) : -1;
    if (!this.#isOverdue(found) && (found.record?.dueMs ?? Infinity) > nowMs) {
      return found;
    }
    this.expire(found);
    return this.findStored(key, needsValue);
  }

  /** Like `find`, but an overdue key has its record until it is removed. */
  findStored(key: Uint8Array, needsValue = true): FoundKey {
    const store = this.#store;
    const row = needsValue
      ? store.find(stateTable.keys, key)
      : store.findHead(stateTable.keys, key);
    const body = this.#store.body(row);
    return { key, row, record: body === null ? null : decodeStoredRecord(body) };
  }

  #isOverdue({ key, record }: FoundKey): boolean {
    const { horizon } = this.#options;
    const dueMs = record?.dueMs ?? Infinity;
    return dueMs <= horizon.lifeMs && horizon.view()(key, dueMs);
  }

  put(found: FoundKey, change: KeyChange): StoredRecord {
    const { key, record: previous } = found;
    const { revision } = change;
    assert(previous !== null || found.row.record === null, "no write replaces an overdue key");
    const record = recordAfter(previous, change, this.#options.clock.entry);
    this.#store.put(found.row, writeStoredRecord, record, record.value);
    this.#options.uploads.replaced(key, previous?.large, record.large);
    if (change.ttlMs !== "keep") {
      this.#setDeadline(found, record, change.remainingMs);
    }
    if (!keepsDelay(previous, change)) {
      this.#setDelay(found, record);
    }
    this.#report(found, "put", record, revision);
    return record;
  }

  /** Changes only the time to live. There is no event, and the key keeps its mod revision. */
  touch(
    found: FoundKey,
    previous: StoredRecord,
    ttlMs: number | null,
    revision: Revision,
  ): StoredRecord {
    const record = { ...previous, ...lifeAfter(ttlMs, { revision }, this.#options.clock.entry) };
    this.#store.put(found.row, writeStoredRecord, record, record.value);
    this.#setDeadline(found, record);
    this.#addToFeed({ kind: "touch", key: found.key, revision }, record);
    return record;
  }

  delete(found: FoundKey, kind: "delete" | "expire", revision: Revision): void {
    this.#store.delete(found.row);
    this.#options.uploads.replaced(found.key, found.record?.large, undefined);
    this.#setDeadline(found, null);
    this.#setDelay(found, null);
    this.#report(found, kind, null, revision);
  }

  /** Removes a key whose own time to live has passed. */
  expire(found: FoundKey): void {
    this.delete(found, "expire", this.#options.nextRevision());
    this.#options.onExpired();
  }

  /** Replaces a record and its rows in the index, without an event. */
  replace(found: FoundKey, record: StoredRecord | null): void {
    const { index } = this.#options;
    if (record === null) {
      this.#store.delete(found.row);
    } else {
      this.#store.put(found.row, writeStoredRecord, record, record.value);
    }
    index.replace(found.key, dueOfLife(found.record), dueOfLife(record));
    index.replace(found.key, dueOfDelay(found.record), dueOfDelay(record));
  }

  /** Moves a deadline from `OldRows` to the index, if it still has this revision. */
  convert(checkpoint: Checkpoint & { readonly kind: KeyDeadlineKind }, time: ClockTime): void {
    const { oldRows, deadlines } = this.#options;
    const { kind, key, deadlineRevision: revision } = checkpoint;
    const old = oldRows.get(kind, key);
    if (old?.revision !== revision) {
      return deadlines.removeUnindexed(checkpoint, revision);
    }
    oldRows.remove(kind, key);
    const found = this.findStored(key);
    const restMs = Math.min(checkpoint.remainingMs, remainingAt(old, time.lifeMs));
    const due =
      kind === "key"
        ? { dueMs: dueAfter(time.lifeMs, restMs) }
        : { delay: { dueMs: dueAfter(time.delayMs, restMs), revision } };
    this.replace(found, found.record && { ...found.record, ...due });
  }

  #report(
    { key, row, record: before }: FoundKey,
    kind: ChangeEvent["kind"],
    after: StoredRecord | null,
    revision: Revision,
  ): void {
    let event: ChangeEvent = {
      kind,
      key,
      record: this.timed(after),
      previous: this.timed(before),
      revision,
    };
    const dueMs = before?.dueMs ?? Infinity;
    if (kind === "expire" && dueMs <= this.#options.horizon.lifeMs) {
      event = { ...event, dueMs };
    }
    if (row.tail !== undefined) {
      event = withTail(event, row.tail);
    }
    this.#events.push(this.#home === null ? event : { ...event, home: this.#home });
    this.#addToFeed(event, after);
  }

  #addToFeed(
    { kind, key, revision }: Pick<FeedKey, "kind" | "key" | "revision">,
    record: StoredRecord | null,
  ): void {
    const { feed, groups } = this.#options;
    if (feed.isOn) {
      const id = groupOf(record);
      const group = id === null ? null : groups().withId(id);
      // A write that keeps a time to live or a delay must not prolong it in a restore.
      const fed = record?.job
        ? {
            ...record,
            job: jobWithRest(record, (whole) => this.storedRestOf(key, record, "delay") ?? whole),
          }
        : record;
      const change = { key, revision, kind, home: this.#home, group, record: this.timed(fed) };
      feed.add({ type: "key", ...change });
    }
  }

  /**
   * Returns a record as results and events have it: with its remaining time to live, if it has one.
   * A log entry counts from its time, and a query from this replica's reading.
   */
  timed<T extends StoredRecord | null>(record: T): T {
    const { clock, features, groups, store } = this.#options;
    if (record === null || record.ttlMs === null) {
      return record;
    }
    const isQuery = !store.isApplying && !features.predates("stamped_time");
    const time = isQuery ? clock.reading() : clock.entry;
    if (time === null) {
      return record;
    }
    const id = groupOf(record);
    // A deadline that a transaction only plans has no revision yet, and its whole time. The state
    // lacks the time of one that waits for its conversion.
    const dueMs = record.dueMs ?? (record.deadlineRevision === 0 ? Infinity : null);
    const own = dueMs === null ? null : restOf(dueMs, time.lifeMs, record.ttlMs);
    const expiresInMs = id === null ? own : groups().restOf(id, time.lifeMs);
    return expiresInMs === null ? record : { ...record, expiresInMs };
  }

  /**
   * Returns the rest of a key's own time to live or delay, by this replica's clock. Returns
   * `wholeMs` if it is unknown.
   */
  remainingMs(
    key: Uint8Array,
    record: StoredRecord,
    kind: KeyDeadlineKind,
    wholeMs: number,
  ): number {
    const { deadlines, oldRows } = this.#options;
    const due = kind === "key" ? dueOfLife(record) : dueOfDelay(record);
    if (due === null) {
      return oldRows.remainingMs(kind, key) ?? wholeMs;
    }
    const nowMs = deadlines.read(due.clock);
    return restOf(due.dueMs, nowMs, due.clock === "wall" ? Infinity : wholeMs);
  }

  /** Like `remainingMs`, by the state, which is never too short. Null without such a time. */
  storedRestOf(key: Uint8Array, record: StoredRecord | null, kind: KeyDeadlineKind): number | null {
    const { clock, oldRows } = this.#options;
    const { lifeMs, delayMs } = clock.stored;
    const dueMs = (kind === "key" ? record?.dueMs : record?.delay?.dueMs) ?? null;
    if (dueMs !== null) {
      return restOf(dueMs, kind === "key" ? lifeMs : delayMs);
    }
    const old = oldRows.get(kind, key);
    return old && remainingAt(old, lifeMs);
  }

  /** Returns whether a key has the delay that began at this revision. */
  hasDelay({ key, record }: FoundKey, revision: Revision): boolean {
    return (record?.delay ?? this.#options.oldRows.get("delay", key))?.revision === revision;
  }

  /** Runs the operations of a transaction, and names its home shard in their events. */
  inTransaction<T>(home: ShardId, run: () => T): T {
    this.#home = home;
    const result = run();
    this.#home = null;
    return result;
  }

  /** Returns the changes since the last call, in order. */
  takeEvents(): readonly ChangeEvent[] {
    const events = this.#events;
    if (events.length > 0) {
      this.#events = [];
    }
    return events;
  }

  #setDeadline(
    { key, record: previous }: FoundKey,
    next: StoredRecord | null,
    restMs = Infinity,
  ): void {
    const { index, oldRows, groups } = this.#options;
    index.replace(key, dueOfLife(previous), dueOfLife(next));
    if (hasOwnDeadline(next) && next.dueMs === null) {
      const { ttlMs, deadlineRevision: revision } = next;
      oldRows.set("key", key, { revision, ttlMs, remainingMs: Math.min(ttlMs, restMs) });
    } else if (hasOwnDeadline(previous) && previous.dueMs === null) {
      oldRows.remove("key", key);
    }
    const group = groupOf(previous);
    if (group !== null && group !== groupOf(next)) {
      groups().left(group, key);
    }
  }

  #setDelay({ key, record: previous }: FoundKey, next: StoredRecord | null): void {
    const { index, oldRows } = this.#options;
    index.replace(key, dueOfDelay(previous), dueOfDelay(next));
    if (next?.job !== undefined && isDelayed(next) && next.delay === null) {
      const { delayMs: ttlMs, atMs } = next.job;
      oldRows.set("delay", key, { revision: next.modRevision, ttlMs, remainingMs: ttlMs, atMs });
    } else if (isDelayed(previous) && previous?.delay === null) {
      oldRows.remove("delay", key);
    }
  }
}

/** Returns the time until `dueMs`. It is rounded up, so that nothing expires early. */
export function restOf(dueMs: number, nowMs: number, wholeMs = Infinity): number {
  return Math.min(wholeMs, Math.max(0, Math.ceil(dueMs - nowMs)));
}

/** Adds the previous value to a change that has only its head. */
function withTail(event: ChangeEvent, tail: SplitRecord["tail"]): ChangeEvent {
  const isRead = tail instanceof Uint8Array;
  // The empty value must not be a view, which would keep the buffer of its row alive.
  const previous = event.previous && { ...event.previous, value: isRead ? tail : noBytes };
  return isRead ? { ...event, previous } : { ...event, previous, unread: tail };
}

const noBytes = new Uint8Array(0);
