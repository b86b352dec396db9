import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import fs, { readFileSync } from "node:fs";
import { cp, open, readdir, readFile } from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { basename, join } from "node:path";
import { test, type TestContext } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { footerBytes, tablePath } from "../../storage/leveldb/table-checker.ts";
import { type Database, type KeyRange, pairsOf } from "../../storage/disk/database.ts";
import { DamagedRead } from "../../storage/disk/lost-ranges.ts";
import { Prng } from "../support/prng.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { flush, writtenByEarlierRelease } from "./earlier-release.ts";

const rows = 60;
const keyOf = (row: number): Buffer => Buffer.from(`\x20${"ab".repeat(row % 4 ? 1 : 70)}-${row}`);
const all: KeyRange = { gte: Buffer.of(0x20), lt: Buffer.of(0x21) };

/** Returns a value that LevelDB compresses only if `isDull`. */
function valueOf(text: string, isDull: boolean): Buffer {
  const hash = createHash("shake256", { outputLength: 300 }).update(text).digest();
  return isDull ? Buffer.alloc(300, hash.subarray(0, 30)) : hash;
}

/** Opens a store with two tables. The newer one replaces or deletes two thirds of the rows. */
async function twoTables(context: TestContext, isDull = false) {
  const options = {
    path: join(await temporaryDirectory(context), "data"),
    nodeId: NodeId("n1"),
    clusterId: null,
  };
  const directory = await DataDirectory.open(options);
  const level = directory.levels.state;
  const expected = new Map<number, Buffer>();
  for (const round of [0, 1]) {
    const batch = level.batch();
    for (let row = 0; row < rows; row++) {
      if (round === 1 && row % 3 === 1) {
        expected.delete(row);
        batch.del(keyOf(row));
      } else if (round === 0 || row % 3 === 0) {
        expected.set(row, valueOf(`${round} ${row}`, isDull));
        batch.put(keyOf(row), valueOf(`${round} ${row}`, isDull));
      }
    }
    await batch.write(true);
    await level.tables.flush();
  }
  const newer = level.tables
    .list()
    .reduce((one, other) => (one.number > other.number ? one : other));
  return { options, directory, level, expected, path: tablePath(level.path, newer) };
}

async function flip(path: string, at: number, bit = 0): Promise<void> {
  await using file = await open(path, "r+");
  const { buffer } = await file.read(Buffer.alloc(1), 0, 1, at);
  await file.write(Buffer.of(buffer.readUInt8(0) ^ (1 << bit)), 0, 1, at);
}

async function unlessDamaged(check: () => unknown): Promise<number> {
  try {
    await check();
    return 0;
  } catch (error) {
    assert.ok(error instanceof DamagedRead, String(error));
    return 1;
  }
}

async function keysIn(database: Database, range: KeyRange): Promise<readonly string[]> {
  return (await Array.fromAsync(pairsOf(database, range))).map(([key]) => hex(key));
}

/** Like `keysIn` for all keys, in the way of a count. */
async function namesIn(database: Database): Promise<readonly string[]> {
  const iterator = database.iterate(all, { keysOnly: true, namesAfter: all.gte });
  const keys: string[] = [];
  try {
    for (let names; (names = await iterator.nextNames?.(7))?.length;) {
      keys.push(...names.map((name) => hex(Buffer.from(`\x20${name}`, "latin1"))));
    }
    return keys;
  } finally {
    await iterator.close();
  }
}

function hex(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString("hex");
}

test("a flipped bit anywhere in a table gives right answers or errors", async (context) => {
  const random = new Prng(1);
  let errors = 0;
  for (let round = 0; round < 16; round++) {
    const { directory, level, expected, path } = await twoTables(context, round % 4 === 0);
    const bytes = await readFile(path);
    // Most bytes are values, so aim at keys with their sequence numbers, and at filter and index.
    const key = bytes.indexOf(`-${3 * random.between(1, 19)}`);
    const isInKey = round % 2 === 1 && key > 0;
    const at = isInKey
      ? key + (round % 4 === 1 ? 1 : random.between(0, 11))
      : bytes.length - random.between(1, 400);
    await flip(path, round % 8 === 0 ? random.between(0, 999) : at, random.between(0, 7));
    const listed = [...expected.keys()].map((row) => hex(keyOf(row))).sort();
    const list = async () => assert.deepEqual(await keysIn(level, all), listed);
    const count = async () => assert.deepEqual(await namesIn(level), listed);
    errors += isInKey && at < key + 2 ? await unlessDamaged(round % 8 === 1 ? list : count) : 0;
    for (let row = 0; row < rows; row++) {
      errors += await unlessDamaged(() => {
        const found = level.getSync(keyOf(row));
        const wanted = expected.get(row);
        assert.equal(found && hex(found), wanted && hex(wanted), `round ${round}, row ${row}`);
      });
    }
    errors += await unlessDamaged(count);
    errors += await unlessDamaged(list);
    assert.equal(level.failure, null);
    await directory.close();
  }
  assert.ok(errors > 0);
});

