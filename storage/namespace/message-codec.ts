import * as field from "../codec/fields.ts";
import { Field, type Fields } from "../codec/fields.ts";
import { CodecError } from "../codec/wire-codec.ts";
import { readRequestId, writeRequestId } from "../commands/command-codec.ts";
import { readFeatureLevel } from "../commands/record-codec.ts";
import type {
  AnswerTo,
  FencedStep,
  NamespaceAnswer,
  NamespaceCommand,
  NamespaceEnvelope,
  NamespaceOutcome,
  NamespaceQuery,
  QueryRequest,
  SkippedRevisions,
} from "./messages.ts";
import {
  type Comparison,
  type NamespaceRange,
  type KeyRequest,
  type KeyValue,
  type LeaseRecord,
  type NamespaceEvent,
  type HistoryPosition,
  type PutRequest,
  refusals,
} from "./requests.ts";
import { gateFields } from "../commands/closure.ts";

const { bool, bytes, list, optional, struct, uint } = field;

/** The first byte of a message. The envelopes of data shards begin with a lower one. */
export const messageVersion = 64;

/** Any number of a client. Beyond the safe integers it is cut, which changes no comparison. */
export const int: Field<number> = new Field(
  (writer, value) => {
    writer.bool(value < 0);
    writer.varuint(Math.min(Math.abs(value), Number.MAX_SAFE_INTEGER));
  },
  (reader) => (reader.bool() ? -reader.varuint() : reader.varuint()),
);

/** Returns the eight bytes of a lease's id. */
export function bytesOfId(id: bigint): Buffer {
  const key = Buffer.allocUnsafe(8);
  key.writeBigInt64BE(BigInt.asIntN(64, id));
  return key;
}

/** Returns the id of `bytesOfId`. */
export function idOfBytes(key: Uint8Array): bigint {
  return new DataView(key.buffer, key.byteOffset, 8).getBigInt64(0);
}

/** A signed number of 64 bits. Zero takes one byte. */
export const int64: Field<bigint> = new Field(
  (writer, value) => {
    writer.bool(value !== 0n);
    if (value !== 0n) {
      writer.raw(bytesOfId(value));
    }
  },
  (reader) => (reader.bool() ? idOfBytes(reader.raw(8)) : 0n),
);

/** A position in the history. */
export const position: Field<HistoryPosition> = struct<HistoryPosition>({
  revision: uint,
  sub: uint,
});

const optionalBytes = optional(bytes);
const optionalInt64 = optional(int64);
const range: Fields<NamespaceRange> = { start: bytes, end: optionalBytes };
const lease: Fields<LeaseRecord> = { id: int64, ttlSeconds: uint };
const keyValue = struct<KeyValue>({
  key: bytes,
  value: bytes,
  createRevision: uint,
  modRevision: uint,
  version: uint,
  lease: int64,
});

const targets = ["version", "createRevision", "modRevision", "value"] as const;
const comparison = struct<Comparison>({
  ...range,
  target: field.oneOf("target", [...targets, "lease"] as const),
  operator: field.oneOf("operator", ["=", ">", "<", "!="] as const),
  number: int64,
  value: bytes,
});

/** A put is written out, like the envelope, because every replica decodes each one. */
const put = new Field<PutRequest>(
  (writer, { key, value, lease, wantPrevious }) => {
    writer.bytes(key);
    optionalBytes.write(writer, value);
    optionalInt64.write(writer, lease);
    writer.bool(wantPrevious);
  },
  (reader) => ({
    type: "put",
    key: reader.bytes(),
    value: reader.bool() ? reader.bytes() : null,
    lease: reader.bool() ? int64.read(reader) : null,
    wantPrevious: reader.bool(),
  }),
);

const branch = list(
  new Field<KeyRequest>(
    (writer, value) => request.write(writer, value),
    (reader) => request.read(reader),
  ),
);

const request: Field<KeyRequest> = field.union<KeyRequest>("request", {
  range: {
    code: 1,
    fields: {
      ...range,
      revision: int,
      limit: int,
      sortOrder: field.oneOf("order", ["none", "ascend", "descend"] as const),
      sortTarget: field.oneOf("target", [...targets, "key"] as const),
      isSerializable: bool,
      keysOnly: bool,
      countOnly: bool,
      modRevisionMin: int,
      modRevisionMax: int,
      createRevisionMin: int,
      createRevisionMax: int,
    },
  },
  put: { code: 2, fields: put },
  delete: { code: 3, fields: { ...range, wantPrevious: bool } },
  txn: { code: 4, fields: { compares: list(comparison), success: branch, failure: branch } },
});

const run = new Field<Extract<NamespaceCommand, { type: "run" }>>(
  (writer, value) => {
    request.write(writer, value.request);
    writer.varuint(value.quotaBytes);
  },
  (reader) => ({ type: "run", request: request.read(reader), quotaBytes: reader.varuint() }),
);

const stepForms: field.Forms<FencedStep> = {
  load: {
    code: 9,
    fields: { leases: list(struct(lease)), kvs: list(keyValue), quotaBytes: optional(uint) },
  },
  load_drop: { code: 11, fields: { keys: list(bytes) } },
  load_clear: { code: 15, fields: { leases: list(int64) } },
  load_end: {
    code: 10,
    fields: { revision: uint } as Fields<{ revision: number; keys?: number | undefined }>,
    later: {
      code: 14,
      isNeeded: ({ keys }) => keys !== undefined,
      fields: { revision: uint, keys: uint as Field<number | undefined> },
    },
  },
  import_end: { code: 13, fields: { revision: uint } },
};

