import {
  type FeatureLevel,
  firstFeatureLevel,
  newestFeatureLevel,
} from "../../cluster/feature-level.ts";
import * as field from "../codec/fields.ts";
import { Field } from "../codec/fields.ts";
import { type ByteReader, type ByteWriter, CodecError } from "../codec/wire-codec.ts";
import type {
  ChangeEvent,
  Deletion,
  KeyMetadata,
  KeyRecord,
  KeyRefusal,
  LockParty,
  Touched,
  TransactionOperationResult,
  Update,
} from "./key-commands.ts";
import { contentTypeField } from "../codec/content-types.ts";
import { shardIdField } from "./reconfiguration-codec.ts";
import { readManifest, withManifest, writeManifest } from "./large-manifest.ts";
import { readJobState, withJob, writeJobState } from "./job-state.ts";

/*
 * Encodings that are used in the results of both commands and queries. Scans and watches carry
 * records by the thousand, so their readers and writers are written out; see README.md.
 */

/**
 * Reads a feature level. Throws CodecError `malformed` for level 1, which is never written, and
 * `unsupported_version` for a level that this program does not understand.
 */
export function readFeatureLevel(reader: ByteReader): FeatureLevel {
  const level = reader.varuint();
  if (level <= firstFeatureLevel) {
    throw new CodecError("malformed", `feature level ${level} is never written`);
  }
  if (level > newestFeatureLevel) {
    throw new CodecError(
      "unsupported_version",
      `feature level ${level} is needed, this program understands levels up to ${newestFeatureLevel}`,
    );
  }
  return level;
}

/** The properties of a key besides its value. */
export const metadata: Field<KeyMetadata> = new Field(
  (writer, value) => {
    contentTypeField.write(writer, value.contentType);
    writer.varuint(value.createRevision);
    writer.varuint(value.modRevision);
    writer.varuint(value.version);
    field.nullable.write(writer, value.ttlMs);
  },
  (reader) => ({
    contentType: contentTypeField.read(reader),
    createRevision: field.revision.read(reader),
    modRevision: field.revision.read(reader),
    version: reader.varuint(),
    ttlMs: field.nullable.read(reader),
  }),
);

/** Writes a record: its job state and manifest if it has them, its metadata, then its value. */
export function writeRecord(writer: ByteWriter, record: KeyRecord): void {
  writeJobState(writer, record);
  writeManifest(writer, record);
  metadata.write(writer, record);
  writer.bytes(record.value);
}

/** Announces the remaining time to live in front of a job state, a manifest or a content type. */
const restMark = 0xfc;

/** A record, with its remaining time to live if it has one. */
const record = new Field<KeyRecord>(
  (writer, value) => {
    if (typeof value.expiresInMs === "number") {
      writer.u8(restMark);
      writer.varuint(value.expiresInMs);
    }
    writeRecord(writer, value);
  },
  (reader) => {
    const expiresInMs = reader.skips(restMark) ? reader.varuint() : null;
    const read = withJob(
      readJobState(reader),
      withManifest(readManifest(reader), {
        contentType: contentTypeField.read(reader),
        createRevision: field.revision.read(reader),
        modRevision: field.revision.read(reader),
        version: reader.varuint(),
        ttlMs: field.nullable.read(reader),
        value: reader.bytes(),
      }),
    );
    return expiresInMs === null ? read : { ...read, expiresInMs };
  },
);

/** A record or null. */
export const optionalRecord: Field<KeyRecord | null> = field.optional(record);

/** Kinds of changes. The code of each is its position + 1. */
const kinds: readonly ChangeEvent["kind"][] = ["put", "delete", "expire"];

/** Minimum size of an encoded event. */
export const eventBytesMin = 5;

/** Added to the code of the kind if the change belongs to a transaction. */
const homeMark = 0x80;

/** Added to the code of the kind if the change has a due time. */
const dueMark = 0x40;

/** Writes kind, key, revision, record, previous record, and any due time and home shard. */
export function writeEvent(writer: ByteWriter, event: ChangeEvent): void {
  const { home, dueMs } = event;
  const marks = (home === undefined ? 0 : homeMark) + (dueMs === undefined ? 0 : dueMark);
  writer.u8(kinds.indexOf(event.kind) + 1 + marks);
  writer.bytes(event.key);
  writer.varuint(event.revision);
  optionalRecord.write(writer, event.record);
  optionalRecord.write(writer, event.previous);
  if (dueMs !== undefined) {
    writer.varuint(dueMs);
  }
  if (home !== undefined) {
    writer.varuint(home);
  }
}

