/* Writes an answer with long lists as protobuf. It needs no objects for the versions in them. */
import protobuf from "protobufjs";
import type { KeyValue } from "../../../../storage/namespace/requests.ts";
import type { ListForm, LongList } from "../../../data/keyspace/namespace-service.ts";
import { hasLongList, isLongList, listLimits } from "./lists.ts";

/** A frame begins with a flag for compression and the length of its message. */
export const prefixBytes = 5;

/** The errors of a frame. */
export interface FrameChecks {
  /** Throws if a message of this size cannot be sent. */
  checkSize(bytes: number): void;
  /** Returns the error for a list that lacks its measured size. */
  changed(): Error;
}

type Part = Uint8Array | LongList;

const fillerBytes = 64 * 1024;
/** The numbers of the fields that have the lists. */
const fieldOfKind = { range: 2, put: 2, delete: 3 } as const;
/** The number of a field that no answer has. */
const unknownField = 15;

const tagOfBytes = (field: number): number => (field << 3) | 2;

/** Lists as repeated fields of `KeyValue` messages. */
export const grpcLists: ListForm = {
  ...listLimits,
  sizeOf(kvs) {
    let bytes = 0;
    for (const kv of kvs) {
      bytes += sizeOfField(sizeOfVersion(kv));
    }
    return bytes;
  },
  encode(kvs, kind) {
    const out = Buffer.allocUnsafe(grpcLists.sizeOf(kvs));
    const tag = tagOfBytes(fieldOfKind[kind]);
    let at = 0;
    for (const kv of kvs) {
      at = writeNumber(out, at, tag, sizeOfVersion(kv));
      at = writeBytes(out, at, tagOfBytes(1), kv.key);
      at = writeNumber(out, at, 2 << 3, kv.createRevision);
      at = writeNumber(out, at, 3 << 3, kv.modRevision);
      at = writeNumber(out, at, 4 << 3, kv.version);
      at = kv.value.length === 0 ? at : writeBytes(out, at, tagOfBytes(5), kv.value);
      at = kv.lease === 0n ? at : writeLease(out, at, kv.lease);
    }
    return out;
  },
};

/**
 * Yields the frame of a message. If a list fails, it completes the frame with filler before it
 * throws, because Go's client reports a short frame as `INTERNAL` and ignores the status.
 */
export async function* framePieces(
  type: protobuf.Type,
  message: object,
  checks: FrameChecks,
): AsyncGenerator<Uint8Array> {
  const parts = partsOf(type, message);
  const bytes = sizeOfParts(parts);
  checks.checkSize(bytes);
  const prefix = Buffer.alloc(prefixBytes);
  prefix.writeUInt32BE(bytes, 1);
  yield prefix;
  const failures: unknown[] = [];
  for (const part of parts) {
    if (part instanceof Uint8Array) {
      yield part;
      continue;
    }
    let left = part.bytes;
    try {
      if (failures.length === 0) {
        for await (const piece of part.pieces()) {
          if (piece.length > left) {
            throw checks.changed();
          }
          left -= piece.length;
          yield piece;
        }
      }
    } catch (error) {
      failures.push(error);
    }
    if (left > 0) {
      failures.push(checks.changed());
      yield* filler(left);
    }
  }
  if (failures.length > 0) {
    throw failures[0];
  }
}

/** Yields unknown fields of this total size. */
function* filler(bytes: number): Generator<Uint8Array> {
  for (let left = bytes; left > 0;) {
    const field = Buffer.alloc(left > 2 * fillerBytes ? fillerBytes : left);
    const length = field.length - 4;
    // The length always takes three bytes, which decoders accept.
    const head = [tagOfBytes(unknownField), length | 0x80, (length >> 7) | 0x80, length >> 14];
    field.set(head.slice(0, field.length));
    left -= field.length;
    yield field;
  }
}

function partsOf(type: protobuf.Type, message: object): readonly Part[] {
  const fields: Readonly<Record<string, unknown>> = { ...message };
  return type.fieldsArray.flatMap(({ name, id, resolvedType }): readonly Part[] => {
    const value = fields[name];
    if (isLongList(value)) {
      return [value];
    }
    if (!(resolvedType instanceof protobuf.Type) || !hasLongList(value)) {
      return [type.encode({ [name]: value }).finish()];
    }
    return [value].flat().flatMap((each) => {
      const inner = partsOf(resolvedType, Object(each));
      const head = protobuf.Writer.create().uint32(tagOfBytes(id)).uint64(sizeOfParts(inner));
      return [head.finish(), ...inner];
    });
  });
}

function sizeOfParts(parts: readonly Part[]): number {
  return parts.reduce((sum, it) => sum + (it instanceof Uint8Array ? it.length : it.bytes), 0);
}

function sizeOfVersion(kv: KeyValue): number {
  const { key, value, createRevision, modRevision, version, lease } = kv;
  const numbers = sizeOf(createRevision) + sizeOf(modRevision) + sizeOf(version);
  const valueBytes = value.length === 0 ? 0 : sizeOfField(value.length);
  const leaseBytes = lease === 0n ? 0 : writeLease(scratch, 0, lease);
  return sizeOfField(key.length) + 3 + numbers + valueBytes + leaseBytes;
}

const scratch = Buffer.alloc(11);

function sizeOfField(length: number): number {
  return 1 + sizeOf(length) + length;
}

function sizeOf(number: number): number {
  let bytes = 1;
  for (let bound = 128; number >= bound; bound *= 128) {
    bytes += 1;
  }
  return bytes;
}

/** This function and the next two return the offset after the field. */
function writeNumber(out: Buffer, at: number, tag: number, number: number): number {
  out[at++] = tag;
  for (; number > 127; number = Math.floor(number / 128)) {
    out[at++] = number | 0x80;
  }
  out[at++] = number;
  return at;
}

function writeBytes(out: Buffer, at: number, tag: number, bytes: Uint8Array): number {
  const start = writeNumber(out, at, tag, bytes.length);
  out.set(bytes, start);
  return start + bytes.length;
}

function writeLease(out: Buffer, at: number, lease: bigint): number {
  out[at++] = 6 << 3;
  let rest = BigInt.asUintN(64, lease);
  for (; rest > 127n; rest >>= 7n) {
    out[at++] = Number(rest & 127n) | 0x80;
  }
  out[at++] = Number(rest);
  return at;
}