const command = field.union<NamespaceCommand>("command of a namespace", {
  run: { code: 1, fields: run },
  compact: { code: 2, fields: { revision: int } },
  grant: { code: 3, fields: { ...lease, quotaBytes: uint } },
  revoke: { code: 4, fields: { id: int64 } },
  renew: { code: 5, fields: { id: int64 } },
  expire: { code: 6, fields: { id: int64, index: uint } },
  sweep: { code: 7, fields: { upTo: uint } },
  skip: { code: 40, fields: { revision: uint } },
  load_begin: { code: 8, fields: {} },
  ...stepForms,
  write_gate: { code: 20, fields: gateFields },
  load_fenced: {
    code: 12,
    fields: { attempt: uint, step: optional(field.union("step of a load", stepForms)) },
  },
});

/** The first byte of an envelope that has a level. */
const leveledVersion = messageVersion + 1;

/** A command as the log has it. */
export const envelopeField: Field<NamespaceEnvelope> = new Field<NamespaceEnvelope>(
  (writer, envelope) => {
    writer.u8(envelope.level === undefined ? messageVersion : leveledVersion);
    if (envelope.level !== undefined) {
      writer.varuint(envelope.level);
    }
    writer.bool(envelope.request !== null);
    if (envelope.request !== null) {
      writeRequestId(writer, envelope.request);
    }
    command.write(writer, envelope.command);
  },
  (reader) => {
    const version = reader.u8();
    if (version !== messageVersion && version !== leveledVersion) {
      const code = version > leveledVersion ? "unsupported_version" : "malformed";
      throw new CodecError(code, `a command of a namespace has the unknown version ${version}`);
    }
    const level = version === leveledVersion ? readFeatureLevel(reader) : undefined;
    const request = reader.bool() ? readRequestId(reader) : null;
    return { level, request, command: command.read(reader) };
  },
);

const verdict = { code: 1, fields: { revision: uint, steps: list(uint) } };
const refused = { code: 2, fields: { reason: field.oneOf("refusal", refusals) } };

/** The result of a command. Shards store it for retries. */
export const outcomeField: Field<NamespaceOutcome> = field.union<NamespaceOutcome>("outcome", {
  verdict,
  refused,
  done: { code: 3, fields: { revision: uint, ttlSeconds: uint } },
  stale: { code: 4, fields: {} },
});

const query = field.union<NamespaceQuery>("query of a namespace", {
  verdict: { code: 1, fields: { request } },
  status: { code: 3, fields: {} },
  gate: { code: 20, fields: {} },
  page: {
    code: 4,
    fields: { ...range, at: optional(position), revision: int, limit: int, keysOnly: bool },
  },
  growth: { code: 5, fields: { ...range, from: position, last: uint } },
  events: { code: 6, fields: { ...range, from: position, wantPrevious: bool } },
  lease: { code: 7, fields: { id: int64, keysFrom: optional(bytes) } },
  leases: {
    code: 8,
    fields: {} as Fields<{ isOfLoad?: true | undefined }>,
    later: {
      code: 11,
      isNeeded: ({ isOfLoad }) => isOfLoad === true,
      fields: { isOfLoad: field.implied<true | undefined>(true) },
    },
  },
  renew: { code: 9, fields: { ids: list(int64) } },
  loaded: { code: 10, fields: { start: bytes } },
});

/** A read for another node. */
export const questionField: Field<QueryRequest> = field.versioned(
  "a query of a namespace",
  messageVersion,
  struct<QueryRequest>({ query, isConfirmed: bool, revisionMin: uint, waitMs: uint }),
);

const events = list(struct<NamespaceEvent>({ current: keyValue, previous: optional(keyValue) }));
const next = optional(bytes);

/** A list of skips, in an answer or in a row. */
export const skipsField: Field<readonly SkippedRevisions[]> = list(
  struct<SkippedRevisions>({ first: uint, end: uint }),
);

const eventsPage = { revision: uint, compacted: int, oldest: uint, events, next: position };

/** The answer to such a read. */
export const answerField: Field<NamespaceAnswer> = field.union<NamespaceAnswer>("answer", {
  verdict,
  refused,
  status: {
    code: 3,
    fields: {
      revision: uint,
      compacted: int,
      usedBytes: uint,
      keys: uint,
      leases: uint,
      isSweeping: bool,
      isLoading: bool,
    },
  },
  page: {
    code: 4,
    fields: { revision: uint, at: position, kvs: list(keyValue), next, count: uint },
  },
  growth: { code: 5, fields: { created: uint, deleted: uint, next: position } },
  events: {
    code: 6,
    fields: eventsPage as Fields<Omit<AnswerTo<"events">, "type">>,
    later: {
      code: 40,
      isNeeded: ({ skips }) => skips !== undefined,
      fields: {
        ...eventsPage,
        skips: skipsField as Field<readonly SkippedRevisions[] | undefined>,
      },
    },
  },
  lease: {
    code: 7,
    fields: { revision: uint, ttlSeconds: uint, remainingMs: uint, keys: list(bytes), next },
  },
  leases: { code: 8, fields: { revision: uint, ids: list(int64) } },
  renew: { code: 9, fields: { revision: uint, ttlSeconds: list(optional(uint)) } },
  gate: { code: 20, fields: { revision: uint, ...gateFields } },
  loaded: { code: 10, fields: { kvs: list(keyValue), next } },
});
