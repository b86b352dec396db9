import { LogIndex, type Revision } from "../../cluster/types.ts";
import { contentTypeField } from "../codec/content-types.ts";
import * as field from "../codec/fields.ts";
import { Field } from "../codec/fields.ts";
import { decodeWith, encodeWith } from "../codec/wire-codec.ts";
import { arcQueryForms, arcsAnswerFields, holdingFields } from "./arc-commands.ts";
import { gateFields } from "./closure.ts";
import { largeQueryForms, stageField } from "./large-commands.ts";
import { lockView } from "./lock-commands.ts";
import { readManifest, withManifest } from "./large-manifest.ts";
import { heldLocksFields } from "./moved-locks.ts";
import type {
  RangeCount,
  RangeSizes,
  LiveRecord,
  NamedLock,
  Query,
  QueryResult,
  ScanItem,
  ScanQuery,
} from "./queries.ts";
import { writeRecord } from "./record-codec.ts";
import { contentsFields, progressFields } from "./restore-commands.ts";
import { stepQueryForms, verdictField } from "./transaction-commands.ts";
import { readJobState, withJob } from "./job-state.ts";

const { bool, bytes, list, optional, uint } = field;

const index = field.checked(uint, LogIndex);
const { implied } = field;
const scan = {
  start: bytes,
  end: optional(bytes),
  limit: uint,
  bytesMax: uint,
  keysOnly: bool,
  mode: implied<ScanQuery["mode"]>(undefined),
  since: implied<LogIndex | undefined>(undefined),
  sizes: implied<ScanQuery["sizes"]>(undefined),
};
const flag = new Field<true | undefined>(
  (writer, value) => writer.bool(value === true),
  (reader) => reader.bool() || undefined,
);
const now = implied<Revision | undefined>(undefined);
const anyMoment = maybe(field.revision);
const scanMode = new Field<ScanQuery["mode"]>(
  (writer, mode) => writer.bool(mode === "count"),
  (reader) => (reader.bool() ? "count" : "reverse"),
);

function maybe<T>(inner: Field<T>): Field<T | undefined> {
  const { write, read } = optional(inner);
  return new Field<T | undefined>(
    (writer, value) => write(writer, value ?? null),
    (reader) => read(reader) ?? undefined,
  );
}

/*
 * query  := version u8, type u8, fields
 * result := version u8, [last move], type u8, revision, applied index, fields
 *
 * Only version 2 of a result has the last move.
 *
 * Nodes send both to each other, but never store them.
 */
type LocksFields = field.Fields<Omit<Extract<Query, { type: "locks" }>, "type">>;

const queries = field.union<Query>("query", {
  get: { code: 1, fields: { key: bytes } },
  // 2 was the code of a get_many without a limit.
  scan: {
    code: 3,
    fields: { ...scan, withGroups: implied<true | undefined>(undefined), at: now },
    later: {
      code: 8,
      isNeeded: ({ withGroups, at, mode, since }) =>
        (withGroups ?? at ?? mode ?? since) !== undefined,
      fields: { ...scan, withGroups: implied<true | undefined>(true), at: now },
      later: {
        code: 21,
        isNeeded: ({ at, mode, since }) => (at ?? mode ?? since) !== undefined,
        fields: { ...scan, withGroups: flag, at: field.revision as Field<Revision | undefined> },
        later: {
          code: 35,
          isNeeded: ({ mode, since }) => (mode ?? since) !== undefined,
          fields: { ...scan, withGroups: flag, at: anyMoment, mode: scanMode },
          later: {
            code: 100,
            isNeeded: ({ since, sizes }) => (since ?? sizes) !== undefined,
            fields: {
              ...scan,
              withGroups: flag,
              at: anyMoment,
              mode: maybe(scanMode),
              since: maybe(index),
              sizes: maybe(field.struct({ delimiter: bytes, skip: uint, folderBytesMax: uint })),
            },
          },
        },
      },
    },
  },
  lock: { code: 4, fields: { lock: bytes } },
  locks: {
    code: 5,
    fields: { prefix: bytes, start: field.absent(), limit: uint } as LocksFields,
    later: {
      code: 7,
      isNeeded: ({ start, lane }) => start !== null || lane !== undefined,
      fields: {
        prefix: bytes,
        start: new Field<Uint8Array | null>((to, start) => start && to.bytes(start), bytes.read),
        limit: uint,
      } as LocksFields,
      later: {
        code: 84,
        isNeeded: ({ lane }) => lane !== undefined,
        fields: {
          prefix: bytes,
          start: optional(bytes),
          limit: uint,
          lane: field.text,
        } as LocksFields,
      },
    },
  },
  get_many: { code: 6, fields: { keys: list(bytes), bytesMax: uint } },
  ...largeQueryForms,
  ...arcQueryForms,
  restore_progress: { code: 20, fields: {} },
  restore_gate: { code: 60, fields: {} },
  restore_contents: { code: 24, fields: { ofGroups: bool, start: bytes } },
  held_locks: { code: 96, fields: { start: bytes } },
  ...stepQueryForms,
});

