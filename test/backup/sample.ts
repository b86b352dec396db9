import { createHash } from "node:crypto";
import { Revision } from "../../cluster/types.ts";
import type { BackupKey } from "../../storage/backup/encryption.ts";
import { readBackup } from "../../storage/backup/read.ts";
import { encodeRecords, type BackupRecord } from "../../storage/backup/records.ts";
import type { Target } from "../../storage/backup/target.ts";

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

export async function recordsOf(target: Target, key?: BackupKey): Promise<BackupRecord[]> {
  const records: BackupRecord[] = [];
  for await (const batch of (await readBackup(target, { key })).batches()) {
    records.push(...batch.records);
  }
  return records;
}
