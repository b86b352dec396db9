import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { Revision } from "../../cluster/types.ts";
import type { BackupKey } from "../../storage/backup/files/encryption.ts";
import type { BackupError } from "../../storage/backup/targets/backup-error.ts";
import { readBackup, verifyBackup } from "../../storage/backup/read.ts";
import type { BackupRecord } from "../../storage/backup/records/records.ts";
import type { Target } from "../../storage/backup/targets/target.ts";
import { writeBackup } from "../../storage/backup/write.ts";
import { encodeRecords } from "./streams.ts";

/** Returns the records of a backup. Its values are repeatable, and cannot be compressed. */
export function sampleRecords(keys: number, valueBytes = 8, backupId = "b1"): BackupRecord[] {
  const revision = Revision(keys + 1);
  const shards = [0, 1].map((shard) => ({
    shard,
    appliedIndex: 9,
    revision,
    digest: "0".repeat(16),
  }));
  const takenAtMs = Date.UTC(2026, 0, 2, 3, 4, 5);
  return [
    { type: "begin", backupId, clusterId: "c1", takenAtMs, featureLevel: 3, revision, shards },
    { type: "access", isOn: false, epoch: 0 },
    ...Array.from({ length: keys }, (_, at): BackupRecord => ({
      type: "key",
      key: Buffer.from(`key/${at}`),
      value: createHash("shake128", { outputLength: valueBytes }).update(`${at}`).digest(),
      contentType: "application/octet-stream",
      version: 1,
      createRevision: Revision(at + 1),
      modRevision: Revision(at + 1),
      ttlMs: null,
      remainingMs: null,
      group: null,
    })),
    { type: "end", roles: 0, users: 0, groups: 0, keys, answers: 0 },
  ];
}

export function sampleStream(
  keys: number,
  valueBytes = 8,
  backupId = "b1",
): AsyncGenerator<Uint8Array> {
  return encodeRecords(sampleRecords(keys, valueBytes, backupId));
}

/** Stores a backup of a cluster, taken on a day of January 2026. */
export function storeSample(
  target: Target,
  clusterId: string,
  day: number,
  keys: number,
  key?: BackupKey,
) {
  const takenAtMs = Date.UTC(2026, 0, day);
  const records = sampleRecords(keys).map((each) =>
    each.type === "begin" ? { ...each, clusterId, takenAtMs } : each,
  );
  return writeBackup(target, encodeRecords(records), { key });
}

export async function recordsOf(target: Target, key?: BackupKey): Promise<BackupRecord[]> {
  const records: BackupRecord[] = [];
  for await (const batch of (await readBackup(target, { key })).batches()) {
    records.push(...batch.records);
  }
  return records;
}

/** Yields a stream with values of 100 kB, and runs `action` before the key with the number `at`. */
export function streamWith(
  keys: number,
  at: number,
  action: () => unknown,
): AsyncGenerator<Uint8Array> {
  async function* records(): AsyncGenerator<BackupRecord> {
    for (const [place, record] of sampleRecords(keys, 100_000).entries()) {
      if (place === at + 2) {
        await action();
      }
      yield record;
    }
  }
  return encodeRecords(records());
}

/** Lets four writers publish at the same moment, and checks that exactly one backup results. */
export async function raceWriters(target: Target): Promise<void> {
  const ids = ["a", "b", "c", "d"];
  const all = Promise.withResolvers<void>();
  let waiting = 0;
  const publish = target.publish.bind(target);
  target.publish = async (file, content) => {
    if (++waiting === ids.length) {
      all.resolve();
    }
    await all.promise;
    return publish(file, content);
  };
  const results = await Promise.all(
    ids.map((id) =>
      writeBackup(target, sampleStream(3, 8, id)).then(
        () => id,
        (error: BackupError) => error.code,
      ),
    ),
  );
  const manifest = await verifyBackup(target);
  assert.deepEqual(
    results,
    ids.map((id) => (id === manifest.backup_id ? id : "exists")),
  );
  const names = [...manifest.files.map(({ name }) => name), "manifest.json"];
  assert.deepEqual((await target.list())?.files.toSorted(), names);
}
