import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import fs, { readdirSync, readFileSync } from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { pairsOf } from "../../storage/disk/database.ts";
import { allKeys } from "../../storage/disk/key-ranges.ts";
import { TableMap } from "../../storage/leveldb/table-map.ts";
import { sizeOfFiles } from "../../server/telemetry/directory-size.ts";
import type { LevelDatabase } from "../../storage/disk/level-database.ts";
import { Level } from "../../storage/disk/level.ts";
import { until } from "../support/eventually.ts";
import { Prng } from "../support/prng.ts";
import { temporaryDirectory } from "../support/temporary.ts";

/* A store with tiny buffers has as many levels as one with millions of keys. */

const rows = 20_000;
const keyOf = (row: number): Buffer => Buffer.from(` user/${Math.imul(row, 2654435761) >>> 0}`);
const users = { gte: Buffer.from(" user/"), lt: Buffer.from(" user0") };

async function openStore(context: TestContext) {
  const path = join(await temporaryDirectory(context), "data");
  const options = { path, nodeId: NodeId("n1"), clusterId: null, writeBufferBytes: 256 * 1024 };
  const directory = await DataDirectory.open(options);
  return { directory, level: directory.levels.state };
}

async function write(level: LevelDatabase, keys: readonly Buffer[], bytes = 200): Promise<void> {
  const batch = level.batch();
  keys.forEach((key) => batch.put(key, randomBytes(bytes)));
  await batch.write(false);
}

/** Opens a store whose rows are in a deep level, under three tables that span all keys. */
async function layeredStore(context: TestContext) {
  const { directory, level } = await openStore(context);
  await write(
    level,
    Array.from({ length: rows }, (_, row) => keyOf(row)),
  );
  await level.tables.compact();
  for (let layer = 0; layer < 3; layer++) {
    await write(
      level,
      Array.from({ length: 100 }, (_, at) => keyOf(100 * layer + at)),
    );
    await level.tables.flush();
  }
  return { directory, level };
}

/** Resolves to the bytes that compactions have written, after those that are due have ended. */
async function compactedBytes(level: LevelDatabase): Promise<number> {
  // LevelDB has one thread for both, so a flush waits for the compaction in progress.
  await level.tables.flush();
  await level.tables.flush();
  const lines = readFileSync(join(level.path, "LOG"), "utf8").matchAll(/Compacted .* (\d+) bytes/g);
  return lines.reduce((sum, [, bytes]) => sum + Number(bytes), 0);
}

test("reads of stored and of missing keys write nothing", async (context) => {
  const { directory, level } = await layeredStore(context);
  const before = await compactedBytes(level);
  for (let row = 0; row < 2 * rows; row++) {
    assert.equal(level.getSync(keyOf(row))?.length, row < rows ? 200 : undefined);
  }
  assert.equal((await compactedBytes(level)) - before, 0);
  await directory.close();
});

test("reading ahead writes nothing either, and reads one block for a stored key", async (context) => {
  const { directory, level } = await layeredStore(context);
  const before = await compactedBytes(level);
  directory.reader.follow();
  const { mock } = context.mock.method(TableMap.prototype, "handleOf");
  const asked = ["hasMany", "getMany", "iterator"].map((name) =>
    context.mock.method(Level.prototype, name),
  );
  assert.ok(
    await level.readAhead.load(Array.from({ length: 1000 }, (_, row) => keyOf(rows + row))),
  );
  assert.ok(mock.callCount() < 200, "few missing keys pass a filter");
  mock.resetCalls();
  assert.ok(await level.readAhead.load(Array.from({ length: 1000 }, (_, row) => keyOf(row))));
  assert.equal(mock.callCount(), 1000);
  assert.deepEqual(
    asked.map((method) => method.mock.callCount()),
    [0, 0, 0],
  );
  assert.equal((await compactedBytes(level)) - before, 0);
  await directory.close();
});

test("nearly all new keys are known to be missing without a file", async (context) => {
  const { directory, level } = await layeredStore(context);
  const keys = Array.from({ length: 2 * rows }, (_, row) => keyOf(row));
  keys.forEach((key) => level.getSync(key));
  assert.equal(keys.slice(0, rows).filter((key) => directory.database.lacks(key)).length, 0);
  assert.ok(keys.slice(rows).filter((key) => directory.database.lacks(key)).length > 0.9 * rows);
  await directory.close();
});

