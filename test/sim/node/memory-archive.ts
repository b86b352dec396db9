import assert from "node:assert/strict";
import type { Manifest } from "../../../storage/backup/files/manifest.ts";
import type { Backup } from "../../../storage/backup/read.ts";
import {
  type BackupRecord,
  blockOf,
  RecordReader,
} from "../../../storage/backup/records/records.ts";
import { summaryOfStream } from "../../../storage/backup/write.ts";

/** A backup or a segment in memory. */
export interface Kept extends Backup {
  readonly records: readonly BackupRecord[];
}

/** Returns a backup or a segment with these records. */
export function keep(records: readonly BackupRecord[]): Kept {
  const [begin, end] = [records[0], records.at(-1)];
  assert.ok(begin?.type === "begin" && end?.type === "end");
  const segment = records.find((record) => record.type === "segment") ?? null;
  const files = { record_bytes: 0, encryption: null, files: [] };
  const manifest: Manifest = { ...summaryOfStream(begin, segment, end), ...files };
  return {
    manifest,
    records,
    async *batches() {
      // Small batches put every kind of record at a border.
      for (let at = 0; at < records.length; at += 7) {
        yield await Promise.resolve({
          bytes: new Uint8Array(),
          records: records.slice(at, at + 7),
          position: 0,
        });
      }
    },
  };
}

/** Decodes and checks a stream of records. */
export async function recordsIn(stream: AsyncIterable<Uint8Array>): Promise<BackupRecord[]> {
  const [reader, records] = [new RecordReader(), new Array<BackupRecord>()];
  for await (const block of stream) {
    records.push(...reader.push(block));
  }
  reader.end();
  return records;
}

/** Encodes decoded records again. Their keys now hold the job states, which counted as answers. */
export function streamOf(records: readonly BackupRecord[]): Uint8Array[] {
  const answers = records.filter(({ type }) => type === "answer").length;
  return [Buffer.concat(records.map((it) => blockOf(it.type === "end" ? { ...it, answers } : it)))];
}

/** Reads a backup or a segment into memory. */
export async function keepAll(backup: Backup): Promise<Kept> {
  const records: BackupRecord[] = [];
  for await (const batch of backup.batches()) {
    records.push(...batch.records);
  }
  return { ...keep(records), manifest: backup.manifest };
}

/** Returns what two backups of the same state have in common, in order. */
export function essenceOf(records: readonly BackupRecord[]): string[] {
  const skipped = new Set(["begin", "answer", "lease", "upload", "chunk", "end"]);
  const plain = (_name: string, value: unknown): unknown => {
    const { data } = (value ?? {}) as { data?: number[] };
    const bytes = value instanceof Uint8Array ? value : data;
    return bytes
      ? Buffer.from(bytes).toString("latin1")
      : typeof value === "bigint"
        ? `${value}`
        : value;
  };
  let section = "";
  return records
    .filter(({ type }) => !skipped.has(type))
    .map((record) => {
      section = record.type === "namespace" ? record.name : section;
      const fields = Object.entries(record).filter(([name]) => name !== "remainingMs");
      return `${section} ${JSON.stringify(
        fields.sort(([a], [b]) => (a < b ? -1 : 1)),
        plain,
      )}`;
    })
    .sort();
}