test("a read of names alone notices a damaged key", async (context) => {
  const { directory, level, path } = await twoTables(context);
  await flip(path, (await readFile(path)).indexOf("-12") + 1);
  await assert.rejects(namesIn(level), DamagedRead);
  await directory.close();
});

test("every read is verified, however busy the store is", async (context) => {
  const { directory, level, path } = await twoTables(context);
  for (let read = 0; read < 20_000; read++) {
    level.getSync(keyOf(0));
  }
  // A bit of the newest version's key changes, so LevelDB finds the older version.
  await flip(path, (await readFile(path)).indexOf(valueOf("1 57", false)) - 9, 6);
  assert.throws(() => level.getSync(keyOf(57)), DamagedRead);
  await directory.close();
});

test("each scan verifies its blocks, however recently another one has", async (context) => {
  const { directory, level, path } = await twoTables(context);
  await keysIn(level, all);
  await flip(path, (await readFile(path)).indexOf(valueOf("1 57", false)));
  await assert.rejects(keysIn(level, all), DamagedRead);
  await directory.close();
});

test("a key is taken from the bytes that were verified", async (context) => {
  const { directory, level, expected, path } = await twoTables(context);
  assert.ok(level.getSync(keyOf(57)) !== undefined);
  await flip(path, (await readFile(path)).indexOf(valueOf("1 57", false)));
  assert.deepEqual(level.getSync(keyOf(57)), expected.get(57));
  level.getSync(keyOf(0));
  assert.throws(() => level.getSync(keyOf(57)), DamagedRead);
  await directory.close();
});

test("a table is verified although the next one has only versions of its last key", async (context) => {
  const options = await writtenByEarlierRelease(context, async (earlier) => {
    // A table ends after 2 MiB, even between two versions that snapshots keep.
    for (let version = 0; version < 4; version++) {
      await earlier.put(keyOf(1), valueOf("first", false));
      await earlier.put(keyOf(2), randomBytes(800_000));
      await flush(earlier);
      earlier.snapshot();
    }
    await earlier.compactRange(keyOf(1), keyOf(2));
  });
  const directory = await DataDirectory.open(options);
  const level = directory.levels.state;
  const files = level.tables.list().map((table) => tablePath(level.path, table));
  const file = files.find((each) => readFileSync(each).includes(valueOf("first", false))) ?? "";
  // The type of the newest record changes from a value to a deletion.
  await flip(file, (await readFile(file)).indexOf(valueOf("first", false)) - 8);
  assert.throws(() => level.getSync(keyOf(1)), DamagedRead);
  await directory.close();
});

test("only the damaged block is lost, even if it cannot be uncompressed", async (context) => {
  const { directory, level, expected, path } = await twoTables(context, true);
  const bytes = await readFile(path);
  await using file = await open(path, "r+");
  await file.write(
    Buffer.alloc(16, 0xff),
    0,
    16,
    bytes.indexOf(expected.get(9)?.subarray(0, 8) ?? "") - 20,
  );
  await assert.rejects(keysIn(level, all), DamagedRead);
  const [lost, ...others] = directory.damage.lost.all;
  assert.ok(lost !== undefined && others.length === 0);
  const isIntact = (key: string): boolean => key < hex(lost.gte) || key >= hex(lost.lt);
  const intact = [...expected.keys()].map((row) => hex(keyOf(row))).filter(isIntact);
  const before = await keysIn(level, { gte: all.gte, lt: lost.gte });
  const after = await keysIn(level, { gte: lost.lt, lt: all.lt });
  assert.ok(intact.length > 10);
  assert.deepEqual([...before, ...after], intact.sort());
  await directory.close();
});

