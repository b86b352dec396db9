import * as field from "../codec/fields.ts";
import { Field } from "../codec/fields.ts";
import { type ByteReader, expectVersion } from "../codec/wire-codec.ts";
import { writeU64 } from "../disk/keys.ts";
import { int, int64, position } from "./message-codec.ts";
import type { KeyValue, HistoryPosition } from "./requests.ts";

const { bool, uint } = field;
const version = 1;

/** The newest change of a key, without its value. `version` is 0 after a deletion. */
export interface KeyHead extends HistoryPosition {
  readonly createRevision: number;
  readonly version: number;
  readonly lease: bigint;
}

/** One change of a key. The key of its row is its position. */
export interface HistoryChange extends Omit<KeyValue, "modRevision"> {
  /** The change of the same key before this one. A sweep may have removed its row. */
  readonly previous: HistoryPosition | null;
  /** Whether the next change has another revision. */
  readonly isLast: boolean;
}

/** A lease. */
export interface LeaseRow {
  readonly ttlSeconds: number;
  /** The log entry that has granted or renewed it last. */
  readonly index: number;
}

/** The counters of a namespace. They share one row. */
export interface NamespaceCounters {
  revision: number;
  compacted: number;
  /** The revision up to which the present sweep goes. Reads of earlier ones may miss rows. */
  swept: number;
  /** The next change that this sweep looks at. */
  sweep: HistoryPosition;
  usedBytes: number;
  leases: number;
  isLoading: boolean;
}

/** The counters of a new namespace. */
export const firstCounters: Readonly<NamespaceCounters> = {
  revision: 1,
  compacted: -1,
  swept: 0,
  sweep: { revision: 1, sub: 0 },
  usedBytes: 0,
  leases: 0,
  isLoading: false,
};

/** The form of `NamespaceCounters`. */
export const countersField: Field<NamespaceCounters> = field.versioned(
  "the counters of a namespace",
  version,
  field.struct<NamespaceCounters>({
    revision: uint,
    compacted: int,
    swept: uint,
    sweep: position,
    usedBytes: uint,
    leases: uint,
    isLoading: bool,
  }),
);

/** The form of a lease. */
export const leaseField: Field<LeaseRow> = field.versioned(
  "a lease",
  version,
  field.struct<LeaseRow>({ ttlSeconds: uint, index: uint }),
);

/** The form of a head. It is written out, like that of a change, because that is faster. */
export const headField: Field<KeyHead> = new Field(
  (writer, head) => {
    writer.u8(version);
    writer.varuint(head.revision);
    writer.varuint(head.sub);
    writer.varuint(head.createRevision);
    writer.varuint(head.version);
    int64.write(writer, head.lease);
  },
  (reader) => {
    expectVersion(reader, version, "the head of a key");
    return {
      revision: reader.varuint(),
      sub: reader.varuint(),
      createRevision: reader.varuint(),
      version: reader.varuint(),
      lease: int64.read(reader),
    };
  },
);

/** The form of a change. */
export const changeField: Field<HistoryChange> = new Field(
  (writer, change) => {
    writer.u8(version);
    writer.bytes(change.key);
    writer.varuint(change.createRevision);
    writer.varuint(change.version);
    int64.write(writer, change.lease);
    writer.bool(change.previous !== null);
    if (change.previous !== null) {
      writer.varuint(change.previous.revision);
      writer.varuint(change.previous.sub);
    }
    writer.bool(change.isLast);
    writer.bytes(change.value);
  },
  (reader) => readChange(reader, true),
);

/** Reads a change, or only the head of its row. */
export function readChange(reader: ByteReader, hasValue: boolean): HistoryChange {
  expectVersion(reader, version, "a change of a key");
  return {
    key: reader.bytes(),
    createRevision: reader.varuint(),
    version: reader.varuint(),
    lease: int64.read(reader),
    previous: reader.bool() ? { revision: reader.varuint(), sub: reader.varuint() } : null,
    isLast: reader.bool(),
    value: reader.raw(hasValue ? reader.varuint() : 0),
  };
}

/** Returns the key of the row of a change. */
export function keyOfPosition({ revision, sub }: HistoryPosition): Uint8Array {
  const key = Buffer.allocUnsafe(12);
  writeU64(key, 0, revision);
  key.writeUInt32BE(sub, 8);
  return key;
}

/** Returns whether the change at `a` comes before the position `b`. */
export function isBefore(a: HistoryPosition, b: HistoryPosition): boolean {
  return a.revision < b.revision || (a.revision === b.revision && a.sub < b.sub);
}

/** Returns the position at which a read sees this revision and no later one. */
export function after(revision: number): HistoryPosition {
  return { revision: revision + 1, sub: 0 };
}

/** Returns a change as clients see it. */
export function keyValueOf(change: Omit<KeyValue, "modRevision">, modRevision: number): KeyValue {
  const { key, value, createRevision, version, lease } = change;
  return { key, value, createRevision, modRevision, version, lease };
}
