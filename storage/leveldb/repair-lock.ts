import { rm } from "node:fs/promises";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { codeOf } from "../../cluster/errors.ts";
import { StoreFailure } from "../disk/failure.ts";
import { LevelDatabase } from "../disk/level-database.ts";
import { type LevelManifest, readManifest } from "./level-manifest.ts";

/** Returns the error for a store that another start has changed since this one checked it. */
export function overtaken(path: string): StoreFailure {
  return new StoreFailure(
    "locked",
    `another process has changed ${path} during this start: start only one node with this directory`,
  );
}

/**
 * Runs a change to the files of a closed store. Throws StoreFailure `locked` if another process
 * uses or repairs the store, or has changed it since `manifest` was read.
 */
export async function withRepairLock(
  store: string,
  manifest: LevelManifest,
  change: () => Promise<void>,
): Promise<void> {
  // Node has no file locks, and LevelDB locks only an open store. So an empty one is the lock.
  const folder = join(store, "repair");
  const open = (): Promise<LevelDatabase> => LevelDatabase.open(folder, { createIfMissing: true });
  const remove = (): Promise<void> => rm(folder, { recursive: true, force: true });
  const lock = await open().catch((error: unknown) => {
    if (codeOf(error) === "locked") {
      throw error;
    }
    return remove().then(open);
  });
  try {
    await LevelDatabase.checkUnused(store);
    if (!isDeepStrictEqual(await readManifest(store), manifest)) {
      throw overtaken(store);
    }
    await change();
  } finally {
    await lock.close();
    await remove();
  }
}
