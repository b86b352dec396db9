import type { StoreFailure } from "../disk/failure.ts";
import { compareParts } from "../disk/key-ranges.ts";
import type { SourceCursor } from "../disk/row-sources.ts";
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

/** The keys of one block, each with its newest version there. It is used for many blocks. */
export class BlockRows {
  /** Room for a block as it is stored, and for its uncompressed form. */
  readonly stored = Buffer.allocUnsafeSlow(32 * 1024);
  readonly unpacked = Buffer.allocUnsafeSlow(32 * 1024);
  #content: Buffer = this.unpacked;
  #keys: Buffer = Buffer.allocUnsafeSlow(8 * 1024);
  /** For each row, the start and end of its key in `#keys` and of its value in `#content`. */
  readonly #places: number[] = [];
  count = 0;

  /** Takes the rows of an uncompressed block. The value of a deletion ends at -1. */
  decode(content: Buffer, malformed: () => StoreFailure): void {
    const reader = recordsIn(content, malformed);
    const places = this.#places;
    let count = 0;
    // The record before, including its sequence number.
    let before = 0;
    let at = 0;
    while (reader.remaining > 0) {
      const sharedBytes = reader.varint();
      const keyBytes = sharedBytes + reader.varint();
      const valueBytes = reader.varint();
      const start = reader.offset - sharedBytes;
      // Key and value are used in place. Passing them checks that they end within the block.
      reader.skip(keyBytes - sharedBytes + valueBytes);
      if (at + keyBytes > this.#keys.length) {
        this.#keys = Buffer.concat([this.#keys], 2 * (at + keyBytes));
      }
      const keys = this.#keys;
      for (let i = 0; i < sharedBytes; i++) {
        keys[at + i] = keys[before + i] ?? 0;
      }
      for (let i = sharedBytes; i < keyBytes; i++) {
        keys[at + i] = content[start + i] ?? 0;
      }
      const end = at + keyBytes - sequenceBytes;
      const known = Math.min(sharedBytes, keyBytes - sequenceBytes);
      const isOlder =
        at - before === keyBytes &&
        compareParts(keys, before + known, at - sequenceBytes, keys, at + known, end) === 0;
      if (!isOlder) {
        places[4 * count] = at;
        places[4 * count + 1] = end;
        places[4 * count + 2] = start + keyBytes;
        places[4 * count + 3] = keys[end] === 0 ? -1 : reader.offset;
        count += 1;
      }
      before = at;
      at += keyBytes;
    }
    this.#content = content;
    this.count = count;
  }

  /** Points a cursor to a row. */
  show(row: number, cursor: SourceCursor): void {
    const places = this.#places;
    cursor.keyIn = this.#keys;
    cursor.keyAt = places[4 * row] ?? 0;
    cursor.keyEnd = places[4 * row + 1] ?? 0;
    cursor.valueIn = this.#content;
    cursor.valueAt = places[4 * row + 2] ?? 0;
    cursor.valueEnd = places[4 * row + 3] ?? 0;
  }

  /** Returns a copy of a key's value, null for a deletion, and undefined if it has no row. */
  get(key: Uint8Array): Uint8Array | null | undefined {
    const row = this.find(key);
    const [keyAt = 0, keyEnd = 0, at, end = 0] = this.#places.slice(4 * row, 4 * row + 4);
    if (row === this.count || compareParts(this.#keys, keyAt, keyEnd, key, 0, key.length) !== 0) {
      return undefined;
    }
    return end < 0 ? null : Buffer.from(this.#content.subarray(at, end));
  }

  /** Returns the first row whose key is not below `key`, or `count`. */
  find(key: Uint8Array): number {
    let low = 0;
    for (let high = this.count; low < high;) {
      const middle = (low + high) >>> 1;
      const at = this.#places[4 * middle] ?? 0;
      if (compareParts(this.#keys, at, this.#places[4 * middle + 1] ?? 0, key, 0, key.length) < 0) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    return low;
  }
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
