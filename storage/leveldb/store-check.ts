import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { StoreFailure } from "../disk/failure.ts";
import { LevelDatabase } from "../disk/level-database.ts";
import { logsIn } from "../disk/log-space.ts";
import { DamagedRead } from "../disk/lost-ranges.ts";
import { allKeys } from "../disk/key-ranges.ts";
import { endKey } from "../disk/keys.ts";
import { spanOf } from "./table-levels.ts";
import { readLevelLog } from "./level-log.ts";
import { dropTables, type LevelManifest, readManifest, restoreCurrent } from "./level-manifest.ts";
import { withRepairLock } from "./repair-lock.ts";
import type { StoreDamage } from "./store-damage.ts";
import { TableChecker, tablePath } from "./table-checker.ts";
import type { TableReader } from "./table-reader.ts";
import { type DamagedTable, findNeeded, salvage } from "./table-salvage.ts";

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
 * A table that no running node can restore is salvaged instead. With `reader`, it may lose rows,
 * which become `damage.lost`. If more than rows is damaged there, and the other voters are only
 * away, it throws `DamagedRead`, like any start that needs lost rows.
 *
 * Resolves to false if the whole store was moved to `damaged/`.
 */
export async function checkStore(
  store: string,
  damage: StoreDamage,
  progress: CheckProgress = { checkedBytes: 0, totalBytes: 0 },
  reader: TableReader | null = null,
): Promise<boolean> {
  await LevelDatabase.checkUnused(store);
  const manifest = await findManifest(store, damage);
  if (manifest === null) {
    return false;
  }
  await keepDamagedLogs(store, damage);
  const damaged = await findDamagedTables(store, manifest, progress);
  if (damaged.length === 0) {
    return true;
  }
  const tables = damaged.map(({ table }) => table);
  // Earlier releases have written this key to a table of its own.
  const end = tables.find(({ smallest }) => Buffer.compare(smallest, endKey) === 0);
  if (end !== undefined) {
    await withRepairLock(store, manifest, () => dropTables(manifest, [end]));
    damage.repaired(`${tablePath(store, end)} was damaged, but had no data`);
    return checkStore(store, damage, progress, reader);
  }
  const spans = tables.map((table) => spanOf([table]));
  const mustKeep = await damage.mustKeep(spans);
  // If another process has opened the store in the meantime, a missing table is no damage.
  await withRepairLock(store, manifest, async () => {
    if (mustKeep) {
      const needed = await findNeeded(store, damaged, reader);
      if (needed === null) {
        for (const each of damaged) {
          await salvage(store, each, damage, reader);
        }
        return;
      }
      if (reader !== null && damage.canRestore(spans)) {
        throw new DamagedRead({ ...spanOf([needed.table]), why: needed.why });
      }
    }
    damage.add(
      damaged.map(({ why }) => why),
      spans,
    );
    for (const table of tables) {
      await damage.keep(tablePath(store, table));
    }
    await dropTables(manifest, tables);
  });
  return true;
}

/** Returns the manifest. If it is lost, moves the whole store to `damaged/` and returns null. */
async function findManifest(store: string, damage: StoreDamage): Promise<LevelManifest | null> {
  try {
    return await readManifest(store);
  } catch (error) {
    if (!(await restoreCurrent(store))) {
      return setAsideIfDamaged(store, damage, error);
    }
    const manifest = await readManifest(store).catch(() => setAsideIfDamaged(store, damage, error));
    if (manifest !== null) {
      damage.repaired(`${join(store, "CURRENT")} was damaged and has been rewritten`);
    }
    return manifest;
  }
}

/** Moves a store that cannot be opened to `damaged/`. Rethrows `error` unless it is damage. */
export async function setAsideIfDamaged(
  store: string,
  damage: StoreDamage,
  error: unknown,
): Promise<null> {
  if (!(error instanceof StoreFailure) || error.code !== "corrupt") {
    throw error;
  }
  damage.add([error.message], [allKeys]);
  await damage.setAside(store);
  return null;
}

/**
 * Keeps damaged logs in `damaged/`, because LevelDB leaves out the records that it cannot read, and
 * then deletes the log. Ignores damage after the last intact record, because any crash can leave an
 * unfinished write there. Recovery later notices if a turn is missing.
 */
async function keepDamagedLogs(store: string, damage: StoreDamage): Promise<void> {
  for (const name of await logsIn(store)) {
    const path = join(store, name);
    const { damagedAt, end } = readLevelLog(await readFile(path));
    if (damagedAt !== null && damagedAt < end) {
      await damage.keep(path);
    }
  }
}

/** Number of tables that are read at once, so that the disk is busy while one is verified. */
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
      const why = await checker.findDamage(table);
      progress.checkedBytes += table.bytes;
      if (why !== null) {
        damaged.push({ table, why });
      }
    }
  };
  await Promise.all(Array.from({ length: readsAtOnce }, check));
  return damaged;
}
