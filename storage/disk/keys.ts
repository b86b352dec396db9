import { Buffer } from "node:buffer";
import { assert } from "../../cluster/assert.ts";
import { type Brand, ShardId } from "../../cluster/types.ts";
import type { KeyRange } from "./database.ts";
import { endOfPrefix } from "./key-ranges.ts";

/**
 * Number of a version of a shard's state. A received snapshot is written as a new generation next
 * to the current one. One small write then makes the new generation the current state. The old one
 * is deleted later.
 */
export type Generation = Brand<number, "Generation">;

export function Generation(value: number): Generation {
  assert(
    Number.isInteger(value) && value >= 1 && value < 2 ** 32,
    `generation out of range: ${value}`,
  );
  return value as Generation;
}

/**
 * First byte of every key: the kind of the record. README.md in this folder describes the layout.
 * Never reuse a number.
 */
export const recordKind = {
  /** The instance id, which links the database to its data directory. */
  instance: 0x01,
  /** The number of the newest batch of the state. It shows whether batches were lost. */
  rung: 0x02,
  /** Exists if turns were found to be missing when the database was opened. */
  lostTurns: 0x03,
  /** The changes of one turn to the logs of all shards. */
  journal: 0x04,
  /** The applied index of a shard, with related fields (applied-record.ts). */
  applied: 0x11,
  /** Names a row that may point to a payload file (payloads/README.md). */
  backReference: 0x1f,
  /** One record of a shard's state. */
  state: 0x20,
  /** The number of the newest write of a received snapshot. It shows whether writes were lost. */
  stagingRung: 0x21,
  /** Marks the end of the database. */
  end: 0xff,
} as const;

/** The number of a table: the byte after the generation in a state key. Never reuse one. */
export type StateTable = number;

/** The table of user keys. Its rows can be stored with payloads. */
export const userKeysTable = 1;
/** Number of the state table with the times to live of these keys. */
export const keyDeadlinesTable = 8;

/** The table of the chunks of large values. */
export const chunksTable = 41;

/** Number of the table with the versions of a namespace's keys. */
export const namespaceChangesTable = 51;

/** Number of the table with the recent changes of a shard. */
export const feedTable = 60;

const tablesOfValues = new Set([userKeysTable, chunksTable, namespaceChangesTable, feedTable]);

/** Returns whether a key is that of a row whose value belongs in a payload file if it is large. */
export function isValueRow(key: Uint8Array): boolean {
  return key[0] === recordKind.state && tablesOfValues.has(key[statePrefixBytes] ?? 0);
}

/**
 * Length of `[kind][shard][generation]`, the start of every state key. Only this part of the key
 * differs between replicas.
 */
export const statePrefixBytes = 9;

/** Key of the record that links the database to its data directory. */
export const instanceKey: Uint8Array = Uint8Array.of(recordKind.instance);

/** A key above `allKeys` that stores of earlier releases have. Nothing reads it. */
export const endKey: Uint8Array = Uint8Array.of(recordKind.end, recordKind.end);

/** Key of the record that exists if turns were found to be missing. */
export const lostTurnsKey: Uint8Array = Uint8Array.of(recordKind.lostTurns);

/** Returns the key `[rung][sequence]`. log/README.md explains rungs. */
export function rungKey(sequence: number): Uint8Array {
  return sequenceKey(recordKind.rung, sequence);
}

/** Returns the key `[journal][turn]` of a turn's record (journal.ts). */
export function journalKey(turn: number): Uint8Array {
  return sequenceKey(recordKind.journal, turn);
}

/** The keys of the journal records of all turns. */
export const journalRange: KeyRange = {
  gte: Uint8Array.of(recordKind.journal),
  lt: Uint8Array.of(recordKind.journal + 1),
};

/** Returns the turn number in the key of a journal record. */
export function turnOf(key: Uint8Array): number {
  return readU64(key, 1);
}

/** Returns the key `[applied][shard]` of a shard's applied record (applied-record.ts). */
export function appliedKey(shard: ShardId): Uint8Array {
  return shardKey(recordKind.applied, shard);
}

/**
 * Returns `[state][shard][generation]`, the start of all keys of one state. Callers keep it and
 * pass it to `stateKey`.
 */
export function statePrefix(shard: ShardId, generation: Generation): Uint8Array {
  return generationPrefix(recordKind.state, shard, generation);
}

/** Returns the key `[prefix][table][key]` of a state record. */
export function stateKey(prefix: Uint8Array, table: StateTable, key: Uint8Array): Uint8Array {
  const result = Buffer.allocUnsafe(statePrefixBytes + 1 + key.length);
  result.set(prefix, 0);
  result[statePrefixBytes] = table;
  result.set(key, statePrefixBytes + 1);
  return result;
}

/**
 * Returns the part of a state key that is equal on every replica: table and key. Seals cover only
 * this part. The result is a view, not a copy.
 */
