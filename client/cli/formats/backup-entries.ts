import { isUtf8 } from "node:buffer";
import { mkdtemp, open, rm, type FileHandle } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { jobJson } from "../../../storage/backup/records/job-json.ts";
import {
  decodeRecordBatches,
  type GroupRecord,
  type KeyBackupRecord,
} from "../../../storage/backup/records/records.ts";
import { Entry } from "../../base/values.ts";
import { bytesType } from "./items.ts";
import { chunksOfFile } from "./large-values.ts";

/** An entry, and the bytes of its large value, which are readable until the next batch is read. */
export interface ExportedKey {
  readonly entry: Entry;
  /** The `job_state` of the key, if it has one. */
  readonly job: unknown;
  readonly chunks?: AsyncIterable<Uint8Array>;
}

/** Yields the keys with a prefix from the stream of a backup, in batches. */
export async function* keysOfBackup(
  stream: AsyncIterable<Uint8Array>,
  prefix: Buffer,
): AsyncGenerator<readonly ExportedKey[]> {
  const remainingMs = new Map<string, number>();
  const isWanted = (key: Uint8Array): boolean => prefix.equals(key.subarray(0, prefix.length));
  // The record of a key follows its chunks, but its line of the export precedes them.
  let spool: FileHandle | null = null;
  try {
    for await (const records of decodeRecordBatches(stream)) {
      const run: ExportedKey[] = [];
      for (const record of records) {
        if (record.type === "group") {
          remainingMs.set(nameOf(record), record.remainingMs);
        } else if (record.type === "upload" && isWanted(record.key)) {
          spool = await openTemporaryFile();
        } else if (record.type === "chunk") {
          await spool?.writeFile(record.bytes);
        } else if (record.type === "key" && isWanted(record.key)) {
          const { group, large } = record;
          const leftMs = group ? remainingMs.get(nameOf({ name: group })) : record.remainingMs;
          const entry = entryOf(record, leftMs ?? null);
          const job = record.job && jobJson(record.job);
          run.push(
            spool && large
              ? { entry, job, chunks: chunksOfFile(spool, large.sizeBytes) }
              : { entry, job },
          );
          if (spool !== null) {
            yield run.splice(0);
            await spool.close();
            spool = null;
          }
        }
      }
      yield run;
    }
  } finally {
    await spool?.close();
  }
}

/** Opens a temporary file that disappears with the process. */
async function openTemporaryFile(): Promise<FileHandle> {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-export-"));
  return open(join(folder, "value"), "w+").finally(() => rm(folder, { recursive: true }));
}

function nameOf({ name }: Pick<GroupRecord, "name">): string {
  return Buffer.from(name).toString("latin1");
}

/** Returns a key of a backup as the client would list it. */
export function entryOf(
  record: Pick<KeyBackupRecord, "key" | "value" | "large"> &
    Partial<Pick<KeyBackupRecord, "contentType" | "group">> &
    Record<"modRevision" | "createRevision" | "version", number>,
  expiresInMs: number | null,
): Entry {
  const { key, value, contentType = bytesType, group = null, large } = record;
  return new Entry({
    keyBytes: key,
    value,
    contentType,
    revision: String(record.modRevision),
    createRevision: String(record.createRevision),
    version: String(record.version),
    expiresInMs,
    ttlGroup: group === null ? undefined : isUtf8(group) ? Buffer.from(group).toString() : group,
    large: large && { ...large, sha256: Buffer.from(large.sha256).toString("hex") },
  });
}
