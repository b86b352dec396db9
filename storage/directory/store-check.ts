import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import type { KeyRange } from "../disk/database.ts";
import { StoreFailure } from "../disk/failure.ts";
import { recordKind } from "../disk/keys.ts";
import { LevelDatabase } from "../disk/level-database.ts";
import { DamagedRead } from "../disk/lost-ranges.ts";
import { allKeys } from "../disk/key-ranges.ts";
import { writeDurably } from "./durable-file.ts";
import { spanOf } from "./held-tables.ts";
import { readLevelLog } from "./level-log.ts";
import {
  dropTables,
  type LiveTable,
  type LevelManifest,
  readManifest,
  restoreCurrent,
} from "./level-manifest.ts";
import type { StoreDamage } from "./store-damage.ts";
import { TableChecker, tablePath } from "./table-checker.ts";
import type { TableGuard } from "./table-guard.ts";
import { remainsOf } from "./table-remains.ts";

/** Counts the bytes of a check while it runs. Each part adds its size when its check begins. */
export interface CheckProgress {
  checkedBytes: number;
  totalBytes: number;
}

/**
 * Verifies the checksums of all files of a closed store. LevelDB does not do that itself. If a key,
 * an index or a filter is damaged, LevelDB cannot find the record and treats it as missing. The
 * next compaction then writes the damage to a new file with a valid checksum.
 *
 * Damaged files are kept in the folder `damaged/` and removed from the store, so that LevelDB can
 * open the store. `damage.keys` then contains the keys whose records may be missing. Throws
 * StoreFailure `corrupt`, and changes nothing, if other nodes cannot restore these records. Throws
 * `locked` if another process uses the store.
 *
 * With `guard`, damaged rows that no running node can restore are cut out of their tables. These
 * rows become `damage.lost`, so that the others can still be saved. If more than rows is damaged,
 * and the other voters are only away, it throws `DamagedRead`, like any start that needs lost rows.
 */
export async function checkStore(
  store: string,
  damage: StoreDamage,
  progress: CheckProgress = { checkedBytes: 0, totalBytes: 0 },
  guard: TableGuard | null = null,
): Promise<void> {
  await LevelDatabase.checkUnused(store);
  const manifest = await findManifest(store, damage);
  if (manifest === null) {
    return;
  }
  await keepDamagedLogs(store, damage);
  const damaged = await findDamagedTables(store, manifest, progress);
  if (damaged.length === 0) {
    return;
  }
  // Another process may have opened the store in the meantime and replaced tables. A missing table
  // would then be no damage, so check again that the store is unused.
  await LevelDatabase.checkUnused(store);
  const tables = damaged.map(({ table }) => table);
  const spans = tables.map((table) => spanOf([table]));
  if (guard !== null && (await damage.mustKeep(spans))) {
    const needed = await findNeeded(store, damaged);
    if (needed === null) {
      return cutOutDamage(store, manifest, damaged, damage, guard);
    }
    if (damage.canRestore(spans)) {
      throw new DamagedRead({ ...spanOf([needed.table]), why: needed.why });
    }
  }
  await damage.add(
    damaged.map(({ why }) => why),
    spans,
  );
  for (const table of tables) {
    await damage.keep(tablePath(store, table));
  }
  await dropTables(manifest, tables);
}

/** Returns the first table that has lost more than rows, or null. */
async function findNeeded(
  store: string,
  damaged: readonly DamagedTable[],
): Promise<DamagedTable | null> {
  for (const each of damaged) {
    if (!areRows((await remainsOf(store, each.table)).lost)) {
      return each;
    }
  }
  return null;
}

function areRows(lost: readonly KeyRange[]): boolean {
  return lost.length > 0 && lost.every(({ gte }) => (gte[0] ?? 0) > recordKind.applied);
}

/**
 * Adds the damaged rows to `damage.lost`, and removes them from the store. LevelDB may compact a
 * table as soon as it is open. With damage in it, that would end every start, or widen the loss.
 * Throws if the rows cannot be recorded, because a compaction would hide them from the next start.
 */
async function cutOutDamage(
  store: string,
  manifest: LevelManifest,
  damaged: readonly DamagedTable[],
  damage: StoreDamage,
  guard: TableGuard,
): Promise<void> {
  const emptied: LiveTable[] = [];
  // The tables are read again, because keeping all of them in memory would have no bound.
  for (const { table, why } of damaged) {
    const { lost, content } = await remainsOf(store, table);
    lost.forEach((keys) => damage.lost.add({ ...keys, why }));
    if (content === "unknown" || !areRows(lost)) {
      guard.inspect(table);
      continue;
    }
    await damage.cuttingOut(lost);
    try {
      await damage.keep(tablePath(store, table));
      if (content === "nothing") {
        emptied.push(table);
      } else {
        await writeDurably(tablePath(store, table), content);
      }
    } catch {
      // The disk is full, or has no hard links. The intact keys can be read until a compaction.
      guard.inspect(table);
    }
  }
  if (emptied.length > 0) {
    await dropTables(manifest, emptied);
  }
}

/**
 * Returns the list of tables. If it is lost, moves the whole store to `damaged/` and returns null.
 */
async function findManifest(store: string, damage: StoreDamage): Promise<LevelManifest | null> {
  try {
    return await readManifest(store);
  } catch (error) {
    if (!(await restoreCurrent(store))) {
      return giveUp(store, damage, error);
    }
    const manifest = await readManifest(store).catch(() => giveUp(store, damage, error));
    if (manifest !== null) {
      damage.repaired(`${join(store, "CURRENT")} was damaged and has been rewritten`);
    }
    return manifest;
  }
}

/**
 * Moves a store that cannot be opened to `damaged/`. Throws `error` again if its cause is not
 * damage.
 */
export async function giveUp(store: string, damage: StoreDamage, error: unknown): Promise<null> {
  if (!(error instanceof StoreFailure) || error.code !== "corrupt") {
    throw error;
  }
  await damage.add([error.message], [allKeys]);
  await damage.setAside(store);
  return null;
}

/**
 * Keeps damaged logs in `damaged/`, because LevelDB leaves out the records that it cannot read, and
 * then deletes the log. Ignores damage after the last intact record, because any crash can leave an
 * unfinished write there. Recovery later notices if a turn is missing.
 */
async function keepDamagedLogs(store: string, damage: StoreDamage): Promise<void> {
  for (const name of await readdir(store)) {
    const path = join(store, name);
    if (!/^\d+\.log$/.test(name)) {
      continue;
    }
    const { damagedAt, end } = readLevelLog(await readFile(path));
    if (damagedAt !== null && damagedAt < end) {
      await damage.keep(path);
    }
  }
}

interface DamagedTable {
  readonly table: LiveTable;
  readonly why: string;
}

/**
 * Number of tables that are read at the same time, so that the disk is busy while a table is
 * verified.
 */
const readsAtOnce = 3;

async function findDamagedTables(
  store: string,
  { tables }: LevelManifest,
  progress: CheckProgress,
): Promise<readonly DamagedTable[]> {
  const damaged: DamagedTable[] = [];
  const queue = tables.values();
  progress.totalBytes += tables.reduce((sum, { bytes }) => sum + bytes, 0);
  const check = async (): Promise<void> => {
    const checker = new TableChecker(store);
    for (const table of queue) {
      const why = await checker.whatIsWrong(table);
      progress.checkedBytes += table.bytes;
      if (why !== null) {
        damaged.push({ table, why });
      }
    }
  };
  await Promise.all(Array.from({ length: readsAtOnce }, check));
  return damaged;
}