test("damage that a compaction has copied stays an error, also after a restart", async (context) => {
  const { options, directory, level, path } = await twoTables(context);
  directory.reader.follow();
  await flip(path, (await readFile(path)).indexOf(valueOf("1 57", false)) - 9, 6);
  await level.tables.compact();
  assert.throws(() => level.getSync(keyOf(57)), DamagedRead);
  const held = await readdir(join(level.path, "held"));
  assert.equal(held.length, level.tables.list().length);
  await directory.close();
  // The compaction has also rewritten the records that a start needs.
  await assert.rejects(DataDirectory.open(options), /earlier damage has destroyed keys/);
});

test("a filter that is damaged after its first use hides no key", async (context) => {
  let nowMs = performance.now();
  context.mock.method(performance, "now", () => nowMs);
  for (let back = 30; back < 60; back += 10) {
    const { directory, level, expected, path } = await twoTables(context);
    // The reader and LevelDB have both loaded the table before the damage.
    assert.ok(level.getSync(keyOf(0)) !== undefined);
    const bytes = await readFile(path);
    await using file = await open(path, "r+");
    const end = bytes.indexOf("filter.leveldb");
    await file.write(Buffer.alloc(1), 0, 1, end - back);
    nowMs += 1001;
    for (let row = 0; row < rows; row++) {
      await unlessDamaged(() => {
        const found = level.getSync(keyOf(row));
        const wanted = expected.get(row);
        assert.equal(found && hex(found), wanted && hex(wanted));
      });
    }
    await directory.close();
  }
});

test("a footer that is damaged after the table's first use spoils no list and no compaction", async (context) => {
  const { directory, level, expected, path } = await twoTables(context);
  assert.ok(level.getSync(keyOf(0)) !== undefined);
  await flip(path, (await readFile(path)).length - footerBytes + 3);
  assert.equal((await keysIn(level, all)).length, expected.size);
  // LevelDB reads the footer whenever it opens the table.
  await level.tables.compact();
  assert.throws(() => level.getSync(keyOf(0)), DamagedRead);
  await directory.close();
});

test("an iterator notices damage to a table that a compaction has replaced", async (context) => {
  const { directory, level, path } = await twoTables(context);
  const iterator = level.iterate(all);
  await level.tables.compact();
  // The type of the record changes from a value to a deletion.
  const link = join(level.path, "held", String(Number(basename(path, ".ldb"))));
  await flip(link, (await readFile(link)).indexOf(valueOf("1 57", false)) - 8);
  await assert.rejects(iterator.next(rows), DamagedRead);
  await iterator.close();
  await directory.close();
});

test("damage that a compaction has copied just before a crash is found", async (context) => {
  const { options, directory, level, path } = await twoTables(context);
  directory.reader.follow();
  await flip(path, (await readFile(path)).indexOf(valueOf("1 57", false)) - 8);
  const { mock } = context.mock.method(directory.reader, "idle", async () => {});
  await level.tables.compact();
  const crashed = { ...options, path: `${options.path}-crashed` };
  await cp(options.path, crashed.path, { recursive: true });
  mock.restore();
  await directory.close();
  await assert.rejects(DataDirectory.open(crashed), /earlier damage has destroyed keys/);
});

/** The rows of one table. A row that begins with a minus is a deletion. */
type Table = readonly string[];

/** Opens a store with these tables. `file` is the path of the last one. */
async function withTables(context: TestContext, tables: readonly Table[]) {
  const path = join(await temporaryDirectory(context), "data");
  const directory = await DataDirectory.open({ path, nodeId: NodeId("n1"), clusterId: null });
  const level = directory.levels.state;
  await level.tables.flush();
  for (const table of tables) {
    const batch = level.batch();
    for (const row of table) {
      const key = Buffer.from(` ${row.replace("-", "")}`);
      if (row.startsWith("-")) {
        batch.del(key);
      } else {
        batch.put(key, Buffer.alloc(500, "v"));
      }
    }
    await batch.write(false);
    await level.tables.flush();
  }
  const [newest] = level.tables.list().toSorted((a, b) => b.number - a.number);
  const file = tablePath(level.path, newest);
  return { directory, level, file };
}

