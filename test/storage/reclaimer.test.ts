import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFile, readdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { DiskSpace } from "../../storage/directory/disk-space.ts";
import { tablePath } from "../../storage/leveldb/table-checker.ts";
import { pairsOf } from "../../storage/disk/database.ts";
import { GarbageMap, spansMax } from "../../storage/disk/garbage-map.ts";
import { LevelDatabase } from "../../storage/disk/level-database.ts";
import { rangesToCompact, slicesOf } from "../../storage/upkeep/compaction-plan.ts";
import { Reclaimer } from "../../storage/upkeep/reclaimer.ts";
import { scrubTables } from "../../storage/upkeep/scrub.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const MB = 1_000_000;
const rowBytes = 4000;
const rows = 6000;
const everything = { gte: new Uint8Array(0), lt: Uint8Array.of(0xff) };

const keyOf = (row: number): Buffer => Buffer.from(`row ${String(row).padStart(8, "0")}`);

async function listOf<Item>(items: AsyncIterable<Item>): Promise<Item[]> {
  const list: Item[] = [];
  for await (const item of items) {
    list.push(item);
  }
  return list;
}

/** Returns a database with 24 MB. Unless `isSettled`, its newest rows are only in LevelDB's log. */
async function filled(context: TestContext, isSettled = true) {
  const directory = await temporaryDirectory(context);
  const open = async () => {
    const options = { createIfMissing: true, writeBufferBytes: 64 * MB };
    const database = await LevelDatabase.open(join(directory, "store"), options);
    context.after(() => database.close());
    const reclaimer = new Reclaimer(database, await DiskSpace.open(directory));
    await reclaimer.load();
    const run = {
      compactedBytes: 0,
      pause: () => Promise.resolve(),
      onSlice: (bytes: number) => void (run.compactedBytes += bytes),
    };
    return { database, reclaimer, run, open };
  };
  const opened = await open();
  await change(opened.database, () => randomBytes(rowBytes));
  if (isSettled) {
    await opened.reclaimer.compactAll({ ...opened.run, onSlice() {} });
  }
  return opened;
}

/** Writes a value for each row. Null deletes the row, and undefined leaves it alone. */
async function change(
  database: LevelDatabase,
  valueOf: (row: number) => Buffer | null | undefined,
) {
  const batch = database.batch();
  for (let row = 0; row < rows; row++) {
    const value = valueOf(row);
    if (value === null) {
      batch.del(keyOf(row));
    } else if (value !== undefined) {
      batch.put(keyOf(row), value);
    }
  }
  await batch.write(false);
}

test("a deleted range returns its space, and the rest is not compacted", async (context) => {
  const { database, reclaimer, run } = await filled(context);
  await change(database, (row) => (row >= 2000 && row < 3500 ? null : undefined));
  await reclaimer.reclaim(run);
  assert.ok((await reclaimer.sizeBytes()) < 19 * MB);
  assert.ok(run.compactedBytes < 12 * MB, `${run.compactedBytes} bytes were compacted`);
  assert.equal((await listOf(pairsOf(database, everything))).length, rows - 1500);

  run.compactedBytes = 0;
  await reclaimer.reclaim(run);
  assert.equal(run.compactedBytes, 0);
});

test("on a nearly full disk, no step of a compaction copies the whole store", async (context) => {
  const { database } = await filled(context);
  const space = await DiskSpace.open(database.path);
  Object.assign(space.limits, { lowBytes: 16 * MB });
  // One new table spans all others, as when keys are appended between two that change often.
  const batch = database.batch();
  ["a", "z"].forEach((key) => batch.put(Buffer.from(key), Buffer.from("new")));
  await batch.write(false);
  const log = () => readFile(join(database.path, "LOG"), "utf8");
  const before = (await log()).length;
  await new Reclaimer(database, space).freeAllSpace();
  const outputs = [...(await log()).slice(before).matchAll(/Compacted .* => (\d+) bytes/g)];
  assert.ok(outputs.length > 0);
  assert.ok(Math.max(...outputs.map(([, bytes]) => Number(bytes))) < 12 * MB, outputs.join("\n"));
});

test("rows that are deleted before they reach a table return their space", async (context) => {
  const { database, reclaimer, run } = await filled(context, false);
  await change(database, () => null);
  await reclaimer.reclaim(run);
  assert.ok((await reclaimer.sizeBytes()) < MB);
});

test("a cleared range returns its space after a restart", async (context) => {
  const first = await filled(context);
  await first.database.clear(everything);
  await first.reclaimer.save();
  await first.database.close();
  const { reclaimer, run } = await first.open();
  await reclaimer.reclaim(run);
  assert.ok((await reclaimer.sizeBytes()) < MB);
});

