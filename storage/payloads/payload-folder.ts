import { closeSync, openSync, readSync } from "node:fs";
import { type FileHandle, mkdir, open, readdir, stat, unlink } from "node:fs/promises";
import { dirname, join } from "node:path";
import { codeOf } from "../../cluster/errors.ts";
import { isUnreadable, storeFailure } from "../disk/failure.ts";
import type { FileRead, OpenFile, PayloadFiles, ReadFault } from "./payload-files.ts";

/** Maximum number of files that stay open for synchronous reads. */
const descriptorsMax = 128;

/** The payload files in a folder. The folder is created together with its first file. */
export class PayloadFolder implements PayloadFiles {
  readonly found: ReadonlyMap<number, number>;
  readonly freeBytes: () => Promise<number>;
  readonly path: string;
  /** The files that were found or created, and not removed. */
  readonly kept: Set<number>;
  /** The files that are open for appends. */
  readonly growing = new Set<number>();
  /** Descriptors by file, the least recently used first. */
  readonly #descriptors = new Map<number, number>();
  #isMade = false;

  private constructor(
    path: string,
    found: ReadonlyMap<number, number>,
    freeBytes: () => Promise<number>,
  ) {
    this.path = path;
    this.found = found;
    this.kept = new Set(found.keys());
    this.freeBytes = freeBytes;
  }

  /** Lists the files. Changes nothing. */
  static async open(path: string, freeBytes: () => Promise<number>): Promise<PayloadFolder> {
    const found = new Map<number, number>();
    await attempt(`reading ${path}`, async () => {
      for (const name of (await readdir(path).catch(nullIfMissing)) ?? []) {
        if (/^\d{8,10}\.payloads$/.test(name)) {
          const status = await stat(join(path, name)).catch(nullIfLost);
          found.set(Number.parseInt(name, 10), status?.size ?? 0);
        }
      }
    });
    return new PayloadFolder(path, found, freeBytes);
  }

  nameOf(file: number): string {
    return join(this.path, `${String(file).padStart(8, "0")}.payloads`);
  }

  create(file: number): Promise<OpenFile> {
    const doing = `writing ${this.nameOf(file)}`;
    return attempt(doing, async () => {
      // A clean-up of empty folders may have deleted it.
      if ((await mkdir(this.path, { recursive: true })) !== undefined || !this.#isMade) {
        await syncFolder(dirname(this.path));
        this.#isMade = true;
      }
      const handle = await open(this.nameOf(file), "wx");
      await syncFolder(this.path).catch(async (error: unknown) => {
        await handle.close();
        throw error;
      });
      this.kept.add(file);
      this.growing.add(file);
      return {
        append: (chunks) => attempt(doing, () => writeAll(handle, chunks)),
        sync: () => attempt(doing, () => handle.datasync()),
        close: () => {
          this.growing.delete(file);
          return attempt(doing, () => handle.close());
        },
      };
    });
  }

  readSync({ file, offset, target }: FileRead): ReadFault | null {
    let done = 0;
    try {
      const descriptor = this.#descriptorOf(file);
      for (let last = 1; descriptor !== null && last > 0 && done < target.length; done += last) {
        last = readSync(descriptor, target, done, target.length - done, offset + done);
      }
      return null;
    } catch (error) {
      return this.#faultOf(file, error);
    } finally {
      target.fill(0, done);
    }
  }

  async read(reads: readonly FileRead[]): Promise<readonly ReadFault[]> {
    const faults: ReadFault[] = [];
    for (const [file, ofFile] of Map.groupBy(reads, (read) => read.file)) {
      const note = (error: unknown): null => {
        faults.push(this.#faultOf(file, error));
        return null;
      };
      await attempt(`reading ${this.nameOf(file)}`, async () => {
        const handle = await open(this.nameOf(file), "r").catch(nullIfMissing).catch(note);
        try {
          // One read at a time leaves the other threads of the pool to the writes of turns.
          for (const read of ofFile) {
            await readAll(handle, read).catch(note);
          }
        } finally {
          await handle?.close();
        }
      });
    }
    return faults;
  }

  remove(file: number): Promise<void> {
    return attempt(`deleting ${this.nameOf(file)}`, async () => {
      this.#release(file);
      this.kept.delete(file);
      await unlink(this.nameOf(file)).catch(nullIfLost);
    });
  }

  close(): void {
    [...this.#descriptors.keys()].forEach((file) => this.#release(file));
  }

  /** Throws unless the error of a read is damage to the file. */
  #faultOf(file: number, error: unknown): ReadFault {
    if (!isUnreadable(error)) {
      throw storeFailure(`reading ${this.nameOf(file)}`, error);
    }
    return { file, code: error.code };
  }

  #descriptorOf(file: number): number | null {
    let descriptor = this.#descriptors.get(file);
    try {
      descriptor ??= openSync(this.nameOf(file), "r");
    } catch (error) {
      return nullIfMissing(error);
    }
    this.#descriptors.delete(file);
    this.#descriptors.set(file, descriptor);
    if (this.#descriptors.size > descriptorsMax) {
      const [oldest = file] = this.#descriptors.keys();
      this.#release(oldest);
    }
    return descriptor;
  }

  #release(file: number): void {
    const descriptor = this.#descriptors.get(file);
    if (descriptor !== undefined) {
      this.#descriptors.delete(file);
      closeSync(descriptor);
    }
  }
}

/** Writes all chunks. A disk that is nearly full takes only a part, and fails the next write. */
async function writeAll(handle: FileHandle, chunks: readonly Uint8Array[]): Promise<void> {
  let { bytesWritten: skipped } = await handle.writev(chunks);
  for (const chunk of chunks) {
    if (skipped < chunk.length) {
      await handle.writeFile(chunk.subarray(skipped));
    }
    skipped = Math.max(0, skipped - chunk.length);
  }
}

async function readAll(handle: FileHandle | null, { offset, target }: FileRead): Promise<void> {
  let done = 0;
  try {
    for (let last = 1; handle !== null && last > 0 && done < target.length; done += last) {
      last = (await handle.read(target, done, target.length - done, offset + done)).bytesRead;
    }
  } finally {
    target.fill(0, done);
  }
}

async function syncFolder(path: string): Promise<void> {
  const handle = await open(path, "r");
  await handle.sync().finally(() => handle.close());
}

async function attempt<T>(doing: string, run: () => Promise<T>): Promise<T> {
  try {
    return await run();
  } catch (error) {
    throw storeFailure(doing, error);
  }
}

function nullIfLost(error: unknown): null {
  return isUnreadable(error) ? null : nullIfMissing(error);
}

function nullIfMissing(error: unknown): null {
  if (codeOf(error) === "ENOENT") {
    return null;
  }
  throw error;
}
