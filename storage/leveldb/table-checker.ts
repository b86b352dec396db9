import { open } from "node:fs/promises";
import { join } from "node:path";
import { StoreFailure } from "../disk/failure.ts";
import type { TableFile } from "../disk/level-tables.ts";
import { recordsOfBlock } from "./level-block.ts";
import { LittleEndianReader, snappyUncompress } from "./level-encoding.ts";
import { checksumOf } from "./level-log.ts";
import { damagedFile, readStoreFile } from "./level-manifest.ts";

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

  /**
   * Returns a sentence about the damage to a table, or null if the table is intact.
   *
   * @param link another name of the table's file, from which it is read
   */
  async findDamage(table: TableFile, link?: string): Promise<string | null> {
    const path = tablePath(this.#store, table);
    try {
      // The additional byte shows whether the file is too long.
      const bytes = await readStoreFile(path, () => this.#read(link ?? path, table.bytes + 1));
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
export function tablePath(store: string, { number }: Pick<TableFile, "number">): string {
  return join(store, `${String(number).padStart(6, "0")}.ldb`);
}

/** The offset and the size of a block in its table. */
export interface BlockHandle {
  readonly offset: number;
  readonly size: number;
}

/** Length of the end of a table, which has the places of metaindex and index. */
export const footerBytes = 48;
/** The last bytes of every table. */
export const tableMagic = Buffer.from("57fb808b247547db", "hex");

/**
 * Verifies the checksum of every block of a table (doc/table_format.md of LevelDB 1.20). The
 * metaindex lists the filter blocks, and the index lists the data blocks. LevelDB would verify them
 * with the option `verify_checksums`, but its Node binding does not offer this option. Throws
 * StoreFailure `corrupt` if a block is damaged.
 */
function verifyTable(table: Buffer, path: string): void {
  const malformed = (): StoreFailure => damagedFile(path, "a block is malformed");
  for (const root of rootsOf(table.subarray(-footerBytes), path)) {
    for (const handle of blockHandles(readBlock(table, root, path), malformed)) {
      checkBlock(table, handle, path, 0);
    }
  }
}

/** Returns the places of a table's metaindex and index. */
export function rootsOf(footer: Buffer, path: string): readonly [BlockHandle, BlockHandle] {
  if (footer.length < footerBytes || !footer.subarray(40).equals(tableMagic)) {
    throw damagedFile(path, "the end of the file is not that of a table");
  }
  const handles = new LittleEndianReader(footer, () => damagedFile(path, "its end is malformed"));
  return [handles.handle(), handles.handle()];
}

/** Length of the type of compression and the checksum after each block. */
export const blockTrailerBytes = 5;

/** Throws StoreFailure `corrupt` if a block is damaged. `bytes` begin at the offset `base`. */
export function checkBlock(
  bytes: Buffer,
  { offset, size }: BlockHandle,
  path: string,
  base: number,
): void {
  const end = offset - base + size;
  if (end + blockTrailerBytes > bytes.length) {
    throw damagedFile(path, `a block at byte ${offset} extends beyond the end of the file`);
  }
  if (checksumOf(bytes, offset - base, end + 1) !== bytes.readUInt32LE(end + 1)) {
    throw damagedFile(path, `wrong checksum in the block at byte ${offset}`);
  }
}

/**
 * Returns the verified content of a block. `bytes` are those of the file from offset `base` on.
 *
 * @param room receives a compressed block, if it is large enough
 */
export function readBlock(
  bytes: Buffer,
  handle: BlockHandle,
  path: string,
  base = 0,
  room?: Buffer,
): Buffer {
  checkBlock(bytes, handle, path, base);
  const end = handle.offset - base + handle.size;
  const content = bytes.subarray(handle.offset - base, end);
  return bytes[end] === 1
    ? snappyUncompress(content, () => damagedFile(path, "a block cannot be uncompressed"), room)
    : content;
}

/** Returns the positions of the blocks that an index block lists. */
export function blockHandles(block: Uint8Array, malformed: () => StoreFailure): BlockHandle[] {
  return Array.from(recordsOfBlock(block, malformed), ({ value }) =>
    new LittleEndianReader(value, malformed).handle(),
  );
}
