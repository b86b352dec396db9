import type { Revision } from "../../../cluster/types.ts";
import { roleField, userField, wholeUserField } from "../../access/access-codec.ts";
import {
  type AccessRole,
  type AccessState,
  hasSettings,
  type User,
  type UserSettings,
} from "../../access/access.ts";
import { contentTypeField } from "../../codec/content-types.ts";
import * as field from "../../codec/fields.ts";
import { ByteWriter, CodecError, decodeWith } from "../../codec/wire-codec.ts";
import {
  type MaybeJob,
  type QueueJobState,
  readJobState,
  withJob,
  writeJobState,
} from "../../commands/job-state.ts";
import {
  manifestField,
  type MaybeLarge,
  readManifest,
  uploadIdField,
  withManifest,
  writeManifest,
} from "../../commands/large-manifest.ts";
import type { RestoredAnswer } from "../../commands/restore-commands.ts";
import { beginField, type BeginRecord } from "./begin-record.ts";
import { countRecord, differingCount, endField, type EndRecord, noRecords } from "./counts.ts";
import { type ChunkRecord, LargeValueCheck, type UploadRecord } from "./large-records.ts";
import {
  NamespaceCheck,
  namespaceForms,
  type NamespaceHead,
  type NamespaceItem,
} from "./namespace-records.ts";
import {
  answerOfSettings,
  type ChangeRecord,
  type DropRecord,
  jobOfAnswer,
  segmentForms,
  type SegmentRecord,
  settingsOfAnswer,
} from "./segment-records.ts";

/**
 * One item of a backup. Records name no shard, so they fit a cluster with any number of shards.
 *
 * A stream has this order: `begin`, `access`, all roles, all users, then for each shard its TTL
 * groups, its keys in byte order and its kept answers, then the namespaces, and `end`. The key of a
 * large value follows its `upload` and all its chunks. In a segment, the users are followed by
 * changes and kept answers (see `answerOfChange`), `segment` and `end`.
 */
export type BackupRecord =
  | BeginRecord
  | AccessRecord
  | { readonly type: "role"; readonly role: AccessRole }
  | { readonly type: "user"; readonly user: User }
  | GroupRecord
  | KeyBackupRecord
  | UploadRecord
  | ChunkRecord
  | AnswerRecord
  | NamespaceHead
  | NamespaceItem
  | ChangeRecord
  | SegmentRecord
  | DropRecord
  | EndRecord;

/** The state of access control besides users and roles; see `AccessState`. */
export interface AccessRecord {
  readonly type: "access";
  readonly isOn: boolean;
  readonly epoch: number;
}

/** A TTL group. It belongs to the shard of its name, and precedes its keys. */
export interface GroupRecord {
  readonly type: "group";
  readonly name: Uint8Array;
  readonly ttlMs: number;
  /** Never less than the true remaining time. 0 if the group has ended and is losing its keys. */
  readonly remainingMs: number;
}

/** The id of the backup with which every replicator begins, so that any other one can go on. */
export const standbyBackupId = "standby";

/** A key. The jobs of a queue are keys, too. */
export interface KeyBackupRecord extends MaybeLarge, MaybeJob {
  readonly type: "key";
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly contentType: string;
  readonly version: number;
  readonly createRevision: Revision;
  readonly modRevision: Revision;
  /** The key's own time to live. Null if it does not expire, or expires with `group`. */
  readonly ttlMs: number | null;
  /** Never less than the true remaining time. Null exactly if `ttlMs` is null. */
  readonly remainingMs: number | null;
  /** Name of the TTL group with which the key expires, or null. */
  readonly group: Uint8Array | null;
}

/** The kept answer to an Idempotency-Key; see storage/retries/kept-answers.ts. */
export interface AnswerRecord extends RestoredAnswer {
  readonly type: "answer";
}

const { bool, bytes, nullable, revision, text, uint } = field;

/** The binary form of an `UploadRecord`. */
export const uploadFields: field.Fields<Omit<UploadRecord, "type">> = {
  key: bytes,
  large: manifestField,
  contentType: contentTypeField,
};

const optionalBytes = field.optional(bytes);

/** Written out, because that is faster, and nearly all records are keys. */
const keyField = new field.Field<KeyBackupRecord>(
  (writer, record) => {
    writer.bytes(record.key);
    writer.bytes(record.value);
    writeJobState(writer, record);
    writeManifest(writer, record);
    contentTypeField.write(writer, record.contentType);
    writer.varuint(record.version);
    revision.write(writer, record.createRevision);
    revision.write(writer, record.modRevision);
    nullable.write(writer, record.ttlMs);
    nullable.write(writer, record.remainingMs);
    optionalBytes.write(writer, record.group);
  },
  (reader) => {
    const key = reader.bytes();
    const value = reader.bytes();
    return withJob(
      readJobState(reader),
      withManifest<KeyBackupRecord>(readManifest(reader), {
        type: "key",
        key,
        value,
        contentType: contentTypeField.read(reader),
        version: reader.varuint(),
        createRevision: revision.read(reader),
        modRevision: revision.read(reader),
        ttlMs: nullable.read(reader),
        remainingMs: nullable.read(reader),
        group: optionalBytes.read(reader),
      }),
    );
  },
);

