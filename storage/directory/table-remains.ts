import { open } from "node:fs/promises";
import type { KeyRange } from "../disk/database.ts";
import { isUnreadable, StoreFailure } from "../disk/failure.ts";
import { spanOf } from "./held-tables.ts";
import type { LiveTable } from "./level-manifest.ts";
import { tablePath } from "./table-checker.ts";
import { TableMap } from "./table-map.ts";

/** The lost keys and the intact content of a damaged table. */
export interface TableRemains {
  /** Is empty if the file is missing, or if its damage lies in no block. */
  readonly lost: readonly KeyRange[];
  /**
   * The table with an empty block in place of each damaged one. "nothing": the index or the filter
   * is damaged. "unknown": the file cannot be read now.
   */
  readonly content: Buffer | "nothing" | "unknown";
}

/** Reads a damaged table of a closed store. Changes no file. */
export async function remainsOf(store: string, table: LiveTable): Promise<TableRemains> {
  const path = tablePath(store, table);
  try {
    const file = await open(path, "r");
    try {
      const content = await file.readFile();
      return { lost: new TableMap(file.fd, table, path).emptyDamagedBlocks(content), content };
    } finally {
      await file.close();
    }
  } catch (error) {
    return error instanceof StoreFailure
      ? { lost: [spanOf([table])], content: "nothing" }
      : { lost: isUnreadable(error) ? [spanOf([table])] : [], content: "unknown" };
  }
}
