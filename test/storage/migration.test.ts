import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdir, readFile, realpath, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { lowestServedLevel } from "../../cluster/feature-level.ts";
import { NodeId } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { type Database, type KeyRange, pairsOf } from "../../storage/disk/database.ts";
import { journalRange, recordKind } from "../../storage/disk/keys.ts";
import { LevelDatabase } from "../../storage/disk/level-database.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { type RecordedDirectory, unpack } from "../releases/directory.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { buildDiskShim } from "./disk-shim.ts";
import { forgetUnsynced } from "./unsynced.ts";

const states = { gte: Uint8Array.of(recordKind.applied), lt: Uint8Array.of(0xff) };

for (const release of ["200dab47", "5aaf3e4c"]) {
  test(`the migration of a directory of ${release} survives a power failure at every sync (seed ${seed})`, async (context) => {
    const random = new Prng(seed);
    const parent = await realpath(await temporaryDirectory(context));
    const shim = buildDiskShim(context, parent);
    if (shim === null) {
      context.skip("no compiler, or not Linux");
      return;
    }
    const [path, ledger] = [join(parent, "data"), join(parent, "ledger")];
    await restore(release, path);
    const before = await withOldStore(path, async (store) => ({
      journal: await recordsOf(store, journalRange),
      states: await recordsOf(store, states),
      shards: await new DatabaseLogStore(store, null).recover(),
    }));
    assert.ok(before.journal.length > 0 && before.shards.length > 1);
    const formats = new Set<number>();
    for (let sync = 1, isKilled = true; isKilled; sync++) {
      await writeFile(ledger, await restore(release, path));
      isKilled = await migrate(path, {
        LD_PRELOAD: shim,
        SHIM_LEDGER: ledger,
        SHIM_KILL: String(sync),
      });
      for (const folder of [join(path, "store"), join(path, "log")].filter(existsSync)) {
        await forgetUnsynced(folder, ledger, random);
      }
      const { format } = await identityOf(path);
      formats.add(format);
      if (format < 4) {
        const journal = await withOldStore(path, (store) => recordsOf(store, journalRange));
        assert.deepEqual(journal, before.journal, `sync ${sync}: the old release needs its log`);
      }
      const after = await contentsOf(path);
      assert.deepEqual(after, { ...before, journal: [] }, `sync ${sync}`);
    }
    assert.equal(formats.size, 2, "kills must come before and after the change of the format");
  });
}

test("a migrated directory has a format and a feature level that both releases refuse", async (context) => {
  const path = await oldDirectory(context, "200dab47");
  await contentsOf(path);
  const { format, featureLevel } = await identityOf(path);
  assert.deepEqual({ format, featureLevel }, { format: 4, featureLevel: lowestServedLevel });
});

test("the migration does not copy the state", async (context) => {
  const path = await oldDirectory(context);
  const directory = await open(path);
  context.after(() => directory.close());
  assert.deepEqual(await recordsOf(directory.log, states), []);
});

test("the log survives if flotilla.json is restored from before the migration", async (context) => {
  const path = await oldDirectory(context);
  const identity = await readFile(join(path, "flotilla.json"));
  const migrated = await contentsOf(path);
  await writeFile(join(path, "flotilla.json"), identity);
  assert.deepEqual(await contentsOf(path), migrated);
});

for (const file of ["log", "log/flotilla.log"]) {
  test(`an operator's file ${file} prevents the migration, and is not deleted`, async (context) => {
    const path = await oldDirectory(context);
    await mkdir(join(path, file, ".."), { recursive: true });
    await writeFile(join(path, file), "mine");
    await assert.rejects(open(path), { code: "foreign", message: /move it away/ });
    assert.equal(await readFile(join(path, file), "utf8"), "mine");
    assert.equal((await identityOf(path)).format, 3);
  });
}

async function oldDirectory(context: TestContext, release = "5aaf3e4c"): Promise<string> {
  const path = await temporaryDirectory(context);
  await restore(release, path);
  return path;
}

/** Replaces `path` by the release's directory. Returns a ledger in which its files are synced. */
async function restore(release: string, path: string): Promise<string> {
  const recorded = join(import.meta.dirname, `../releases/recorded/${release}.directory.json`);
  const { files } = JSON.parse(await readFile(recorded, "utf8")) as RecordedDirectory;
  await rm(path, { recursive: true, force: true });
  await unpack(files, path);
  let ledger = "";
  for (const name of Object.keys(files)) {
    const { length } = await readFile(join(path, name));
    ledger += `${length} ${length} ${join(path, name)}\n`;
  }
  return ledger;
}

/** Opens the directory in another process. Returns whether that process was killed. */
async function migrate(path: string, environment: NodeJS.ProcessEnv): Promise<boolean> {
  const worker = join(import.meta.dirname, "migration-worker.ts");
  const child = spawn(process.execPath, [worker, path, (await identityOf(path)).nodeId], {
    stdio: "inherit",
    env: { ...process.env, ...environment, NODE_COMPILE_CACHE: join(path, "..", "cache") },
  });
  await once(child, "exit");
  assert.ok(child.signalCode === "SIGKILL" || child.exitCode === 0);
  return child.signalCode === "SIGKILL";
}

async function identityOf(
  path: string,
): Promise<{ format: number; featureLevel?: number; nodeId: string }> {
  return JSON.parse(await readFile(join(path, "flotilla.json"), "utf8"));
}

async function open(path: string): Promise<DataDirectory> {
  const nodeId = NodeId((await identityOf(path)).nodeId);
  return DataDirectory.open({ path, nodeId, clusterId: null });
}

/** Opens the directory. `journal` has the turns that are left in the database of the state. */
async function contentsOf(path: string): Promise<object> {
  const directory = await open(path);
  try {
    const { database, databases, turnMarker, damage } = directory;
    const shards = await new DatabaseLogStore(databases, turnMarker, undefined, damage).recover();
    const journal = await recordsOf(database, journalRange);
    return { journal, states: await recordsOf(database, states), shards };
  } finally {
    await directory.close();
  }
}

async function withOldStore<T>(path: string, use: (store: Database) => Promise<T>): Promise<T> {
  const store = await LevelDatabase.open(join(path, "store"), { createIfMissing: false });
  return use(store).finally(() => store.close());
}

async function recordsOf(database: Database, range: KeyRange): Promise<readonly string[]> {
  const records: string[] = [];
  for await (const pair of pairsOf(database, range)) {
    records.push(pair.map((bytes) => Buffer.from(bytes).toString("base64")).join(" "));
  }
  return records;
}
