import { Buffer } from "node:buffer";
import { createRequire } from "node:module";
import { StoreFailure } from "./failure.ts";

/** Number of bytes that a seal adds to a record. */
export const sealBytes = 4;

/**
 * Computes CRC32C (Castagnoli), as used by LevelDB, iSCSI and ext4. It detects every burst error of
 * up to 32 bits. For data in several pieces, pass the checksum of the previous piece as `seed`.
 * Stored data needs this polynomial; `zlib.crc32` has another one.
 */
export function crc32c(bytes: Uint8Array, seed = 0, start = 0, end = bytes.length): number {
  return end - start >= nativeBytesMin && native !== null
    ? native(bytes.subarray(start, end), seed)
    : portableCrc32c(bytes, seed, start, end);
}

/** Length from which the processor's CRC instruction saves more time than the native call costs. */
const nativeBytesMin = 768;

type NativeCrc = (bytes: Uint8Array, seed: number) => number;

const native = loadNative();

/** Returns the prebuilt implementation, or null if none is installed for this platform. */
function loadNative(): NativeCrc | null {
  try {
    return (createRequire(import.meta.url)("@node-rs/crc32") as { crc32c: NativeCrc }).crc32c;
  } catch {
    return null;
  }
}

/**
 * Computes the same checksum as `crc32c` in JavaScript, with the algorithm "slicing by 16".
 *
 * The loops call no functions: V8 inlines a call only if it is frequent when V8 optimizes this
 * function, and after a start with short inputs it is not. Long inputs would then take ten times as
 * long until the process ends.
 */
export function portableCrc32c(bytes: Uint8Array, seed = 0, start = 0, end = bytes.length): number {
  // Every index is in range. `?? 0` only satisfies the compiler.
  let crc = ~seed;
  let i = start;
  for (const aligned = end - 15; i < aligned; i += 16) {
    crc ^=
      (bytes[i] ?? 0) |
      ((bytes[i + 1] ?? 0) << 8) |
      ((bytes[i + 2] ?? 0) << 16) |
      ((bytes[i + 3] ?? 0) << 24);
    crc =
      (table[0xf00 | (crc & 0xff)] ?? 0) ^
      (table[0xe00 | ((crc >>> 8) & 0xff)] ?? 0) ^
      (table[0xd00 | ((crc >>> 16) & 0xff)] ?? 0) ^
      (table[0xc00 | (crc >>> 24)] ?? 0) ^
      (table[0xb00 | (bytes[i + 4] ?? 0)] ?? 0) ^
      (table[0xa00 | (bytes[i + 5] ?? 0)] ?? 0) ^
      (table[0x900 | (bytes[i + 6] ?? 0)] ?? 0) ^
      (table[0x800 | (bytes[i + 7] ?? 0)] ?? 0) ^
      (table[0x700 | (bytes[i + 8] ?? 0)] ?? 0) ^
      (table[0x600 | (bytes[i + 9] ?? 0)] ?? 0) ^
      (table[0x500 | (bytes[i + 10] ?? 0)] ?? 0) ^
      (table[0x400 | (bytes[i + 11] ?? 0)] ?? 0) ^
      (table[0x300 | (bytes[i + 12] ?? 0)] ?? 0) ^
      (table[0x200 | (bytes[i + 13] ?? 0)] ?? 0) ^
      (table[0x100 | (bytes[i + 14] ?? 0)] ?? 0) ^
      (table[bytes[i + 15] ?? 0] ?? 0);
  }
  for (; i < end; i++) {
    crc = (crc >>> 8) ^ (table[(crc ^ (bytes[i] ?? 0)) & 0xff] ?? 0);
  }
  return ~crc >>> 0;
}

/**
 * Returns `body` followed by a seal: a checksum over `key` and `body`. Every record has a seal,
 * because LevelDB's Node binding does not verify LevelDB's own checksums on reads.
 *
 * A seal covers the key only from byte `keyStart` on. For state records, `keyStart` is
 * `statePrefixBytes`. The bytes before it differ between replicas, but a snapshot contains the
 * sealed records unchanged, so their seals must be valid on every replica.
 */
export function sealRecord(key: Uint8Array, body: Uint8Array, keyStart = 0): Uint8Array {
  const record = Buffer.allocUnsafe(body.length + sealBytes);
  record.set(body, 0);
  sealInPlace(key, record, keyStart);
  return record;
}

/** Seals a record whose last `sealBytes` bytes are free. */
export function sealInPlace(key: Uint8Array, record: Buffer, keyStart = 0): void {
  const end = record.length - sealBytes;
  record.writeUInt32BE(crc32c(record, crc32c(key, 0, keyStart), 0, end), end);
}

/** Returns whether key and record are unchanged since the record was sealed. */
export function isSealed(key: Uint8Array, record: Uint8Array, keyStart = 0): boolean {
  const end = record.length - sealBytes;
  if (end < 0) {
    return false;
  }
  const crc = crc32c(record, crc32c(key, 0, keyStart), 0, end);
  return (
    record[end] === crc >>> 24 &&
    record[end + 1] === ((crc >>> 16) & 0xff) &&
    record[end + 2] === ((crc >>> 8) & 0xff) &&
    record[end + 3] === (crc & 0xff)
  );
}

/** Throws StoreFailure `corrupt` if key or record have changed since the record was sealed. */
export function verifyRecord(key: Uint8Array, record: Uint8Array, keyStart = 0): void {
  if (!isSealed(key, record, keyStart)) {
    throw new StoreFailure(
      "corrupt",
      `a stored record does not match its checksum (key ${Buffer.from(key.subarray(keyStart)).toString("hex").slice(0, 80)}): ` +
        "the disk returned bytes that were never written; see docs/damaged-disks.md",
    );
  }
}

/**
 * Returns the body of a sealed record as a view. Throws StoreFailure `corrupt` if key or record
 * have changed since the record was sealed.
 */
export function openRecord(key: Uint8Array, record: Uint8Array, keyStart = 0): Uint8Array {
  verifyRecord(key, record, keyStart);
  return record.subarray(0, record.length - sealBytes);
}

const table = buildTable();

/**
 * Returns 16 tables of 256 numbers, one after the other. Table k has, for every byte, the CRC of
 * that byte followed by k zero bytes.
 */
function buildTable(): Int32Array {
  const result = new Int32Array(16 * 256);
  for (let n = 0; n < 256; n++) {
    let crc = n;
    for (let bit = 0; bit < 8; bit++) {
      crc = crc & 1 ? (crc >>> 1) ^ 0x82f63b78 : crc >>> 1;
    }
    result[n] = crc;
  }
  for (let n = 256; n < result.length; n++) {
    const previous = result[n - 256] ?? 0;
    result[n] = (previous >>> 8) ^ (result[previous & 0xff] ?? 0);
  }
  return result;
}
