import { open } from "node:fs/promises";
import { join } from "node:path";
import { StoreFailure } from "../disk/failure.ts";
import type { TableFile } from "../disk/level-database.ts";
import { damagedFile, readStoreFile } from "./level-manifest.ts";
import { verifyTable } from "./level-table.ts";

/**
 * Verifies tables of one store, one at a time. All tables are read into the same buffer, because
 * the first use of new memory costs more than reading a cached file.
 */
export class TableChecker {
  readonly #store: string;
  #buffer = Buffer.alloc(0);

  constructor(store: string) {
    this.#store = store;
  }

  /** Returns a sentence about the damage to a table, or null if the table is intact. */
  async whatIsWrong(table: TableFile): Promise<string | null> {
    const path = tablePath(this.#store, table);
    try {
      // The additional byte shows whether the file is too long.
      const bytes = await readStoreFile(path, () => this.#read(path, table.bytes + 1));
      if (bytes.length !== table.bytes) {
        const found = bytes.length > table.bytes ? "more bytes" : `${bytes.length} bytes`;
        throw damagedFile(path, `it has ${found} instead of ${table.bytes}`);
      }
      verifyTable(bytes, path);
      return null;
    } catch (error) {
      if (error instanceof StoreFailure && error.code === "corrupt") {
        return error.message;
      }
      throw error;
    }
  }

  async #read(path: string, bytesMax: number): Promise<Buffer> {
    if (this.#buffer.length < bytesMax) {
      this.#buffer = Buffer.allocUnsafeSlow(Math.ceil(1.1 * bytesMax));
    }
    const file = await open(path, "r");
    try {
      for (let length = 0; ;) {
        const { bytesRead } = await file.read(this.#buffer, length, bytesMax - length, null);
        length += bytesRead;
        if (bytesRead === 0 || length === bytesMax) {
          return this.#buffer.subarray(0, length);
        }
      }
    } finally {
      await file.close();
    }
  }
}

/** Returns the path of a table's file. */
export function tablePath(store: string, { number }: TableFile): string {
  return join(store, `${String(number).padStart(6, "0")}.ldb`);
}