export function stateKeyTail(key: Uint8Array): Uint8Array {
  return key.subarray(statePrefixBytes);
}

/**
 * Returns the range of keys of one table with `start <= key < end`. If `end` is null, the range
 * extends to the end of the table.
 */
export function stateRange(
  prefix: Uint8Array,
  table: StateTable,
  start: Uint8Array,
  end: Uint8Array | null,
): KeyRange {
  return {
    gte: stateKey(prefix, table, start),
    lt:
      end === null ? stateKey(prefix, table + 1, new Uint8Array(0)) : stateKey(prefix, table, end),
  };
}

/** Returns the key `[stagingRung][shard][generation][sequence]` (staging-ladder.ts). */
export function stagingRungKey(
  shard: ShardId,
  generation: Generation,
  sequence: number,
): Uint8Array {
  const key = Buffer.allocUnsafe(statePrefixBytes + 4);
  key.set(generationPrefix(recordKind.stagingRung, shard, generation), 0);
  key.writeUInt32BE(sequence, statePrefixBytes);
  return key;
}

/** Returns `[kind][shard][generation]`, the start of keys of kind state or stagingRung. */
export function generationPrefix(kind: number, shard: ShardId, generation: Generation): Uint8Array {
  const key = Buffer.allocUnsafe(statePrefixBytes);
  key[0] = kind;
  key.writeUInt32BE(shard, 1);
  key.writeUInt32BE(generation, 5);
  return key;
}

/** Returns shard and generation from a key of kind state or stagingRung. */
export function shardAndGenerationOf(key: Uint8Array): {
  readonly shard: ShardId;
  readonly generation: Generation;
} {
  return { shard: shardOf(key), generation: Generation(readU32(key, 5)) };
}

/** Returns the shard from a key of kind applied, state or stagingRung. */
export function shardOf(key: Uint8Array): ShardId {
  return ShardId(readU32(key, 1));
}

/** Returns the range of a shard's keys of kind state or stagingRung, in all generations. */
export function shardRange(kind: number, shard: ShardId): KeyRange {
  return prefixRange(shardKey(kind, shard));
}

/** Returns the range of all keys that begin with `prefix`. */
export function prefixRange(prefix: Uint8Array): KeyRange {
  return { gte: prefix, lt: successor(prefix) };
}

/**
 * Returns the smallest key above all keys that begin with `prefix`. Throws if `prefix` has only
 * 0xff bytes, because then no such key exists.
 */
export function successor(prefix: Uint8Array): Uint8Array {
  const end = endOfPrefix(prefix);
  if (end === null) {
    throw new RangeError("nothing lies above a prefix of 0xff bytes");
  }
  return end;
}

/**
 * Writes an unsigned number as 8 big-endian bytes, in two halves of 32 bits. That is several times
 * faster than a bigint, and exact up to 2^53.
 */
export function writeU64(target: Buffer, offset: number, value: number): void {
  target.writeUInt32BE(Math.floor(value / 0x1_0000_0000), offset);
  target.writeUInt32BE(value % 0x1_0000_0000, offset + 4);
}

/** Returns a key that sorts like the number. */
export function keyOfNumber(number: number): Uint8Array {
  const key = Buffer.allocUnsafe(8);
  writeU64(key, 0, number);
  return key;
}

/**
 * Reads an unsigned number from 8 big-endian bytes. Numbers above 2^53 are rounded, so check data
 * from a disk with `Number.isSafeInteger`.
 */
export function readU64(bytes: Uint8Array, offset: number): number {
  const high = readU32(bytes, offset);
  const low = readU32(bytes, offset + 4);
  // V8 stores the result of the multiplication as a double, even if it is small. Objects with such
  // a number would have another hidden class than those with an integer, and functions that use
  // both would be optimized again.
  return high === 0 ? low : high * 0x1_0000_0000 + low;
}

/** Reads an unsigned number from 4 big-endian bytes. Throws a RangeError if there are fewer. */
export function readU32(bytes: Uint8Array, offset: number): number {
  const [a, b, c, d] = [bytes[offset], bytes[offset + 1], bytes[offset + 2], bytes[offset + 3]];
  if (a === undefined || b === undefined || c === undefined || d === undefined) {
    throw new RangeError(`no 4 bytes at offset ${offset} of ${bytes.length}`);
  }
  return ((a << 24) | (b << 16) | (c << 8) | d) >>> 0;
}

function sequenceKey(kind: number, sequence: number): Uint8Array {
  const key = Buffer.allocUnsafe(9);
  key[0] = kind;
  writeU64(key, 1, sequence);
  return key;
}

function shardKey(kind: number, shard: ShardId): Uint8Array {
  const key = Buffer.allocUnsafe(5);
  key[0] = kind;
  key.writeUInt32BE(shard, 1);
  return key;
}
