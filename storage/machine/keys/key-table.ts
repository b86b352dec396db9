import { Revision, type ShardId } from "../../../cluster/types.ts";
import { groupTtlMs, type ChangeEvent, type KeyRecord } from "../../commands/commands.ts";
import { contentTypeField } from "../../codec/content-types.ts";
import type { DeadlineId, Deadlines } from "../deadlines/deadlines.ts";
import {
  checkpointed,
  expiryClockOf,
  remainingAt,
  readHasClock,
  type StoredTime,
  versionFor,
  writeStoredTime,
} from "../deadlines/expiry-clock.ts";
import { stateTable } from "../../state/state-tables.ts";
import type { FoundHead, StateStore } from "../../state/state-store.ts";
import {
  expectVersion,
  type ByteReader,
  type ByteWriter,
  decodeWith,
} from "../../codec/wire-codec.ts";
import {
  type MaybeLarge,
  readManifest,
  withManifest,
  writeManifest,
} from "../../commands/large-manifest.ts";
import type { SplitRecord } from "../../disk/database.ts";
import type { FeedKey } from "../../feed/changes.ts";
import type { StoredFeed } from "../../feed/feed.ts";
import type { Uploads } from "../../large/uploads.ts";
import {
  isDelayed,
  type JobStart,
  jobWithRest,
  type MaybeJob,
  readJobState,
  withJob,
  writeJobState,
} from "../../commands/job-state.ts";

/** The stored record of a key. */
export interface StoredRecord extends KeyRecord {
  /**
   * Revision of the change that set the time to live, or 0 if there is none. It distinguishes
   * successive deadlines of a key. If the key expires with a TTL group, this is the id of the
   * group.
   */
  readonly deadlineRevision: Revision;
}

/** A key and its row, as a command has read them. Can be used for one change. */
export interface FoundKey {
  readonly key: Uint8Array;
  readonly row: FoundHead;
  readonly record: StoredRecord | null;
}

/** New content of a key. Its delay begins anew, unless `job` is the object of the old record. */
export interface KeyChange extends MaybeLarge, MaybeJob {
  readonly value: Uint8Array;
  readonly contentType: string;
  /** The new time to live; see `TtlChange`. `groupId`: the key expires with this TTL group. */
  readonly ttlMs: number | "keep" | null | { readonly groupId: Revision };
  readonly revision: Revision;
  /** Whether the delay goes on, although `job` is another object. */
  readonly keepsDelay?: boolean;
  /** The version if the key is new. Only a restore sets it. */
  readonly firstVersion?: number;
}

/** The feed of a shard, and the look-up of the TTL groups that its changes name. */
export interface KeyFeed {
  readonly feed: StoredFeed;
  readonly groupWith: (id: Revision) => FeedKey["group"];
}

/**
 * The table of user keys. Keeps their deadlines and the uploads of their large values up to date,
 * and collects an event for each change, for watchers.
 */
export class KeyTable {
  readonly #store: StateStore;
  readonly #deadlines: Deadlines;
  readonly #uploads: Pick<Uploads, "replaced">;
  readonly #onGroupLeft: (group: Revision, key: Uint8Array) => void;
  readonly #feed: KeyFeed;
  #events: ChangeEvent[] = [];
  /** The home shard of the transaction whose operations are being applied. */
  #home: ShardId | null = null;

  /**
   * Creates the table.
   *
   * @param onGroupLeft called when a key no longer expires with its TTL group
   */
  constructor(
    store: StateStore,
    deadlines: Deadlines,
    uploads: Pick<Uploads, "replaced">,
    onGroupLeft: (group: Revision, key: Uint8Array) => void,
    feed: KeyFeed,
  ) {
    this.#feed = feed;
    this.#store = store;
    this.#deadlines = deadlines;
    this.#uploads = uploads;
    this.#onGroupLeft = onGroupLeft;
  }