/** Reads an event. */
export function readEvent(reader: ByteReader): ChangeEvent {
  const code = reader.u8();
  const plain = {
    kind: kinds[(code % dueMark) - 1] ?? field.refuse("malformed", "unknown kind of change"),
    key: reader.bytes(),
    revision: field.revision.read(reader),
    record: optionalRecord.read(reader),
    previous: optionalRecord.read(reader),
  };
  const event = code & dueMark ? { ...plain, dueMs: reader.varuint() } : plain;
  return code < homeMark ? event : { ...event, home: shardIdField.read(reader) };
}

/** The holder of a lock or a waiting client. */
export const party: Field<LockParty> = field.struct({
  owner: field.text,
  value: field.bytes,
  ttlMs: field.uint,
  token: field.revision,
});

const putOperationResult = new Field<Extract<TransactionOperationResult, { type: "put" }>>(
  (writer, result) => {
    writer.bool(result.created);
    writer.varuint(result.version);
    optionalRecord.write(writer, result.previous);
  },
  (reader) => ({
    type: "put",
    created: reader.bool(),
    version: reader.varuint(),
    previous: optionalRecord.read(reader),
  }),
);

/** Returns whether a deletion has spared a rewritten job. */
export const isSpared = ({ rewritten }: Deletion): boolean => rewritten === true;

/** The binary form of such a deletion. */
export const sparedFields: field.Fields<Omit<Deletion, "type">> = {
  deleted: field.implied(false),
  previous: field.absent(),
  rewritten: field.implied<true | undefined>(true),
};

/** Returns the forms of an update, without and with its remaining time to live. */
export function updateForm<T extends Update>(
  [code, timedCode]: readonly [number, number],
  fields: field.Fields<Omit<T, "type" | "expiresInMs">>,
): field.Form<T> {
  type All = field.Fields<Omit<T, "type">>;
  const isNeeded = ({ expiresInMs }: T): boolean => expiresInMs !== undefined;
  const timed = { ...fields, expiresInMs: field.uint } as unknown as All;
  return { code, fields: fields as All, later: { code: timedCode, isNeeded, fields: timed } };
}

/** Returns the forms of the result of a touch, without and with the record. */
export function touchedForm([code, recordCode]: readonly [number, number]): field.Form<Touched> {
  type All = field.Fields<Omit<Touched, "type">>;
  const fields = { revision: field.revision, ttlMs: field.nullable };
  const isNeeded = (result: Touched): boolean => result.record !== undefined;
  const whole = { ...fields, record } as All;
  return { code, fields: fields as All, later: { code: recordCode, isNeeded, fields: whole } };
}

const operationResult = field.union<TransactionOperationResult>("operation result", {
  get: { code: 0, fields: { record: optionalRecord } },
  put: { code: 1, fields: putOperationResult },
  delete: {
    code: 2,
    fields: { deleted: field.bool, previous: optionalRecord } as typeof sparedFields,
    later: { code: 4, isNeeded: isSpared, fields: sparedFields },
  },
  update: updateForm<Update>([3, 5], {
    created: field.bool,
    version: field.uint,
    value: field.bytes,
  }),
  touch: touchedForm([6, 7]),
  not_found: { code: 8, fields: {} },
});

/** The results of the operations of a transaction. */
export const operationResults: Field<readonly TransactionOperationResult[]> =
  field.list(operationResult);

/** The forms of refusals. Their codes are those of results; see outcome-codec.ts. */
export const refusalForms: field.Forms<KeyRefusal> = {
  condition_failed: { code: 10, fields: { current: field.optional(metadata) } },
  not_a_number: { code: 12, fields: {} },
  value_too_large: { code: 13, fields: { bytesMax: field.uint } },
  lock_lost: { code: 14, fields: { holder: field.optional(party) } },
  no_group: { code: 23, fields: {} },
  group_full: { code: 24, fields: {} },
  large_value: { code: 55, fields: {} },
  upload_lost: { code: 56, fields: {} },
  expires_first: { code: 86, fields: {} },
};
