import { open } from "node:fs/promises";
import { codeOf } from "../../cluster/errors.ts";
import type { KeyRange } from "../disk/database.ts";
import { isUnreadable, StoreFailure, storeFailure } from "../disk/failure.ts";
import { spanOf } from "./table-levels.ts";
import type { LiveTable } from "./level-manifest.ts";
import { tablePath } from "./table-checker.ts";
import { TableMap } from "./table-map.ts";
import { findBlocks, withNewIndex } from "./table-rebuild.ts";

/** The lost keys and the intact content of a damaged table. */
export interface TableRemains {
  /** Is empty if the damage lies in no block of records. */
  readonly lost: readonly KeyRange[];
  /** A valid table with the other records. It is longer than before if it has a new index. */
  readonly content: Buffer | "missing" | "unreadable";
}

/** Reads a damaged table of a closed store. Changes no file. */
export async function remainsOf(store: string, table: LiveTable): Promise<TableRemains> {
  const path = tablePath(store, table);
  const content = await readPages(path, table.bytes);
  if (typeof content === "string") {
    return { lost: [spanOf([table])], content };
  }
  try {
    return { lost: new TableMap(content, table, path).emptyDamagedBlocks(content), content };
  } catch (error) {
    if (!(error instanceof StoreFailure)) {
      throw error;
    }
  }
  const { blocks, lost } = findBlocks(content, table);
  return { lost, content: withNewIndex(content, blocks) };
}

/** Returns a file with a new index, if it has all records that LevelDB wrote to this table. */
export async function readIfComplete(path: string, table: LiveTable): Promise<Buffer | null> {
  const content = await readPages(path, table.bytes);
  if (typeof content === "string") {
    return null;
  }
  const { blocks, lost } = findBlocks(content, table);
  return lost.length === 0 ? withNewIndex(content, blocks) : null;
}

const pageBytes = 4096;
/**
 * More failures suggest a fault of the whole disk, which may pass. Each can take seconds. A file
 * system with checksums can fail 128 KiB for one bad sector.
 */
const unreadablePagesMax = 64;

/** Reads exactly `bytes` bytes, with zeros for unreadable pages and after the end of the file. */
async function readPages(path: string, bytes: number): Promise<TableRemains["content"]> {
  const content = Buffer.alloc(bytes);
  let failuresLeft = Math.min(unreadablePagesMax, Math.ceil(bytes / pageBytes) - 1);
  try {
    const file = await open(path, "r");
    try {
      for (let at = 0, length = 1; at < bytes && length > 0; at += length) {
        try {
          length = (await file.read(content, at, Math.min(pageBytes, bytes - at), at)).bytesRead;
        } catch (error) {
          if (!isUnreadable(error) || failuresLeft-- === 0) {
            throw error;
          }
          length = pageBytes;
        }
      }
    } finally {
      await file.close();
    }
    return content;
  } catch (error) {
    if (isUnreadable(error)) {
      return "unreadable";
    }
    if (codeOf(error) === "ENOENT") {
      return "missing";
    }
    throw storeFailure(`reading ${path}`, error);
  }
}