/** The binary form of a record. */
export const recordField: field.Field<BackupRecord> = field.union<BackupRecord>("backup record", {
  begin: { code: 1, fields: beginField },
  access: { code: 2, fields: { isOn: bool, epoch: uint } },
  role: { code: 3, fields: { role: roleField } },
  user: {
    code: 4,
    fields: { user: userField },
    // This form, too, is never stored in a backup; see `recordsOfAccess`.
    later: {
      code: 18,
      isNeeded: ({ user }) => hasSettings(user),
      fields: { user: wholeUserField },
    },
  },
  group: { code: 5, fields: { name: bytes, ttlMs: uint, remainingMs: uint } },
  key: {
    code: 6,
    fields: keyField,
    // Only for requests and temporary folds, because release 0.4.0 cannot read it; see
    // `answerOfJob`.
    later: { code: 17, isNeeded: ({ job }) => job !== undefined, fields: keyField },
  },
  answer: {
    code: 7,
    fields: { name: bytes, resource: bytes, client: text, fingerprint: text, outcome: bytes },
  },
  end: { code: 8, fields: endField },
  upload: { code: 9, fields: uploadFields },
  chunk: { code: 10, fields: { key: bytes, id: uploadIdField, index: uint, bytes } },
  ...namespaceForms,
  ...segmentForms,
});

/** Returns the records with the users and roles, in a form that release 0.4.0 can read. */
export function recordsOfAccess({ isOn, epoch, roles, users }: AccessState): BackupRecord[] {
  return [
    { type: "access", isOn, epoch },
    ...roles.values().map((role) => ({ type: "role", role }) as const),
    ...users.values().flatMap((whole): BackupRecord[] => {
      const { logins: _logins, limit: _limit, ...user } = whole;
      const settings = hasSettings(whole)
        ? [{ type: "answer", ...answerOfSettings(whole) } as const]
        : [];
      return [...settings, { type: "user", user }];
    }),
  ];
}

/** Maximum size of an encoded record. It is far above the largest value. */
export const recordBytesMax = 64 * 1024 * 1024;

/** Size from which a block of records is passed on. */
export const blockBytes = 256 * 1024;

/** Each record follows its length, a big-endian u32. */
export const lengthBytes = 4;

/** Code of the frame with which a sender says why its stream ends early. Text follows. */
const failureCode = 0;

/** Says that the sender of a stream has given up, and why. */
export class BackupAborted extends Error {
  override readonly name = "BackupAborted";
}

/** Collects records as a block: a part of a stream that consists of whole records. */
export class RecordWriter {
  readonly #writer = new ByteWriter();
  #starts: number[] = [];

  /** Size of the block so far. */
  get length(): number {
    return this.#writer.length;
  }

  add(record: BackupRecord): void {
    this.#starts.push(this.#writer.length);
    this.#writer.u32(0);
    recordField.write(this.#writer, record);
  }

  /** Returns the block, and begins the next one. */
  take(): Buffer {
    const block = this.#writer.take();
    this.#starts.forEach((start, at) => {
      block.writeUInt32BE((this.#starts[at + 1] ?? block.length) - start - lengthBytes, start);
    });
    this.#starts = [];
    return block;
  }
}

/** Returns a block with one record. */
export function blockOf(record: BackupRecord): Buffer {
  const writer = new RecordWriter();
  writer.add(record);
  return writer.take();
}

/** Returns the block that ends a stream early. Its reader throws `BackupAborted` with `reason`. */
export function encodeFailure(reason: string): Buffer {
  const block = Buffer.concat([
    Buffer.alloc(lengthBytes),
    Buffer.of(failureCode),
    Buffer.from(reason),
  ]);
  block.writeUInt32BE(block.length - lengthBytes, 0);
  return block;
}

/** Returns whether the frame at an offset of a block is that of `encodeFailure`. */
export function isFailure(block: Uint8Array, at = 0): boolean {
  return block[at + lengthBytes] === failureCode;
}

/**
 * Decodes a stream that arrives in chunks of any size. Throws CodecError unless the stream has
 * `begin` first and `end` last, with true counts, whole large values and whole namespaces. Bytes in
 * records are views of the chunks. The record of `answerOfJob` becomes a part of its key, and that
 * of `answerOfSettings` a part of its user.
 */
export class RecordReader {
  readonly #counts = { ...noRecords };
  readonly #large = new LargeValueCheck();
  readonly #namespaces = new NamespaceCheck();
  #position: "before" | "inside" | "after" = "before";
  /** Chunks with the start of the next record, their size, and the size that it needs. */
  #rest: Uint8Array[] = [];
  #restBytes = 0;
  #neededBytes = lengthBytes;
  /** The state of a job, which is attached to the next key. */
  #pendingJob: { readonly key: Uint8Array; readonly job: QueueJobState } | null = null;
  /** The login rules and the limit of the user that follows. */
  #settings: UserSettings | undefined;

