import { CodecError } from "../codec/wire-codec.ts";
import { readManifest } from "./files/catalog.ts";
import { DataFileReader } from "./files/data-file.ts";
import type { BackupKey, Cipher } from "./files/encryption.ts";
import { authenticate, keyFor, manifestFile, type Manifest } from "./files/manifest.ts";
import { explainMissing, type ShowTarget } from "./hints.ts";
import { differingCount } from "./records/counts.ts";
import { BackupAborted, RecordReader, type BackupRecord } from "./records/records.ts";
import { BackupError, damaged, hasCode } from "./targets/backup-error.ts";
import { pathOf, type Target } from "./targets/target.ts";

/** Options of `readBackup` and `verifyBackup`. */
export interface ReadOptions {
  /** Must be given exactly if the backup is encrypted. */
  readonly key?: BackupKey | null | undefined;
  /** In place of `key`: the one that fits is used. */
  readonly keys?: readonly BackupKey[] | undefined;
  readonly signal?: AbortSignal | undefined;
  /** Formats the backups that an error suggests if the target itself is none. */
  readonly show?: ShowTarget;
}

/** A part of the stream of a backup. */
export interface RecordBatch {
  /** At most 1 MiB of the encoded stream. It may begin and end inside a record. */
  readonly bytes: Uint8Array;
  /** The records that end in `bytes`. */
  readonly records: readonly BackupRecord[];
  /** Number of stored bytes that were read so far; see `storedBytesOf`. */
  readonly position: number;
}

/** A backup whose manifest is checked and authenticated. */
export interface Backup {
  readonly manifest: Manifest;
  /**
   * Reads the backup from its start, at each call. The record `end` follows only after every byte
   * is checked. Damage is found on the way, so read everything once before you change anything.
   */
  batches(): AsyncGenerator<RecordBatch>;
}

/** Opens a backup. Throws `BackupError` if its manifest or the key is not right. */
export async function readBackup(target: Target, options: ReadOptions = {}): Promise<Backup> {
  const { manifest, content } = await readManifest(target, options.signal).catch(
    async (error: unknown) => {
      throw hasCode(error, "missing")
        ? new BackupError("missing", await explainMissing(target, options.signal, options.show))
        : error;
    },
  );
  const { keys = [], key = keyFor(manifest, keys) ?? keys[0] ?? null } = options;
  const cipher = authenticate(pathOf(target, manifestFile), content, manifest, key);
  return { manifest, batches: () => readBatches(target, manifest, cipher, options.signal) };
}

/** Checks every byte and every record of a backup, and returns its manifest. */
export async function verifyBackup(target: Target, options: ReadOptions = {}): Promise<Manifest> {
  const backup = await readBackup(target, options);
  const batches = backup.batches();
  while ((await batches.next()).done !== true) {
    // Reading is the check.
  }
  return backup.manifest;
}

async function* readBatches(
  target: Target,
  manifest: Manifest,
  cipher: Cipher | null,
  signal?: AbortSignal,
): AsyncGenerator<RecordBatch> {
  const files = new DataFileReader(target, cipher);
  const reader = new RecordReader();
  let path = "";
  /** The batch with `end`. It is held back until all checks have passed. */
  let last: RecordBatch | null = null;
  try {
    for (const file of manifest.files) {
      path = pathOf(target, file.name);
      for await (const bytes of files.read(file, signal)) {
        signal?.throwIfAborted();
        if (last !== null) {
          throw damaged(path, "bytes follow the last record");
        }
        const batch = { bytes, records: reader.push(bytes), position: files.storedBytes };
        if (![batch.records[0], batch.records.at(-1)].every((each) => agrees(each, manifest))) {
          throw damaged(path, "its records are not those that the manifest describes");
        }
        if (batch.records.at(-1)?.type === "end") {
          last = batch;
        } else {
          yield batch;
        }
      }
    }
    reader.end();
  } catch (error) {
    throw describe(error, path);
  }
  if (last !== null) {
    yield last;
  }
}

function agrees(record: BackupRecord | undefined, manifest: Manifest): boolean {
  if (record?.type === "begin") {
    return (
      record.backupId === manifest.backup_id &&
      record.clusterId === manifest.cluster_id &&
      record.takenAtMs === Date.parse(manifest.taken_at) &&
      record.featureLevel === manifest.feature_level &&
      record.revision === manifest.revision
    );
  }
  return record?.type !== "end" || differingCount(record, manifest.counts) === undefined;
}

/** Converts an error of decoding into a `BackupError` that names the file. */
function describe(error: unknown, path: string): unknown {
  if (error instanceof CodecError && error.code === "unsupported_version") {
    const message = `${path} has records that this release does not know (${error.message})`;
    return new BackupError("newer", `${message}. Use a newer release of Flotilla`);
  }
  if (error instanceof BackupAborted) {
    return damaged(path, "it holds a stream that its sender gave up");
  }
  return error instanceof CodecError ? damaged(path, error.message) : error;
}