  /** Reads a key. Without `needsValue`, the value of the record may be empty on some replicas. */
  find(key: Uint8Array, needsValue = true): FoundKey {
    const store = this.#store;
    const row = needsValue
      ? store.find(stateTable.keys, key)
      : store.findHead(stateTable.keys, key);
    const body = this.#store.body(row);
    return { key, row, record: body === null ? null : decodeStoredRecord(body) };
  }

  put(found: FoundKey, change: KeyChange): StoredRecord {
    const { record: previous } = found;
    const { revision } = change;
    const record = recordAfter(previous, change);
    this.#store.put(found.row, writeStoredRecord, record, record.value);
    this.#uploads.replaced(found.key, previous?.large, record.large);
    if (change.ttlMs !== "keep") {
      this.#setDeadline(found.key, previous, record);
      this.#leaveGroup(found.key, previous, record);
    }
    if (record.job !== previous?.job && change.keepsDelay !== true) {
      this.#setDelay(found, record.job, revision);
    }
    this.#report(found, { kind: "put", key: found.key, record, previous, revision }, record);
    return record;
  }

  /** Changes only the time to live. There is no event, and the key keeps its mod revision. */
  touch(found: FoundKey, previous: StoredRecord, ttlMs: number | null, revision: Revision): void {
    const record = { ...previous, ttlMs, deadlineRevision: deadlineOf(ttlMs, revision) };
    this.#store.put(found.row, writeStoredRecord, record, record.value);
    this.#setDeadline(found.key, previous, record);
    this.#leaveGroup(found.key, previous, record);
    this.#addToFeed({ kind: "touch", key: found.key, revision }, record);
  }

  delete(found: FoundKey, kind: "delete" | "expire", revision: Revision): void {
    const { key, record: previous } = found;
    this.#store.delete(found.row);
    this.#uploads.replaced(key, previous?.large, undefined);
    if (hasOwnDeadline(previous)) {
      this.#removeDeadline(key);
    }
    this.#setDelay(found, undefined, revision);
    this.#leaveGroup(key, previous, null);
    this.#report(found, { kind, key, record: null, previous, revision }, null);
  }

