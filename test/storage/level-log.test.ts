import assert from "node:assert/strict";
import { test } from "node:test";
import { checksumOf, encodeLevelLog, readLevelLog } from "../../storage/leveldb/level-log.ts";

const blockBytes = 32 * 1024;
const headerBytes = 7;
const types = { full: 1, first: 2, last: 4 } as const;

function fragment(type: keyof typeof types, contentBytes: number): Buffer {
  const bytes = Buffer.alloc(headerBytes + contentBytes, "x");
  bytes.writeUInt16LE(contentBytes, 4);
  bytes[6] = types[type];
  bytes.writeUInt32LE(checksumOf(bytes, 6, bytes.length), 0);
  return bytes;
}

function recordLengths(...parts: readonly Buffer[]): number[] {
  return readLevelLog(Buffer.concat(parts)).records.map(({ length }) => length);
}

const first = fragment("first", blockBytes - headerBytes);

test("the fragments of a record are joined across blocks", () => {
  assert.deepEqual(recordLengths(first, fragment("last", 10)), [blockBytes - headerBytes + 10]);
});

test("a record is left out if one of its blocks has only zeros, as after a power failure", () => {
  const rest = [fragment("last", 10), fragment("full", 3)];
  assert.deepEqual(recordLengths(first, Buffer.alloc(blockBytes), ...rest), [3]);
  assert.equal(
    readLevelLog(Buffer.concat([first, Buffer.alloc(blockBytes)])).damagedAt,
    blockBytes,
  );
});

test("written records are read again, wherever a block ends", () => {
  for (let left = 0; left < 2 * headerBytes; left++) {
    const lengths = [blockBytes - headerBytes - left, 3 * blockBytes, 3];
    const records = lengths.map((length) => Buffer.alloc(length, "abcde"));
    const head = encodeLevelLog(records.slice(0, 1));
    const file = Buffer.concat([head, encodeLevelLog(records.slice(1), head.length)]);
    assert.deepEqual(readLevelLog(file), { records, end: file.length, damagedAt: null });
  }
});

test("a length beyond the end of the file is damage, except in the last block", () => {
  const file = Buffer.concat([first, fragment("last", 10)]);
  assert.equal(readLevelLog(file.subarray(0, -1)).damagedAt, null);
  assert.equal(readLevelLog(file.fill(0xff, 5, 6)).damagedAt, 0);
});
