import { createHash, randomBytes } from "node:crypto";
import { assert } from "../../cluster/assert.ts";
import { isLeftover, readManifest } from "./files/catalog.ts";
import { dataFileMark, packBlock, plainBytesMax } from "./files/data-file.ts";
import { Cipher, cipherName, type BackupKey } from "./files/encryption.ts";
import type { Lineage } from "./files/lineage.ts";
import {
  type DataFile,
  encodeManifest,
  formatVersion,
  type Manifest,
  manifestFile,
  segmentVersion,
} from "./files/manifest.ts";
import { partialManifestFile } from "./partial.ts";
import type { BeginRecord } from "./records/begin-record.ts";
import { type EndRecord, sumOf } from "./records/counts.ts";
import { RecordReader } from "./records/records.ts";
import type { SegmentRecord } from "./records/segment-records.ts";
import { BackupError, hasCode } from "./targets/backup-error.ts";
import { inPieces } from "./targets/chunk-queue.ts";
import { pathOf, type Target } from "./targets/target.ts";

/** Options of `writeBackup`. */
export interface WriteOptions {
  /** Encrypts the backup. */
  readonly key?: BackupKey | null | undefined;
  /** Give the same signal to the source of the stream, so that a wait for it ends, too. */
  readonly signal?: AbortSignal | undefined;
  /** Receives the number of keys in each chunk. */
  readonly onKeys?: (count: number) => void;
  /** Receives the name of each namespace. */
  readonly onNamespace?: (name: string) => void;
  /** Size of the blocks after which the next data file begins. */
  readonly fileBytes?: number;
  /** Returns whether keys are missing; see partial.ts. It is called when the stream has ended. */
  readonly isPartial?: () => boolean;
  /** Returns the lineage of a segment. It is called when the stream has ended. */
  readonly lineage?: (() => Lineage) | undefined;
}

/** Small enough for every file system, and for the 10,000 parts of an upload to S3. */
const defaultFileBytes = 1024 * 1024 * 1024;
/** Time limit for deleting files from a target that may be unreachable. */
const cleanUpMs = 5000;

/**
 * Stores a stream of encoded records (see `RecordWriter`) as a backup. When it resolves, the
 * backup is complete and durable. When it rejects, it has stored no manifest, unless the code of
 * the error is `unknown`. It does not begin to read the stream if the target has a backup.
 *
 * Each writer gives its files names of their own, and only one can publish the manifest. So
 * writers to one target need no lock.
 */
export async function writeBackup(
  target: Target,
  stream: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
  options: WriteOptions = {},
): Promise<Manifest> {
  const before = await target.list(options.signal);
  if (before?.files.includes(manifestFile) === true) {
    const problem = await readManifest(target, options.signal).catch((error: unknown) => error);
    throw hasCode(problem, "foreign")
      ? new BackupError(
          "exists",
          `${problem.message}, and is never replaced: choose another target`,
        )
      : taken(target);
  }
  if (before?.files.includes(partialManifestFile) === true) {
    throw taken(target);
  }
  const writer = new BackupWriter(target, options);
  try {
    return await writer.write(stream);
  } catch (error) {
    if (!hasCode(error, "unknown")) {
      await removeAll(target, writer.names);
    }
    if (before === null) {
      await target.prune();
    }
    throw hasCode(error, "exists") ? taken(target) : error;
  }
}

function taken(target: Target): BackupError {
  const message = `${target.name} already has a backup, which is never replaced: choose another target`;
  return new BackupError("exists", message);
}

/** Deletes files that belong to no backup. Gives up quietly, because they only waste space. */
async function removeAll(target: Target, names: readonly string[]): Promise<void> {
  const signal = AbortSignal.timeout(cleanUpMs);
  try {
    for (const name of names) {
      await target.remove(name, signal);
    }
  } catch {
    // The next backup to this target deletes them, and so does `deleteBackup`.
  }
}

class BackupWriter {
  /** The data files that this writer has begun. */
  readonly names: string[] = [];
  readonly #target: Target;
  readonly #options: WriteOptions;
  readonly #cipher: Cipher | null;
  #begin: BeginRecord | null = null;
  #segment: SegmentRecord | null = null;
  #end: EndRecord | null = null;
  #recordBytes = 0;
  #keptAnswers = 0;

  constructor(target: Target, options: WriteOptions) {
    this.#target = target;
    this.#options = options;
    this.#cipher = options.key ? new Cipher(options.key, randomBytes(32).toString("hex")) : null;
  }