  #report({ row: { tail } }: FoundKey, change: ChangeEvent, record: StoredRecord | null): void {
    const event = tail === undefined ? change : withTail(change, tail);
    this.#events.push(this.#home === null ? event : { ...event, home: this.#home });
    this.#addToFeed(event, record);
  }

  #addToFeed(
    { kind, key, revision }: Pick<FeedKey, "kind" | "key" | "revision">,
    record: StoredRecord | null,
  ): void {
    const { feed, groupWith } = this.#feed;
    if (feed.isOn) {
      const id = groupOf(record);
      const group = id === null ? null : groupWith(id);
      // A write that keeps a delay must not prolong it in a restore.
      const fed = record?.job
        ? {
            ...record,
            job: jobWithRest(record, (whole) => this.storedRestOf(key, "delay") ?? whole),
          }
        : record;
      feed.add({ type: "key", key, revision, kind, home: this.#home, group, record: fed });
    }
  }

  /**
   * Records that a key has less time left than the state says. After a restart, a replica continues
   * with this time.
   */
  checkpoint(
    key: Uint8Array,
    revision: Revision,
    time: StoredTime,
    kind: KeyDeadlineKind = "key",
  ): void {
    const row = this.#store.find(tableOf(kind), key);
    const body = this.#store.body(row);
    if (body === null) {
      return;
    }
    const known = decodeKeyDeadline(body);
    const next = known.revision === revision ? checkpointed(known, time) : null;
    if (next !== null) {
      this.#store.put(row, writeKeyDeadline, { ...known, ...next });
      this.#deadlines.checkpoint(deadlineId(key, kind), known.ttlMs, next, revision);
    }
  }

  /**
   * Returns the remaining milliseconds of a key that expires, by this replica's clock. Returns the
   * full time to live while the deadline has not been read from disk.
   */
  remainingMs(key: Uint8Array, ttlMs: number, kind: KeyDeadlineKind = "key"): number {
    return this.#deadlines.remainingMs(deadlineId(key, kind)) ?? ttlMs;
  }

  /** Returns the rest of a key's own time as the state records it, which is never too short. */
  storedRestOf(key: Uint8Array, kind: KeyDeadlineKind): number | null {
    const body = this.#store.get(tableOf(kind), key);
    return body && remainingAt(decodeKeyDeadline(body), expiryClockOf(this.#store));
  }

  /** Returns whether a key has the delay that began at this revision. */
  hasDelay(key: Uint8Array, revision: Revision): boolean {
    const body = this.#store.get(stateTable.delays, key);
    return body !== null && decodeKeyDeadline(body).revision === revision;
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

  #leaveGroup(key: Uint8Array, previous: StoredRecord | null, next: StoredRecord | null): void {
    const group = groupOf(previous);
    if (group !== null && group !== groupOf(next)) {
      this.#onGroupLeft(group, key);
    }
  }

  #setDeadline(key: Uint8Array, previous: StoredRecord | null, record: StoredRecord): void {
    const { ttlMs, deadlineRevision: revision } = record;
    if (ttlMs !== null && hasOwnDeadline(record)) {
      this.#addDeadline(key, "key", ttlMs, revision);
    } else if (hasOwnDeadline(previous)) {
      this.#removeDeadline(key);
    }
  }

  #setDelay(
    { key, record: previous }: FoundKey,
    start: JobStart | undefined,
    revision: Revision,
  ): void {
    if (start !== undefined && start.delayMs > 0) {
      this.#addDeadline(key, "delay", start.delayMs, revision, start.atMs);
    } else if (isDelayed(previous)) {
      this.#removeDeadline(key, "delay");
    }
  }

  #addDeadline(
    key: Uint8Array,
    kind: KeyDeadlineKind,
    ttlMs: number,
    revision: Revision,
    atMs?: number,
  ): void {
    const row = this.#store.find(tableOf(kind), key);
    const deadline = { ttlMs, remainingMs: ttlMs, clockMs: null, revision, atMs };
    this.#store.put(row, writeKeyDeadline, deadline);
    this.#deadlines.set(deadlineId(key, kind), ttlMs, revision, atMs);
  }

  #removeDeadline(key: Uint8Array, kind: KeyDeadlineKind = "key"): void {
    this.#store.delete(this.#store.find(tableOf(kind), key));
    this.#deadlines.remove(deadlineId(key, kind));
  }
}

/** Adds the previous value to a change that has only its head. */
function withTail(event: ChangeEvent, tail: SplitRecord["tail"]): ChangeEvent {
  const isRead = tail instanceof Uint8Array;
  // The empty value must not be a view, which would keep the buffer of its row alive.
  const previous = event.previous && { ...event.previous, value: isRead ? tail : noBytes };
  return isRead ? { ...event, previous } : { ...event, previous, unread: tail };
}

const noBytes = new Uint8Array(0);

/** Returns the record of a key after a change. */
export function recordAfter(previous: StoredRecord | null, change: KeyChange): StoredRecord {
  const { revision } = change;
  const keeps = change.ttlMs === "keep";
  const isMember = typeof change.ttlMs === "object" && change.ttlMs !== null;
  const ttlMs =
    change.ttlMs === "keep" ? (previous?.ttlMs ?? null) : isMember ? groupTtlMs : change.ttlMs;
  return withJob(
    change.job,
    withManifest(change.large, {
      value: change.value,
      contentType: change.contentType,
      createRevision: previous?.createRevision ?? revision,
      modRevision: revision,
      version: previous === null ? (change.firstVersion ?? 1) : previous.version + 1,
      ttlMs,
      deadlineRevision: keeps
        ? (previous?.deadlineRevision ?? noRevision)
        : isMember
          ? change.ttlMs.groupId
          : deadlineOf(ttlMs, revision),
    }),
  );
}

/** Returns whether a key expires by itself, not with a TTL group. */
export function hasOwnDeadline(record: StoredRecord | null): boolean {
  return record !== null && record.ttlMs !== null && record.ttlMs !== groupTtlMs;
}

