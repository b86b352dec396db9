import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { test } from "node:test";
import { Revision } from "../../cluster/types.ts";
import { LargeValueCheck } from "../../storage/backup/records/large-records.ts";
import { type BackupRecord, blockOf, decodeBlock } from "../../storage/backup/records/records.ts";

const [key, id, revision] = [Buffer.from("k"), "a".repeat(32), Revision(1)];
const large = { id, sizeBytes: 5, chunkBytes: 3, sha256: hash("sha256", "abcde", "buffer") };
const chunk = (index: number, text: string): BackupRecord => {
  return { type: "chunk", key, id, index, bytes: Buffer.from(text) };
};
const upload: BackupRecord = { type: "upload", key, large, contentType: "" };
const [first, second] = [chunk(0, "abc"), chunk(1, "de")];
const last: BackupRecord = {
  ...upload,
  type: "key",
  value: Buffer.alloc(0),
  version: 1,
  createRevision: revision,
  modRevision: revision,
  ttlMs: null,
  remainingMs: null,
  group: null,
};

function check(...records: BackupRecord[]): void {
  const checker = new LargeValueCheck();
  decodeBlock(Buffer.concat(records.map(blockOf))).forEach((record) => checker.add(record));
}

test("a backup has each large value whole, or is refused", () => {
  check(upload, first, second, last, upload, first, second, last);
  assert.throws(() => check(last), /lacks its beginning/);
  assert.throws(() => check(first), /lacks its beginning/);
  assert.throws(() => check(upload, first, last), /"k" lacks its chunk 1/);
  assert.throws(() => check(upload, second, first), /lacks its chunk 0/);
  assert.throws(() => check(upload, first, chunk(1, "d")), /lacks its chunk 1/);
  assert.throws(() => check(upload, first, second, upload), /lacks its key/);
  assert.throws(() => check(upload, first, chunk(1, "dx"), last), /does not match its SHA-256/);
});
