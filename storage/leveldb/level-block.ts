import type { StoreFailure } from "../disk/failure.ts";
import { LittleEndianReader } from "./level-encoding.ts";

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
  const block = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  const restarts = block.length < 4 ? Infinity : block.readUInt32LE(block.length - 4);
  const end = block.length - 4 - 4 * restarts;
  if (end < 0) {
    throw malformed();
  }
  const reader = new LittleEndianReader(block.subarray(0, end), malformed);
  // A record stores only the end of its key, after the bytes that it shares with the one before.
  for (let key = Buffer.alloc(0); restarts > 0 && reader.remaining > 0;) {
    const sharedBytes = reader.varint();
    const ownBytes = reader.varint();
    const valueBytes = reader.varint();
    key = Buffer.concat([key.subarray(0, sharedBytes), reader.take(ownBytes)]);
    yield { key, value: reader.take(valueBytes) };
  }
}