test("puts that read their old rows write no more than blind puts", async (context) => {
  const written: number[] = [];
  for (const readsPerPut of [0, 5]) {
    const { directory, level } = await layeredStore(context);
    const random = new Prng(1);
    const anyKey = () => keyOf(random.range(0, rows));
    const before = await compactedBytes(level);
    for (let round = 0; round < 20; round++) {
      for (let read = 0; read < 10 * readsPerPut; read++) {
        level.getSync(anyKey());
      }
      await write(level, Array.from({ length: 10 }, anyKey));
    }
    written.push((await compactedBytes(level)) - before);
    await directory.close();
  }
  // The last flush makes four tables in level 0, which LevelDB may merge. The store has 4 MB.
  assert.ok(Math.max(...written) < 1e6, String(written));
});

test("LevelDB is asked for no key and no range", async (context) => {
  const { directory, level } = await layeredStore(context);
  await write(level, [keyOf(1), keyOf(rows)]);
  const asked = ["getSync", "iterator"].map((name) => context.mock.method(Level.prototype, name));
  for (let row = 0; row <= rows; row++) {
    assert.ok(level.getSync(keyOf(row)) !== undefined);
  }
  assert.equal((await Array.fromAsync(pairsOf(level, users))).length, rows + 1);
  assert.deepEqual(
    asked.map(({ mock }) => mock.callCount()),
    [0, 0],
  );
  await directory.close();
});

test("a scan keeps the replaced tables of its own range, until it is closed", async (context) => {
  const { directory, level } = await layeredStore(context);
  const kept = () => readdirSync(join(level.path, "held")).length - level.tables.list().length;
  const scans = [users, users, { gte: Buffer.from("x"), lt: allKeys.lt }].map((it) =>
    level.iterate(it),
  );
  await level.tables.compact();
  await level.tables.flush();
  const [tables, bytes] = [kept(), await sizeOfFiles(level.path)];
  assert.ok(tables >= 4);
  await scans[0].close();
  assert.equal((await scans[1].next(100)).length, 100);
  assert.equal(kept(), tables);
  await scans[1].close();
  await until("the tables are deleted", () => kept() === 0);
  assert.ok((await sizeOfFiles(level.path)) < 0.7 * bytes);
  await scans[2].close();
  await directory.close();
});

test("a scan lets other work run behind many deleted keys, and on a cold disk", async (context) => {
  const { directory, level } = await layeredStore(context);
  const batch = level.batch();
  Array.from({ length: rows }, (_, row) => batch.del(keyOf(row)));
  await batch.write(false);
  // Each look at the clock takes a millisecond.
  let nowMs = performance.now();
  context.mock.method(performance, "now", () => nowMs++);
  for (const [isCold, reverse] of [
    [false, false],
    [false, true],
    [true, false],
    [true, true],
  ]) {
    context.mock.getter(level.readAhead, "isCold", () => isCold);
    const { mock } = context.mock.method(TableMap.prototype, "handleOf");
    const iterator = level.iterate(users, { reverse });
    let [passes, pairs] = [0, null];
    void iterator.next(1).then((found) => (pairs = found));
    for (; pairs === null; passes++) {
      await new Promise(setImmediate);
    }
    assert.deepEqual(pairs, []);
    assert.ok(passes > rows / 200, `${passes} passes`);
    assert.equal(mock.callCount() > 0, isCold, "blocks are read ahead");
    mock.restore();
    await iterator.close();
  }
  await directory.close();
});

test("on a busy machine, replaced tables do not pile up, and reads do not look at them", async (context) => {
  const { directory, level } = await openStore(context);
  const random = new Prng(1);
  const { mock } = context.mock.method(fs, "readSync");
  syncBuiltinESMExports();
  context.after(syncBuiltinESMExports);
  const sleeper = new Int32Array(new SharedArrayBuffer(4));
  let [replacedMax, readsMax] = [0, 0];
  for (let round = 0; round < 150; round++) {
    // Each write fills a buffer, and the event loop makes few passes while LevelDB works.
    const keys = Array.from({ length: 40 }, () => keyOf(random.range(0, 500)));
    const written = write(level, keys, 4000);
    Atomics.wait(sleeper, 0, 0, 5);
    await written;
    directory.reader.follow();
    const links = fs.globSync(join(level.path, "held/*")).length;
    replacedMax = Math.max(replacedMax, links - level.tables.list().length);
    level.getSync(keyOf(rows));
    mock.resetCalls();
    for (let row = 0; row < 100; row++) {
      level.getSync(keyOf(row));
    }
    readsMax = Math.max(readsMax, mock.callCount() / 100);
  }
  mock.restore();
  // At most eight flushes and compactions wait, and a compaction of this store has 14 inputs.
  assert.ok(replacedMax <= 60, `${replacedMax} replaced tables`);
  assert.ok(readsMax <= 2, `${readsMax} reads of files for a key`);
  await directory.close();
});
