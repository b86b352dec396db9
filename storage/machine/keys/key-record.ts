import { Revision } from "../../../cluster/types.ts";
import { contentTypeField } from "../../codec/content-types.ts";
import * as field from "../../codec/fields.ts";
import {
  type ByteReader,
  type ByteWriter,
  decodeWith,
  expectVersion,
} from "../../codec/wire-codec.ts";
import { groupTtlMs, type KeyRecord } from "../../commands/commands.ts";
import { type MaybeJob, readJobState, withJob, writeJobState } from "../../commands/job-state.ts";
import {
  type MaybeLarge,
  readManifest,
  withManifest,
  writeManifest,
} from "../../commands/large-manifest.ts";
import type { ClockTime } from "../../commands/time-commands.ts";
import type { DueTime } from "../deadlines/due-index.ts";

/** The stored record of a key. */
export interface StoredRecord extends KeyRecord {
  /**
   * Revision of the change that set the time to live, or 0 if there is none. It distinguishes
   * successive deadlines of a key. If the key expires with a TTL group, this is the id of the
   * group.
   */
  readonly deadlineRevision: Revision;
  /** The `lifeMs` at which its own time to live ends. Null without one, or if `OldRows` has it. */
  readonly dueMs: number | null;
  /** The same for its delay, with the revision at which that began. */
  readonly delay: StoredDelay | null;
}

/** The end of a delay. If the job has `atMs`, then `dueMs` is only an estimate. */
export interface StoredDelay {
  readonly dueMs: number;
  readonly revision: Revision;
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
  /** The rest of the new time to live, if a part of it has passed. Only a restore sets it. */
  readonly remainingMs?: number | undefined;
}

/**
 * Returns the record of a key after a change.
 *
 * @param time the time of the log entry. Without it, new deadlines get no due times
 */
export function recordAfter(
  previous: StoredRecord | null,
  change: KeyChange,
  time: ClockTime | null = null,
): StoredRecord {
  const { revision, job } = change;
  const life =
    change.ttlMs === "keep" ? (previous ?? endless) : lifeAfter(change.ttlMs, change, time);
  const dueMs = time && job && job.delayMs > 0 ? dueAfter(time.delayMs, job.delayMs) : null;
  const delay = dueMs === null ? null : { dueMs, revision };
  return withJob(
    job,
    withManifest(change.large, {
      value: change.value,
      contentType: change.contentType,
      createRevision: previous?.createRevision ?? revision,
      modRevision: revision,
      version: previous === null ? (change.firstVersion ?? 1) : previous.version + 1,
      ttlMs: life.ttlMs,
      deadlineRevision: life.deadlineRevision,
      dueMs: life.dueMs,
      delay: keepsDelay(previous, change) ? (previous?.delay ?? null) : delay,
    }),
  );
}

/** Returns whether a change leaves the delay of a key as it is. */
export function keepsDelay(previous: StoredRecord | null, change: KeyChange): boolean {
  return change.job === previous?.job || change.keepsDelay === true;
}

/** The members of a record that say when it expires. */
type Life = Pick<StoredRecord, "ttlMs" | "deadlineRevision" | "dueMs">;

const noRevision = Revision(0);
const endless: Life = { ttlMs: null, deadlineRevision: noRevision, dueMs: null };

/** Returns these members for a new time to live; see `recordAfter`. */
export function lifeAfter(
  ttl: Exclude<KeyChange["ttlMs"], "keep">,
  { revision, remainingMs }: Pick<KeyChange, "revision" | "remainingMs">,
  time: ClockTime | null,
): Life {
  if (typeof ttl !== "number") {
    return ttl === null
      ? endless
      : { ttlMs: groupTtlMs, deadlineRevision: ttl.groupId, dueMs: null };
  }
  // A key that is restored without any time left is overdue at once, so nobody can renew it.
  const restMs = Math.min(ttl, remainingMs ?? ttl);
  const dueMs = time && (remainingMs === 0 ? 0 : dueAfter(time.lifeMs, restMs));
  return { ttlMs: ttl, deadlineRevision: revision, dueMs };
}

/** Returns a due time. It is after `nowMs`, and so after the horizon. */
export function dueAfter(nowMs: number, remainingMs: number): number {
  return Math.min(nowMs + Math.max(1, remainingMs), Number.MAX_SAFE_INTEGER - 1);
}

/** Returns the row that the index has for the time to live of a record. */
export function dueOfLife(record: StoredRecord | null): DueTime | null {
  return record === null || record.dueMs === null
    ? null
    : { clock: "life", dueMs: record.dueMs, revision: record.deadlineRevision };
}

/** Returns the row that the index has for the delay of a record. */
export function dueOfDelay(record: StoredRecord | null): DueTime | null {
  if (record === null || record.delay === null) {
    return null;
  }
  const atMs = record.job?.atMs;
  return atMs === undefined
    ? { ...record.delay, clock: "delay" }
    : { ...record.delay, clock: "wall", dueMs: atMs };
}

/** Returns whether a key expires by itself, not with a TTL group. */
export function hasOwnDeadline(
  record: StoredRecord | null,
): record is StoredRecord & { readonly ttlMs: number } {
  return record !== null && record.ttlMs !== null && record.ttlMs !== groupTtlMs;
}

/** Returns the id of the TTL group with which a key expires, or null. */
export function groupOf(record: StoredRecord | null): Revision | null {
  return record?.ttlMs === groupTtlMs ? record.deadlineRevision : null;
}

const version = 1;
/** Announces due times in front of the version. */
const dueMark = 2;
const delayField = field.optional(
  field.struct<StoredDelay>({ dueMs: field.uint, revision: field.revision }),
);

/**
 * Writes any due times, the format's version as u8, job state and manifest if there are any,
 * content type, create revision, mod revision, the key's version, ttl + 1 (0: none), deadline
 * revision if there is a ttl, then the value.
 */
export function writeStoredRecord(writer: ByteWriter, record: StoredRecord): void {
  if (record.dueMs !== null || record.delay !== null) {
    writer.u8(dueMark);
    field.nullable.write(writer, record.dueMs);
    delayField.write(writer, record.delay);
  }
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
  const isDue = reader.skips(dueMark);
  const dueMs = isDue ? field.nullable.read(reader) : null;
  const delay = isDue ? delayField.read(reader) : null;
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
      dueMs,
      delay,
    }),
  );
}
