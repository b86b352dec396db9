import { existsSync } from "node:fs";
import { readdir, rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { codeOf } from "../../cluster/errors.ts";
import type { Database, DatabasePair } from "../disk/database.ts";
import { StoreFailure, storeFailure } from "../disk/failure.ts";
import { journalRange } from "../disk/keys.ts";
import { LevelDatabase } from "../disk/level-database.ts";
import { syncDirectory } from "../disk/durable-file.ts";
import type { DiskSpace } from "./disk-space.ts";
import type { StoredIdentity } from "./identity-file.ts";
import { instanceRecord } from "./owner.ts";

/**
 * Copies the journal of a directory of format 2 or 3 from `state` to a new database in `folder`.
 * The state is not changed, so the release that wrote it can still open the directory. If the copy
 * fails, it is deleted. If it is interrupted, the next call begins again.
 *
 * @param first the record that links the new database to its directory
 */
async function copyJournal(
  state: Database,
  folder: string,
  first: DatabasePair,
  writeBufferBytes: number,
): Promise<void> {
  await removeCopy(folder);
  try {
    const log = await LevelDatabase.open(folder, { createIfMissing: true, writeBufferBytes });
    try {
      await writePairs(log, [first]);
      await eachSlice(state, false, (pairs) => writePairs(log, pairs));
    } finally {
      await log.close();
    }
    await syncDirectory(folder);
    await syncDirectory(dirname(folder));
  } catch (error) {
    await rm(folder, { recursive: true, force: true });
    throw storeFailure(`copying the log to ${folder}`, error);
  }
}

/** Returns whether the database has any turn. */
async function hasJournal(database: Database): Promise<boolean> {
  const iterator = database.iterate(journalRange, { keysOnly: true });
  return (await iterator.next(1).finally(() => iterator.close())).length > 0;
}

/** Deletes the journal that `copyJournal` has copied. Call when the directory has format 4. */
export async function dropJournal(state: Database): Promise<void> {
  await eachSlice(state, true, async (pairs) => {
    const batch = state.batch();
    pairs.forEach(([key]) => batch.del(key));
    await batch.write(true);
  });
}

/** Maximum number of turns in one batch. Iterators return fewer turns if they are large. */
const sliceTurns = 10_000;

async function eachSlice(
  state: Database,
  keysOnly: boolean,
  take: (pairs: readonly DatabasePair[]) => Promise<void>,
): Promise<void> {
  const iterator = state.iterate(journalRange, { keysOnly });
  try {
    for (;;) {
      const pairs = await iterator.next(sliceTurns);
      if (pairs.length === 0) {
        return;
      }
      await take(pairs);
    }
  } finally {
    await iterator.close();
  }
}

async function writePairs(log: Database, pairs: readonly DatabasePair[]): Promise<void> {
  const batch = log.batch();
  pairs.forEach(([key, value]) => batch.put(key, value));
  await batch.write(true);
}

const levelFileName = /^(CURRENT|LOCK|LOG(\.old)?|MANIFEST-\d+|\d{6,}\.(log|ldb|dbtmp))$/;

/** Deletes an earlier copy. Earlier releases did not use its name, so an operator may have. */
async function removeCopy(folder: string): Promise<void> {
  const names = await readdir(folder).catch((error: unknown) => {
    const code = codeOf(error);
    if (code !== "ENOENT" && code !== "ENOTDIR") {
      throw storeFailure(`reading ${folder}`, error);
    }
    return code === "ENOENT" ? [] : null;
  });
  if (names === null || !names.every((name) => levelFileName.test(name))) {
    throw new StoreFailure(
      "foreign",
      `${folder} is not Flotilla's, but this release keeps its log there: move it away, then start the node again`,
    );
  }
  await rm(folder, { recursive: true, force: true });
}

/** Gives a directory of an older format its folder `log/`. */
export async function migrate(
  path: string,
  state: Database,
  identity: StoredIdentity,
  space: DiskSpace,
  writeBufferBytes: number,
): Promise<void> {
  const folder = join(path, "log");
  if (!(await hasJournal(state)) && existsSync(join(folder, "CURRENT"))) {
    // The directory was migrated before, and flotilla.json was restored from an older backup.
    return;
  }
  const copy = (): Promise<void> =>
    copyJournal(state, folder, instanceRecord(identity), writeBufferBytes);
  await copy().catch(async (error: unknown) => {
    if (!(error instanceof StoreFailure) || error.code !== "disk_full") {
      throw error;
    }
    await space.freeReserve();
    await copy();
  });
}
