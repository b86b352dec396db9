import { closeSync, openSync } from "node:fs";
import type { HeldTable } from "./table-levels.ts";

/**
 * Keeps the files of some tables open, because opening one costs as much as verifying a block. If
 * there is no room for another file, the one that has been open longest is closed.
 */
export class OpenTables {
  readonly #filesMax: number;
  /** By the numbers of their tables. */
  readonly #files = new Map<number, number>();

  constructor(filesMax: number) {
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
      file = openSync(path, "r");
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
    for (const number of this.#files.keys()) {
      this.close(number);
    }
  }
}
