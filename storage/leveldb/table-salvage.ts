import { readdir, rm } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { StoreFailure, storeFailure } from "../disk/failure.ts";
import { recordKind } from "../disk/keys.ts";
import { noRepairAdvice } from "../log/known-damage.ts";
import { changeDamageFile, damageFolder, keptPath, readDamageFile } from "./damage-file.ts";
import { writeDurably } from "../disk/durable-file.ts";
import { type LiveTable, readManifest, resizeTable } from "./level-manifest.ts";
import { withRepairLock } from "./repair-lock.ts";
import type { StoreDamage } from "./store-damage.ts";
import { tablePath } from "./table-checker.ts";
import type { TableReader } from "./table-reader.ts";
import { readIfComplete, remainsOf, type TableRemains } from "./table-remains.ts";

/** A table, and a sentence about its damage. */
export interface DamagedTable {
  readonly table: LiveTable;
  readonly why: string;
}

/** Returns the first table that has lost records without which the store cannot open, or null. */
export async function findNeeded(
  store: string,
  damaged: readonly DamagedTable[],
  reader: TableReader | null,
): Promise<DamagedTable | null> {
  for (const each of damaged) {
    if (!canOpenWith(await remainsOf(store, each.table), reader)) {
      return each;
    }
  }
  return null;
}

/** Only rows may be lost, and only if a reader refuses their reads. */
function canOpenWith({ lost, content }: TableRemains, reader: TableReader | null): boolean {
  return (
    content !== "missing" &&
    lost.every(({ gte }) => reader !== null && (gte[0] ?? 0) >= recordKind.state)
  );
}

/**
 * Replaces a table with its remains, and adds its lost rows to `damage.lost`. LevelDB may compact
 * a table as soon as it is open. With damage in it, that would end every start, or widen the loss.
 * Throws if the rows cannot be recorded, because a compaction would hide them from the next start.
 */
export async function salvage(
  store: string,
  { table, why }: DamagedTable,
  damage: StoreDamage,
  reader: TableReader | null,
): Promise<void> {
  const path = tablePath(store, table);
  // The table is read again, because keeping all of them in memory would have no bound.
  const { lost, content } = await remainsOf(store, table);
  if (!canOpenWith({ lost, content }, reader)) {
    throw new StoreFailure("corrupt", `${why}. ${noRepairAdvice}`);
  }
  lost.forEach((keys) => damage.lost.add({ ...keys, why }));
  if (typeof content === "string") {
    return reader?.inspect(table);
  }
  const hasLost = lost.length > 0;
  const hasGrown = content.length > table.bytes;
  if (hasLost) {
    damage.cuttingOut(table.number, lost);
  }
  try {
    if (hasLost) {
      await damage.keep(path);
    }
    await replaceTable(store, table, content);
  } catch (error) {
    if (hasGrown || !hasLost) {
      throw error;
    }
    // The disk may be full. The intact keys can be read until a compaction.
    reader?.inspect(table);
  }
  if (!hasLost) {
    damage.repaired(`${why}, and has been rewritten. This damage has destroyed no record`);
  }
}

/**
 * Takes back the lost ranges of each table that is complete again, in the store or in `damaged/`.
 * That is safe while the manifest lists the table, because then no compaction has read its gaps.
 * Resolves to the tables that it has tried.
 */
export async function reinstateTables(store: string): Promise<readonly LiveTable[]> {
  const folder = damageFolder(dirname(store));
  const names = new Set(await readdir(folder).catch(() => []));
  // The check of the store deals with a damaged manifest.
  const manifest = names.size === 0 ? null : await readManifest(store).catch(() => null);
  if (manifest === null) {
    return [];
  }
  const cut = new Set(readDamageFile(folder).copied.map(({ table }) => table));
  const tables = manifest.tables.filter(
    (table) => cut.has(table.number) || names.has(basename(tablePath(store, table))),
  );
  if (tables.length > 0) {
    await withRepairLock(store, manifest, async () => {
      for (const table of tables) {
        await reinstate(store, table, folder);
      }
    });
  }
  return tables;
}

async function reinstate(store: string, table: LiveTable, folder: string): Promise<void> {
  const path = tablePath(store, table);
  // An operator puts a copy here, where a bad one does no harm.
  const offered = join(folder, basename(path));
  for (const source of [offered, path, keptPath(folder, path)]) {
    const content = await readIfComplete(source, table);
    if (content !== null) {
      await replaceTable(store, table, content);
      changeDamageFile(folder, ({ copied }) => ({
        copied: copied.filter((range) => range.table !== table.number),
      }));
      return rm(offered, { force: true });
    }
  }
}

async function replaceTable(store: string, table: LiveTable, content: Buffer): Promise<void> {
  const path = tablePath(store, table);
  try {
    await writeDurably(path, content);
    if (content.length > table.bytes) {
      // After a crash before this step, the next start ignores the new end, and appends it again.
      await resizeTable(store, table, content.length);
    }
  } catch (error) {
    throw storeFailure(`repairing ${path}`, error);
  }
}