/** Written out, because that is faster; see README.md. */
const liveRecord = new Field<LiveRecord>(
  (writer, record) => {
    writeRecord(writer, record);
    field.nullable.write(writer, record.expiresInMs);
  },
  (reader) =>
    withJob(
      readJobState(reader),
      withManifest(readManifest(reader), {
        contentType: contentTypeField.read(reader),
        createRevision: field.revision.read(reader),
        modRevision: field.revision.read(reader),
        version: reader.varuint(),
        ttlMs: field.nullable.read(reader),
        value: reader.bytes(),
        expiresInMs: field.nullable.read(reader),
      }),
    ),
);

const asOf = { revision: field.revision, appliedIndex: index };
const item = new Field<ScanItem>(
  (writer, { key, record }) => {
    writer.bytes(key);
    liveRecord.write(writer, record);
  },
  (reader) => ({ key: reader.bytes(), record: liveRecord.read(reader) }),
);
const groupName = optional(bytes);
const itemWithGroup = new Field<ScanItem>(
  (writer, each) => {
    item.write(writer, each);
    groupName.write(writer, each.group ?? null);
  },
  (reader) => {
    const each = item.read(reader);
    const group = groupName.read(reader);
    return group === null ? each : { ...each, group };
  },
);
const namedLock = field.struct<NamedLock>({ name: bytes, lock: lockView });
const page = {
  more: bool,
  counted: implied<RangeCount | undefined>(undefined),
  isUnchanged: implied<true | undefined>(undefined),
};
const keyCount = (sizes: Field<RangeSizes | undefined>): Field<RangeCount> =>
  field.struct<RangeCount>({ count: uint, next: optional(bytes), sizes });
const folders = list(field.struct({ name: field.text, count: uint, bytes: uint }));

type Plain<T> = T extends unknown ? Omit<T, "lastMove"> : never;

const results = field.union<Plain<QueryResult>>("answer", {
  arcs: { code: 11, fields: { ...asOf, ...arcsAnswerFields } },
  restore_progress: { code: 20, fields: { ...asOf, ...progressFields } },
  restore_gate: { code: 60, fields: { ...asOf, ...gateFields } },
  restore_contents: { code: 24, fields: { ...asOf, ...contentsFields } },
  held_locks: { code: 96, fields: { ...asOf, ...heldLocksFields } },
  holding: { code: 17, fields: { ...asOf, ...holdingFields } },
  moved: { code: 12, fields: asOf },
  expired: { code: 21, fields: asOf },
  get: { code: 1, fields: { ...asOf, record: optional(liveRecord) } },
  scan: {
    code: 3,
    fields: { ...asOf, items: list(item), ...page },
    later: {
      code: 8,
      isNeeded: ({ items, counted, isUnchanged }) =>
        (counted ?? isUnchanged) !== undefined || items.some(({ group }) => group !== undefined),
      fields: { ...asOf, items: list(itemWithGroup), ...page },
      later: {
        code: 35,
        isNeeded: ({ counted, isUnchanged }) => (counted ?? isUnchanged) !== undefined,
        fields: {
          ...asOf,
          items: implied<readonly ScanItem[]>([]),
          ...page,
          counted: keyCount(implied<RangeSizes | undefined>(undefined)) as Field<
            RangeCount | undefined
          >,
        },
        later: {
          code: 100,
          isNeeded: ({ counted, isUnchanged }) => (counted?.sizes ?? isUnchanged) !== undefined,
          fields: {
            ...asOf,
            items: list(itemWithGroup),
            more: bool,
            counted: maybe(keyCount(maybe(field.struct<RangeSizes>({ bytes: uint, folders })))),
            isUnchanged: flag,
          },
        },
      },
    },
  },
  lock: { code: 4, fields: { ...asOf, lock: lockView } },
  locks: { code: 5, fields: { ...asOf, locks: list(namedLock) } },
  get_many: { code: 6, fields: { ...asOf, records: list(optional(liveRecord)) } },
  txn_judge: {
    code: 9,
    fields: { ...asOf, verdict: verdictField, marks: list(uint), isLocked: bool },
  },
  upload: { code: 15, fields: { ...asOf, stage: stageField } },
  chunk: { code: 16, fields: { ...asOf, bytes: optional(bytes) } },
  txn_recheck: { code: 10, fields: { ...asOf, isUnchanged: bool } },
});

const queryMessage = field.versioned("a query", 1, queries);
const plainResult = field.versioned("an answer", 1, results);
const movedResult = field.versioned(
  "an answer",
  2,
  field.struct({ lastMove: uint, result: results }),
);

/** Encodes a query, to be sent to another node. */
export function encodeQuery(query: Query): Uint8Array {
  return encodeWith(queryMessage.write, query);
}

/** Decodes a query. Byte fields are views of `input`. Throws CodecError if it is malformed. */
export function decodeQuery(input: Uint8Array): Query {
  return decodeWith(queryMessage.read, input);
}

/** Encodes the result of a query. */
export function encodeQueryResult(result: QueryResult): Uint8Array {
  const { lastMove } = result;
  return lastMove === undefined
    ? encodeWith(plainResult.write, result)
    : encodeWith(movedResult.write, { lastMove, result });
}

/** Decodes a result. Byte fields are views of `input`. Throws CodecError if it is malformed. */
export function decodeQueryResult(input: Uint8Array): QueryResult {
  if (input[0] !== 2) {
    return decodeWith(plainResult.read, input);
  }
  const { lastMove, result } = decodeWith(movedResult.read, input);
  return { ...result, lastMove };
}