  async write(stream: AsyncIterable<Uint8Array> | Iterable<Uint8Array>): Promise<Manifest> {
    const { signal } = this.#options;
    const manifest = this.#manifestOf(await this.#writeFiles(this.#pack(this.#check(stream))));
    const present = (await this.#target.list(signal))?.files ?? [];
    if (present.includes(manifestFile)) {
      throw taken(this.#target);
    }
    const lost = this.names.find((name) => !present.includes(name));
    if (lost !== undefined) {
      const path = pathOf(this.#target, lost);
      throw new BackupError("target", `${path} was deleted while the backup was written`);
    }
    signal?.throwIfAborted();
    const file = this.#options.isPartial?.() === true ? partialManifestFile : manifestFile;
    if (await this.#target.publish(file, encodeManifest(manifest, this.#cipher))) {
      // The files of other writers, killed or slower, can no longer become a backup.
      const others = present.filter((name) => isLeftover(name) && !this.names.includes(name));
      await removeAll(this.#target, others);
    }
    return manifest;
  }

  /** Passes the stream on, and throws if its records are malformed or incomplete. */
  async *#check(
    stream: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
  ): AsyncGenerator<Uint8Array> {
    const reader = new RecordReader();
    for await (const chunk of stream) {
      this.#options.signal?.throwIfAborted();
      let keys = 0;
      for (const record of reader.push(chunk)) {
        if (record.type === "key" || record.type === "namespace_key") {
          keys++;
        } else if (record.type === "answer") {
          this.#keptAnswers++;
        } else if (record.type === "namespace") {
          this.#options.onNamespace?.(record.name);
        } else if (record.type === "begin") {
          this.#begin = record;
        } else if (record.type === "segment") {
          this.#segment = record;
        } else if (record.type === "end") {
          this.#end = record;
        }
      }
      this.#recordBytes += chunk.length;
      this.#options.onKeys?.(keys);
      yield chunk;
    }
    reader.end();
  }

  /** Yields stored blocks. One block is compressed while the next one arrives. */
  async *#pack(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Buffer, void> {
    let number = 0;
    let packing: Promise<Buffer> | null = null;
    for await (const plain of inPieces(chunks, plainBytesMax)) {
      const previous = packing;
      packing = packBlock(plain, number++, this.#cipher);
      // A failure is thrown when the block's turn comes.
      packing.catch(() => {});
      if (previous !== null) {
        yield await previous;
      }
    }
    if (packing !== null) {
      yield await packing;
    }
  }

  async #writeFiles(blocks: AsyncGenerator<Buffer, void>): Promise<DataFile[]> {
    const { signal, fileBytes = defaultFileBytes } = this.#options;
    const writerId = randomBytes(8).toString("hex");
    const files: DataFile[] = [];
    try {
      let next = await blocks.next();
      while (next.done !== true) {
        const name = `data-${writerId}-${String(files.length + 1).padStart(6, "0")}`;
        const hash = createHash("sha256").update(dataFileMark);
        let bytes = dataFileMark.length;
        const content = async function* (): AsyncGenerator<Uint8Array> {
          yield dataFileMark;
          const full = bytes + fileBytes;
          for (; next.done !== true && bytes < full; next = await blocks.next()) {
            hash.update(next.value);
            bytes += next.value.length;
            yield next.value;
          }
        };
        this.names.push(name);
        await this.#target.write(name, content(), signal);
        files.push({ name, bytes, sha256: hash.digest("hex") });
      }
    } finally {
      await blocks.return();
    }
    return files;
  }

  #manifestOf(files: readonly DataFile[]): Manifest {
    const [begin, end, cipher] = [this.#begin, this.#end, this.#cipher];
    assert(begin !== null && end !== null, "a complete stream has `begin` and `end`");
    return {
      ...summaryOfStream(begin, this.#segment, end),
      ...(end.answers > this.#keptAnswers && { attachments: end.answers - this.#keptAnswers }),
      record_bytes: this.#recordBytes,
      encryption: cipher && { cipher: cipherName, salt: cipher.salt, key_check: cipher.keyCheck },
      files,
      ...(this.#options.lineage && { lineage: this.#options.lineage() }),
    };
  }
}

/** Returns the properties of a manifest that follow from the records. */
export function summaryOfStream(begin: BeginRecord, segment: SegmentRecord | null, end: EndRecord) {
  const revisions = begin.shards.filter(({ shard }) => shard !== 0).map((it) => it.revision);
  return {
    version: segment === null ? formatVersion : segmentVersion,
    backup_id: begin.backupId,
    cluster_id: begin.clusterId,
    taken_at: new Date(begin.takenAtMs).toISOString(),
    feature_level: begin.featureLevel,
    revision: begin.revision,
    lowest_revision: segment?.afterRevision ?? Math.min(begin.revision, ...revisions),
    ...(begin.restoredRevision !== undefined && { restored_revision: begin.restoredRevision }),
    shards: revisions.length,
    counts: sumOf(end),
  } satisfies Partial<Manifest>;
}