/** Returns the id of the TTL group with which a key expires, or null. */
export function groupOf(record: StoredRecord | null): Revision | null {
  return record?.ttlMs === groupTtlMs ? record.deadlineRevision : null;
}

/** The deadlines that a key can have: its time to live and its delay. */
export type KeyDeadlineKind = "key" | "delay";

/** Returns the table of such deadlines. */
export function tableOf(kind: KeyDeadlineKind): number {
  return kind === "key" ? stateTable.deadlines : stateTable.delays;
}

function deadlineId(key: Uint8Array, kind: KeyDeadlineKind): DeadlineId {
  return { kind, key, owner: "" };
}

const noRevision = Revision(0);

function deadlineOf(ttlMs: number | null, revision: Revision): Revision {
  return ttlMs === null ? noRevision : revision;
}

const version = 1;

/**
 * Writes the format's version as u8, job state and manifest if there are any, content type, create
 * revision, mod revision, the key's version, ttl + 1 (0: none), deadline revision if there is a
 * ttl, then the value.
 */
export function writeStoredRecord(writer: ByteWriter, record: StoredRecord): void {
  writer.u8(version);
  writeJobState(writer, record);
  writeManifest(writer, record);
  contentTypeField.write(writer, record.contentType);
  writer.varuint(record.createRevision);
  writer.varuint(record.modRevision);
  writer.varuint(record.version);
  if (record.ttlMs === null) {
    writer.u8(0);
  } else {
    writer.varuint(record.ttlMs + 1);
    writer.varuint(record.deadlineRevision);
  }
  writer.raw(record.value);
}

/** Decodes a row of the table of user keys. The value is a view of `body`. */
export function decodeStoredRecord(body: Uint8Array): StoredRecord {
  return decodeWith(readStoredRecord, body);
}

function readStoredRecord(reader: ByteReader): StoredRecord {
  expectVersion(reader, version, "the record of a key");
  const job = readJobState(reader);
  const large = readManifest(reader);
  const contentType = contentTypeField.read(reader);
  const createRevision = Revision(reader.varuint());
  const modRevision = Revision(reader.varuint());
  const changes = reader.varuint();
  const ttl = reader.varuint();
  const deadlineRevision = ttl === 0 ? noRevision : Revision(reader.varuint());
  return withJob(
    job,
    withManifest(large, {
      value: reader.raw(reader.remaining),
      contentType,
      createRevision,
      modRevision,
      version: changes,
      ttlMs: ttl === 0 ? null : ttl - 1,
      deadlineRevision,
    }),
  );
}

/** The time to live of a key as it is stored in the state. */
export interface KeyDeadline extends StoredTime {
  readonly revision: Revision;
  readonly ttlMs: number;
}

/** Announces a time of day in front of a deadline. */
const timeOfDayMark = 3;

/** Writes any time of day, version u8, deadline revision, ttl and remaining time. */
export function writeKeyDeadline(writer: ByteWriter, deadline: KeyDeadline): void {
  if (deadline.atMs !== undefined) {
    writer.u8(timeOfDayMark);
    writer.varuint(deadline.atMs);
  }
  writer.u8(versionFor(deadline));
  writer.varuint(deadline.revision);
  writer.varuint(deadline.ttlMs);
  writeStoredTime(writer, deadline);
}

/** Decodes a row of the table of deadlines. */
export function decodeKeyDeadline(body: Uint8Array): KeyDeadline {
  return decodeWith(readKeyDeadline, body);
}

function readKeyDeadline(reader: ByteReader): KeyDeadline {
  const timeOfDay = reader.skips(timeOfDayMark) && { atMs: reader.varuint() };
  const hasClock = readHasClock(reader, "the deadline of a key");
  return {
    revision: Revision(reader.varuint()),
    ttlMs: reader.varuint(),
    remainingMs: reader.varuint(),
    clockMs: hasClock ? reader.varuint() : null,
    ...timeOfDay,
  };
}