for (const [what, tables, damaged, bit, options] of [
  ["undoes no deletion", [["m/1", "m/2", "m/3", "p/x"], ["-m/2"], ["-p/x"]], "p/x", 4, {}],
  ["ends no list early", [["a/x", "m/1", "m/3"], ["a/x"]], "a/x", 4, { reverse: true }],
  ["adds no key to a count", [["m/1", "m/3", "o/x"], ["o/x"]], "o/x", 1, { keysOnly: true }],
] satisfies [string, Table[], string, number, object][]) {
  test(`a damaged key next to a range ${what}`, async (context) => {
    const { directory, level, file } = await withTables(context, tables);
    await flip(file, readFileSync(file).indexOf(damaged), bit);
    const iterator = level.iterate({ gte: Buffer.from(" m/"), lt: Buffer.from(" m0") }, options);
    const keys = (await iterator.next(10)).map(([key]) => String(key));
    assert.deepEqual(keys.sort(), [" m/1", " m/3"]);
    await iterator.close();
    await directory.close();
  });
}

test("the measuring of a deleted row verifies its block, too", async (context) => {
  // Only a random sample of the deletions is measured.
  context.mock.method(Math, "random", () => 0);
  const { directory, level, file } = await withTables(context, [["m/key"], ["-m/key", "m/a"]]);
  await flip(file, readFileSync(file).indexOf("key"), 4);
  level.garbage.deleting(Buffer.from(" m/a"));
  assert.ok(directory.damage.lost.all.length > 0);
  await directory.close();
});

test("copied damage that cannot be recorded stops the node, and is found at the next start", async (context) => {
  const { options, directory, level, path } = await twoTables(context);
  directory.reader.follow();
  await flip(path, (await readFile(path)).indexOf(valueOf("1 57", false)) - 8);
  context.mock.method(directory.damage, "copied", () => assert.fail("ENOSPC"));
  await level.tables.compact();
  assert.throws(() => level.getSync(keyOf(57)), DamagedRead);
  assert.throws(() => directory.reader.tick(), { code: "disk_full" });
  await directory.close();
  await assert.rejects(DataDirectory.open(options), /earlier damage has destroyed keys/);
});

const failingCalls = [
  ["linkSync", "EPERM"],
  ["linkSync", "ENOSPC"],
  ["mkdirSync", "ENOSPC"],
  ["openSync", "EMFILE"],
  ["openSync", "ENOMEM"],
  ["readSync", "ENOMEM"],
] as const;

for (const [call, code] of failingCalls) {
  for (const isDamaged of [true, false]) {
    const outcome = isDamaged ? "hides no damage" : "loses nothing";
    test(`a compaction ${outcome} if ${call} fails with ${code}`, async (context) => {
      const original = fs[call];
      const isLinking = call === "linkSync" || call === "mkdirSync";
      const fail = () => {
        context.mock.method(fs, call, (...all) => {
          const target = call === "readSync" ? new Error().stack : String(all[0]) + all[1];
          if (/held\b(?!-)|table-map/.test(target)) {
            throw Object.assign(new Error(code), { code });
          }
          return original(...all);
        });
        syncBuiltinESMExports();
      };
      const recover = () => {
        context.mock.restoreAll();
        syncBuiltinESMExports();
      };
      context.after(recover);
      if (isLinking) {
        fail();
      }
      const { options, directory, level, expected, path } = await twoTables(context);
      directory.reader.follow();
      if (isDamaged) {
        await flip(path, (await readFile(path)).indexOf(valueOf("1 57", false)) - 9, 6);
      }
      if (!isLinking) {
        fail();
      }
      await level.tables.compact();
      recover();
      if (isDamaged || !isLinking) {
        assert.throws(() => level.getSync(keyOf(57)), DamagedRead);
      }
      if (!isLinking) {
        assert.throws(() => directory.reader.tick(), new RegExp(code));
      }
      await directory.close();
      if (isDamaged) {
        return assert.rejects(DataDirectory.open(options), /earlier damage has destroyed keys/);
      }
      const again = await DataDirectory.open(options);
      assert.ok(expected.get(57).equals(again.levels.state.getSync(keyOf(57))));
      await again.close();
    });
  }
}