test("a few scattered deletions wait for a requested compaction", async (context) => {
  const { database, reclaimer, run } = await filled(context);
  const before = await reclaimer.sizeBytes();
  await change(database, (row) => (row % 100 === 0 ? null : undefined));
  await reclaimer.reclaim(run);
  assert.equal(run.compactedBytes, 0);
  await reclaimer.compactAll(run);
  assert.ok((await reclaimer.sizeBytes()) < before - 50 * rowBytes);
});

test("the files that an iterator has kept go when it is closed", async (context) => {
  const { database, reclaimer, run } = await filled(context);
  const tableFiles = async () => (await readdir(database.path)).filter((it) => it.endsWith(".ldb"));
  const iterator = database.iterate(everything, { isLasting: true });
  await change(database, () => null);
  await reclaimer.compactAll(run);
  assert.ok((await tableFiles()).length > 5);
  assert.equal((await iterator.next(1))[0]?.[1].length, rowBytes);
  let pauses = 0;
  await reclaimer.reclaim({
    ...run,
    pause: async () => (++pauses === 3 ? iterator.close() : undefined),
  });
  assert.equal((await tableFiles()).length, database.tables.list().length);
  assert.ok((await reclaimer.sizeBytes()) < MB);
});

test("scrubbing reports a damaged table with its keys, but no replaced table", async (context) => {
  const { database, reclaimer, run } = await filled(context);
  const pass = scrubTables(database);
  await pass.next();
  await reclaimer.compactAll(run);
  assert.deepEqual(await listOf(pass), []);

  const [victim, ...others] = database.tables.list();
  assert.ok(victim !== undefined && others.length > 5);
  await writeFile(tablePath(database.path, victim), "damage", { flag: "r+" });
  const steps = await listOf(scrubTables(database));
  assert.equal(steps.length, others.length + 1);
  const [found, ...more] = steps.flatMap(({ damage }) => damage ?? []);
  assert.deepEqual(more, []);
  assert.match(found?.why ?? "", /wrong checksum/);
  assert.deepEqual(
    found?.keys.map(({ gte }) => Buffer.from(gte)),
    [keyOf(0)],
  );
});

/** Returns the size of a range in a store of 100 GB, whose 10^8 rows have 1000 bytes each. */
function hugeSize({ gte, lt }: { gte: Uint8Array; lt: Uint8Array }): Promise<number> {
  const rank = (key: Uint8Array): number => {
    let low = 0;
    let high = 1e8;
    while (low < high) {
      const middle = Math.floor((low + high) / 2);
      [low, high] = Buffer.compare(keyOf(middle), key) < 0 ? [middle + 1, high] : [low, middle];
    }
    return low;
  };
  return Promise.resolve(1000 * (rank(lt) - rank(gte)));
}

test(`of 100 GB, only the ranges with many deletions are compacted (seed ${seed})`, async () => {
  const random = new Prng(seed);
  const garbage = new GarbageMap(
    () => 1000,
    () => random.range(0, 1e6) / 1e6,
  );
  for (let row = 0; row < 20_000; row++) {
    garbage.deleting(keyOf(random.range(0, 1e8)));
    for (let shard = 0; shard < 8; shard++) {
      garbage.deleting(keyOf(shard * 1e7 + row));
    }
  }
  assert.ok(garbage.spans().length <= spansMax);
  const ranges = await rangesToCompact(garbage.spans(), hugeSize, {
    share: 0.1,
    gainBytes: 4 * MB,
  });
  const sizes = await Promise.all(ranges.map(hugeSize));
  const total = sizes.reduce((sum, bytes) => sum + bytes, 0);
  assert.ok(total > 150 * MB && total < 250 * MB, `${total} bytes for 160 MB of garbage`);
});

test(`values that were replaced by tiny ones count as garbage (seed ${seed})`, () => {
  const random = new Prng(seed);
  const garbage = new GarbageMap(
    () => 1000,
    () => random.range(0, 1e6) / 1e6,
  );
  for (let row = 0; row < 200_000; row++) {
    garbage.putting(keyOf(row), row % 2 === 0 ? 0 : 900);
  }
  assert.ok(Math.abs(garbage.addedBytes - 100 * MB) < 30 * MB);
});

test("slices cover their range without gaps, and keep their limit", async () => {
  const slices = await listOf(slicesOf(everything, hugeSize, 10_000 * MB));
  assert.deepEqual(
    [...slices.map(({ gte }) => gte), everything.lt],
    [everything.gte, ...slices.map(({ lt }) => lt)],
  );
  assert.ok(slices.length <= 20 && slices.every(({ bytes }) => bytes <= 10_000 * MB));
  const single = await listOf(
    slicesOf(
      everything,
      ({ gte, lt }) =>
        Promise.resolve(
          Buffer.compare(gte, keyOf(1)) <= 0 && Buffer.compare(keyOf(1), lt) < 0 ? 1000 : 0,
        ),
      10,
    ),
  );
  assert.equal(single.filter(({ bytes }) => bytes > 0).length, 1);
});
