import assert from "node:assert/strict";
import { mkdir, mkdtemp, readdir, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import type { Database } from "../../storage/disk/database.ts";
import { LevelDatabase, type LevelDatabaseOptions } from "../../storage/disk/level-database.ts";
import { LostRanges } from "../../storage/disk/lost-ranges.ts";
import { TableReader } from "../../storage/leveldb/table-reader.ts";

/** A test, or a drill, which cleans up at its end, in the order of the calls of `after`. */
export interface Owner {
  after(end: () => unknown): void;
}

/** Creates a directory that is removed at the end of the test, after all that may write to it. */
export async function temporaryDirectory(context: Owner): Promise<string> {
  const path = await mkdtemp(join(tmpdir(), "flotilla-storage-"));
  // The outer hook only puts the removal behind the hooks that stop the test's programs.
  context.after(() => context.after(() => rm(path, { recursive: true, force: true })));
  return path;
}

/** Opens a LevelDB that is read like the state of a node. */
export async function openWithReader(
  store: string,
  options: LevelDatabaseOptions = { createIfMissing: true },
): Promise<LevelDatabase> {
  await mkdir(store, { recursive: true });
  const damage = { lost: new LostRanges(), copied: () => {} };
  const reader = new TableReader({ store, damage, copyBytesMax: 8e6, filesMax: 16, onSplit() {} });
  const database = await LevelDatabase.open(store, { ...options, reader });
  await reader.attach();
  return database;
}

/** Opens a LevelDB that is closed and removed at the end of the test. */
export async function temporaryLevel(
  context: TestContext,
  open = openWithReader,
): Promise<Database> {
  const path = await temporaryDirectory(context);
  const database = await open(join(path, "store"), { createIfMissing: true });
  context.after(() => database.close());
  return database;
}

/** Returns the running processes whose TMPDIR is in this folder. Finds them only on Linux. */
export async function processesUsing(folder: string): Promise<readonly number[]> {
  const names = process.platform === "linux" ? await readdir("/proc") : [];
  const found: number[] = [];
  for (const pid of names.map(Number).filter(Number.isInteger)) {
    const variables = await readFile(`/proc/${pid}/environ`, "utf8").catch(() => "");
    if (variables.includes(`TMPDIR=${folder}`)) {
      found.push(pid);
    }
  }
  return found;
}

/** Checks that the programs with this temporary folder have left no process and no file. */
export async function assertNothingLeft(folder: string): Promise<void> {
  assert.deepEqual(await processesUsing(folder), []);
  assert.deepEqual(await readdir(folder), []);
}
