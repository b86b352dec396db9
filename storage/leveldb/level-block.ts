import type { StoreFailure } from "../disk/failure.ts";
import { LittleEndianReader, sequenceBytes } from "./level-encoding.ts";

/** A record of a block. In a block of data, `key` is an internal key. */
export interface BlockRecord {
  readonly key: Buffer;
  readonly value: Uint8Array;
}

/** Returns the records of an uncompressed block (doc/table_format.md of LevelDB 1.20). */
export function* recordsOfBlock(
  bytes: Uint8Array,
  malformed: () => StoreFailure,
): Generator<BlockRecord> {
  const reader = recordsIn(bytes, malformed);
  // A record stores only the end of its key, after the bytes that it shares with the one before.
  for (let key = Buffer.alloc(0); reader.remaining > 0;) {
    const sharedBytes = reader.varint();
    const ownBytes = reader.varint();
    const valueBytes = reader.varint();
    key = Buffer.concat([key.subarray(0, sharedBytes), reader.take(ownBytes)]);
    yield { key, value: reader.take(valueBytes) };
  }
}

/**
 * Returns a copy of the newest value of a key in an uncompressed block. Returns null if its newest
 * record is a deletion, and undefined if the block has no record of it.
 */
export function findInBlock(
  bytes: Uint8Array,
  key: Uint8Array,
  malformed: () => StoreFailure,
): Uint8Array | null | undefined {
  const reader = recordsIn(bytes, malformed);
  // The keys are not put together. It suffices to know how many bytes of a record's key are those
  // of `key`, and which byte follows `key`'s length: in a record of `key`, that is its type.
  let matched = 0;
  let type = 0;
  while (reader.remaining > 0) {
    const sharedBytes = reader.varint();
    const keyBytes = sharedBytes + reader.varint();
    const valueBytes = reader.varint();
    const start = reader.offset - sharedBytes;
    reader.skip(keyBytes - sharedBytes + valueBytes);
    if (sharedBytes <= matched) {
      const end = Math.min(keyBytes, key.length);
      matched = sharedBytes;
      while (matched < end && bytes[start + matched] === key[matched]) {
        matched += 1;
      }
      type = bytes[start + key.length] ?? 0;
    }
    if (matched === key.length && keyBytes === key.length + sequenceBytes) {
      return type === 0 ? null : Buffer.from(bytes.subarray(start + keyBytes, reader.offset));
    }
  }
  return undefined;
}

/** Returns a reader of a block without the list of restart points at its end. */
function recordsIn(bytes: Uint8Array, malformed: () => StoreFailure): LittleEndianReader {
  let restarts = 0;
  for (let at = bytes.length - 1; at >= bytes.length - 4; at--) {
    restarts = 256 * restarts + (bytes[at] ?? Infinity);
  }
  const end = bytes.length - 4 - 4 * restarts;
  if (end < 0) {
    throw malformed();
  }
  return new LittleEndianReader(bytes.subarray(0, restarts === 0 ? 0 : end), malformed);
}
