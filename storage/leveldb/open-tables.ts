import { closeSync, openSync, read } from "node:fs";
import { promisify } from "node:util";
import { codeOf } from "../../cluster/errors.ts";
import { type BlockHandle, blockTrailerBytes, tablePath } from "./table-checker.ts";
import type { HeldTable } from "./table-levels.ts";

/**
 * Keeps the files of some tables open, because opening one costs as much as verifying a block. If
 * there is no room for another file, the one that has been open longest is closed.
 */
export class OpenTables {
  readonly #store: string;
  readonly #filesMax: number;
  /** By the numbers of their tables. */
  readonly #files = new Map<number, number>();

  constructor(store: string, filesMax: number) {
    this.#store = store;
    this.#filesMax = filesMax;
  }

  /** Returns a descriptor that is valid until the next call of any method. */
  open({ number, path }: HeldTable): number {
    let file = this.#files.get(number);
    if (file === undefined) {
      const [oldest] = this.#files.keys();
      if (oldest !== undefined && this.#files.size >= this.#filesMax) {
        this.close(oldest);
      }
      try {
        file = openSync(path, "r");
      } catch (error) {
        if (codeOf(error) !== "ENOENT") {
          throw error;
        }
        // Somebody has deleted the second link.
        file = openSync(tablePath(this.#store, { number }), "r");
      }
      this.#files.set(number, file);
    }
    return file;
  }

  close(number: number): void {
    const file = this.#files.get(number);
    if (file !== undefined) {
      this.#files.delete(number);
      closeSync(file);
    }
  }

  closeAll(): void {
    this.#files.forEach((_, number) => this.close(number));
  }
}

const readAsync = promisify(read);
/** Receives the bytes that are read only for the system's cache. */
let ignored = Buffer.alloc(0);

/**
 * Reads a part of a file on another thread, so that the system caches it. The descriptor may be
 * closed or reused meanwhile, because a read at a position has no other effect.
 */
export async function readIntoCache(file: number, { offset, size }: BlockHandle): Promise<void> {
  const length = size + blockTrailerBytes;
  if (ignored.length < length) {
    ignored = Buffer.allocUnsafeSlow(length);
  }
  await readAsync(file, ignored, 0, length, offset);
}
