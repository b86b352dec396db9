import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { test } from "node:test";
import type { BackupRecord } from "../../storage/backup/records/records.ts";
import { sampleRecords } from "./sample.ts";
import { decodeRecords, encodeRecords } from "./streams.ts";

const head = {
  type: "namespace",
  name: "n",
  quotaBytes: 9,
  historyMs: 0,
  revision: 5,
  keys: 1,
} as const;
const lease = { type: "lease", id: -(2n ** 63n), ttlSeconds: 60 } as const;
const key = {
  type: "namespace_key",
  key: Buffer.from("k"),
  value: Buffer.from("v"),
  createRevision: 2,
  modRevision: 4,
  version: 3,
  lease: lease.id,
} as const;
const native = { type: "end", roles: 0, users: 0, groups: 0, keys: 0, answers: 0 } as const;
const end = { ...native, namespaces: 1, namespace_keys: 1 };

async function reread(...records: BackupRecord[]): Promise<BackupRecord[]> {
  const stream = encodeRecords([...sampleRecords(0).slice(0, -1), ...records]);
  return (await Readable.from(decodeRecords(stream)).toArray()).slice(2);
}

test("a stream is read only if its namespaces are whole, and counted", async () => {
  assert.deepEqual(await reread(head, lease, key, end), [head, lease, key, end]);
  await assert.rejects(reread(head, key, end), /"n" lacks the lease -9223372036854775808/);
  await assert.rejects(reread({ ...head, keys: 2 }, lease, key, end), /"n" has 1 keys, not 2/);
  await assert.rejects(reread(lease, native), /has no namespace/);
  await assert.rejects(reread(head, lease, key, native), /has 1 namespaces, not 0/);
});
