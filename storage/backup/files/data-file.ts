import { createHash } from "node:crypto";
import { promisify } from "node:util";
import { gunzip, gzip } from "node:zlib";
import { BackupError, damaged, hasCode } from "../targets/backup-error.ts";
import { ChunkQueue } from "../targets/chunk-queue.ts";
import { pathOf, type Target } from "../targets/target.ts";
import type { Cipher } from "./encryption.ts";
import type { DataFile } from "./manifest.ts";

/** The first bytes of every data file. */
export const dataFileMark = Buffer.from("FLOTBAK1");
/** Maximum size of a block before compression. */
export const plainBytesMax = 1024 * 1024;

/** Maximum size of a stored block. Random bytes grow a little in compression. */
const storedBytesMax = plainBytesMax + 64 * 1024;
const lengthBytes = 4;

/** Compresses and encrypts the block with this number. The result begins with its length. */
export async function packBlock(
  plain: Uint8Array,
  number: number,
  cipher: Cipher | null,
): Promise<Buffer> {
  // With one large chunk for the output, a block needs one call of the thread pool.
  const packed = await promisify(gzip)(plain, { level: 1, chunkSize: storedBytesMax });
  const stored = cipher?.encrypt(packed, number) ?? packed;
  const block = Buffer.concat([Buffer.alloc(lengthBytes), stored]);
  block.writeUInt32BE(stored.length);
  return block;
}

/** Reads the data files of one backup, in their order. */
export class DataFileReader {
  /** Number of bytes that were read from all files. */
  storedBytes = 0;
  readonly #target: Target;
  readonly #cipher: Cipher | null;
  #number = 0;

  constructor(target: Target, cipher: Cipher | null) {
    this.#target = target;
    this.#cipher = cipher;
  }

  /**
   * Yields the content of each block after checking the block. The last block follows only after
   * the size and the checksum of the whole file are confirmed.
   */
  async *read(file: DataFile, signal?: AbortSignal): AsyncGenerator<Buffer> {
    const path = pathOf(this.#target, file.name);
    const queue = new ChunkQueue();
    let held: Buffer | null = null;
    let offset = 0;
    for await (const chunk of this.#chunksOf(file, signal)) {
      queue.push(chunk);
      if (offset === 0 && queue.length >= dataFileMark.length) {
        if (!queue.take((offset = dataFileMark.length)).equals(dataFileMark)) {
          throw damaged(path, "it does not begin like a data file of a backup");
        }
      }
      while (offset > 0 && queue.length >= lengthBytes) {
        const length = queue.peek(lengthBytes).readUInt32BE();
        const place = `the block at byte ${offset}`;
        if (length > storedBytesMax) {
          throw damaged(path, `${place} has an impossible length`);
        }
        if (queue.length < lengthBytes + length) {
          break;
        }
        if (held !== null) {
          yield held;
        }
        const stored = queue.take(lengthBytes + length).subarray(lengthBytes);
        held = await this.#unpack(stored, (why) => damaged(path, `${place} ${why}`));
        offset += lengthBytes + length;
      }
    }
    if (held === null || queue.length > 0) {
      throw damaged(path, `the block at byte ${offset} is incomplete`);
    }
    yield held;
  }

  /** Yields the bytes of a file, and throws if they are not those that the manifest describes. */
  async *#chunksOf(file: DataFile, signal?: AbortSignal): AsyncGenerator<Uint8Array> {
    const path = pathOf(this.#target, file.name);
    const hash = createHash("sha256");
    let bytes = 0;
    try {
      for await (const chunk of this.#target.read(file.name, signal)) {
        if ((bytes += chunk.length) > file.bytes) {
          throw damaged(path, `it has more than the ${file.bytes} bytes that were written`);
        }
        hash.update(chunk);
        this.storedBytes += chunk.length;
        yield chunk;
      }
    } catch (error) {
      throw hasCode(error, "missing")
        ? new BackupError("damaged", `${path} is missing, but the manifest lists it`)
        : error;
    }
    if (bytes < file.bytes) {
      throw damaged(path, `it is truncated to ${bytes} of ${file.bytes} bytes`);
    }
    if (hash.digest("hex") !== file.sha256) {
      throw damaged(path, "its checksum differs from the one in the manifest");
    }
  }

  async #unpack(stored: Buffer, failure: (why: string) => Error): Promise<Buffer> {
    let packed: Buffer;
    try {
      packed = this.#cipher?.decrypt(stored, this.#number++) ?? stored;
    } catch {
      throw failure("fails authentication");
    }
    const options = { maxOutputLength: plainBytesMax, chunkSize: plainBytesMax + 1 };
    return promisify(gunzip)(packed, options).catch((error: NodeJS.ErrnoException) => {
      throw error.code === "ERR_BUFFER_TOO_LARGE"
        ? failure(`expands to more than ${plainBytesMax} bytes`)
        : failure(`cannot be decompressed (${error.message})`);
    });
  }
}