  /** Returns the records that end in this chunk. */
  push(chunk: Uint8Array): BackupRecord[] {
    this.#rest.push(chunk);
    this.#restBytes += chunk.length;
    if (this.#restBytes < this.#neededBytes) {
      return [];
    }
    const input =
      this.#rest.length === 1
        ? Buffer.from(chunk.buffer, chunk.byteOffset, chunk.length)
        : Buffer.concat(this.#rest);
    const records: BackupRecord[] = [];
    let at = 0;
    while (at + (this.#neededBytes = frameBytesAt(input, at)) <= input.length) {
      const record = this.#decode(input.subarray(at + lengthBytes, at + this.#neededBytes));
      const settings = record.type === "answer" ? settingsOfAnswer(record) : undefined;
      const job = record.type === "answer" && settings === undefined && jobOfAnswer(record);
      if (job) {
        this.#pendingJob = { key: record.resource, job };
      } else if (record.type === "user") {
        records.push({ type: "user", user: { ...record.user, ...this.#settings } });
      } else if (settings === undefined) {
        records.push(this.#withPendingJob(record));
      }
      this.#settings = settings;
      at += this.#neededBytes;
    }
    this.#restBytes = input.length - at;
    this.#rest = this.#restBytes === 0 ? [] : [input.subarray(at)];
    return records;
  }

  /** Throws CodecError if the stream is incomplete. Call it after the last chunk. */
  end(): void {
    if (this.#position !== "after") {
      throw new CodecError("truncated", "the backup stops before its last record");
    }
    if (this.#restBytes > 0) {
      throw new CodecError("trailing", "bytes follow the last record of the backup");
    }
  }

  #withPendingJob(record: BackupRecord): BackupRecord {
    if (this.#pendingJob === null || record.type === "upload" || record.type === "chunk") {
      return record;
    }
    const { key, job } = this.#pendingJob;
    this.#pendingJob = null;
    if (record.type === "change" && record.change.type === "key") {
      const { change } = record;
      return {
        ...record,
        change: { ...change, record: change.record && { ...change.record, job } },
      };
    }
    // The key differs if the backup has skipped a damaged large value after writing its job state.
    return record.type === "key" && Buffer.compare(record.key, key) === 0
      ? { ...record, job }
      : record;
  }

  #decode(frame: Buffer): BackupRecord {
    if (frame[0] === failureCode) {
      throw new BackupAborted(frame.toString("utf8", 1));
    }
    const record = decodeWith(recordField.read, frame);
    if (this.#position !== (record.type === "begin" ? "before" : "inside")) {
      throw new CodecError("malformed", `a record of the type ${record.type} is out of place`);
    }
    if (record.type === "begin") {
      this.#position = "inside";
    } else if (record.type === "end") {
      this.#position = "after";
      const wrong = differingCount(record, this.#counts);
      if (wrong !== undefined) {
        const found = `${this.#counts[wrong]} ${wrong}`;
        throw new CodecError("malformed", `the backup has ${found}, not ${record[wrong] ?? 0}`);
      }
    }
    this.#large.add(record.type === "change" ? keyOfChange(record) : record);
    this.#namespaces.add(record);
    countRecord(this.#counts, record);
    return record;
  }
}

function keyOfChange({ change }: ChangeRecord) {
  const large = change.type === "key" ? change.record?.large : undefined;
  return { type: "key", key: change.key, large } as const;
}

/** Decodes a block of any whole records. Throws CodecError if it is something else. */
export function decodeBlock(block: Buffer): BackupRecord[] {
  const records: BackupRecord[] = [];
  for (let at = 0; at < block.length;) {
    const end = at + frameBytesAt(block, at);
    if (end > block.length) {
      throw new CodecError("truncated", "the last record is incomplete");
    }
    records.push(decodeWith(recordField.read, block.subarray(at + lengthBytes, end)));
    at = end;
  }
  return records;
}

/** Returns the size of the record at `at` with its length prefix, or of a cut-off prefix. */
export function frameBytesAt(input: Buffer, at: number): number {
  const length = at + lengthBytes <= input.length ? input.readUInt32BE(at) : 0;
  if (length > recordBytesMax) {
    throw new CodecError("malformed", `a record of a backup claims to have ${length} bytes`);
  }
  return lengthBytes + length;
}

/** Decodes a stream like `RecordReader`, and yields the records of each chunk together. */
export async function* decodeRecordBatches(
  chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
): AsyncGenerator<readonly BackupRecord[]> {
  const reader = new RecordReader();
  for await (const chunk of chunks) {
    const records = reader.push(chunk);
    if (records.length > 0) {
      yield records;
    }
  }
  reader.end();
}
