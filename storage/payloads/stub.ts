import { Buffer } from "node:buffer";
import { crc32c, sealBytes } from "../disk/checksum.ts";
import { readU32 } from "../disk/keys.ts";
import type { Extent, FileRead } from "./payload-files.ts";

/** A part of a record that is in a payload file. `at` is its position in the record. */
export interface PayloadPointer extends Extent {
  readonly at: number;
}

/** The form in which a database stores a record that has parts in payload files. */
export interface Stub {
  /** The pointers, in the order of their positions. */
  readonly pointers: readonly PayloadPointer[];
  /** All other bytes of the record. */
  readonly rest: Uint8Array;
  /** The CRC32C of `rest`. Only rows have it, and a stored one may lack it. */
  readonly restCrc?: number | undefined;
}

/*
 * stub := magic u32, count u32, (at u32, file u32, offset u32, length u32)*, crc32c u32, rest
 *
 * The checksum covers the key and the bytes before it. The record's own checksums cover the rest
 * and the payloads, so damage there has the same effect as in a record without payloads.
 *
 * `restCrc` is the offset of a last pointer without length.
 */
const magic = 0xff504c01;
const headBytes = 8;
const pointerBytes = 16;

/** Encodes a stub, to be stored under `key`. */
export function encodeStub(key: Uint8Array, stub: Stub): Uint8Array {
  const { rest, restCrc } = stub;
  const last = stub.pointers.at(-1);
  const pointers =
    last === undefined || restCrc === undefined
      ? stub.pointers
      : [
          ...stub.pointers,
          { at: last.at + last.length, file: last.file, offset: restCrc, length: 0 },
        ];
  const end = headBytes + pointers.length * pointerBytes;
  const bytes = Buffer.allocUnsafe(end + 4 + rest.length);
  bytes.writeUInt32BE(magic, 0);
  let position = bytes.writeUInt32BE(pointers.length, 4);
  for (const { at, file, offset, length } of pointers) {
    for (const field of [at, file, offset, length]) {
      position = bytes.writeUInt32BE(field, position);
    }
  }
  bytes.writeUInt32BE(crc32c(bytes, crc32c(key), 0, end), end);
  bytes.set(rest, end + 4);
  return bytes;
}

/**
 * Decodes a stored value. Returns null if it is a whole record. A damaged stub also counts as a
 * whole record, whose checksum then does not match.
 */
export function decodeStub(key: Uint8Array, value: Uint8Array): Stub | null {
  if (value[0] !== 0xff || value.length < headBytes + 4 || readU32(value, 0) !== magic) {
    return null;
  }
  const end = headBytes + readU32(value, 4) * pointerBytes;
  if (end + 4 > value.length || readU32(value, end) !== crc32c(value, crc32c(key), 0, end)) {
    return null;
  }
  const pointers: PayloadPointer[] = [];
  for (let position = headBytes; position < end; position += pointerBytes) {
    pointers.push({
      at: readU32(value, position),
      file: readU32(value, position + 4),
      offset: readU32(value, position + 8),
      length: readU32(value, position + 12),
    });
  }
  const rest = value.subarray(end + 4);
  const last = pointers.at(-1);
  return pointers.length > 1 && last?.length === 0
    ? { pointers: pointers.slice(0, -1), rest, restCrc: last.offset }
    : { pointers, rest };
}

/** Returns the pointer to the value of a row whose head can be trusted without it, or null. */
export function tailOf({ pointers: [pointer], rest, restCrc }: Stub): PayloadPointer | null {
  const hasHead = pointer !== undefined && pointer.at > 0 && pointer.at === rest.length - sealBytes;
  return hasHead && restCrc === crc32c(rest) ? pointer : null;
}

/** Returns the record of a stub. It is complete when the caller has done the reads. */
export function expandStub({ pointers, rest }: Stub): { record: Buffer; reads: FileRead[] } {
  const record = Buffer.allocUnsafe(pointers.reduce((sum, each) => sum + each.length, rest.length));
  const reads: FileRead[] = [];
  let taken = 0;
  let end = 0;
  for (const { at, file, offset, length } of pointers) {
    record.set(rest.subarray(taken, taken + at - end), end);
    taken += at - end;
    end = at + length;
    reads.push({ file, offset, target: record.subarray(at, end) });
  }
  record.set(rest.subarray(taken), end);
  return { record, reads };
}
