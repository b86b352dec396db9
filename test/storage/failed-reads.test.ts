import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { test, type TestContext } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { NodeId } from "../../cluster/types.ts";
import { copyPage } from "../../storage/arcs/pages.ts";
import { dataRecords, namespaceRecords } from "../../storage/backup/shards/shard-records.ts";
import type { ShardRecords } from "../../storage/backup/shards/shard-records.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { type Database, type KeyRange, pairsOf } from "../../storage/disk/database.ts";
import { StoreFailure, storeFailure } from "../../storage/disk/failure.ts";
import { allKeys } from "../../storage/disk/key-ranges.ts";
import { endKey } from "../../storage/disk/keys.ts";
import { LevelDatabase } from "../../storage/disk/level-database.ts";
import { DamagedRead } from "../../storage/disk/lost-ranges.ts";
import { readManifest } from "../../storage/leveldb/level-manifest.ts";
import { OpenTables } from "../../storage/leveldb/open-tables.ts";
import { footerBytes, rootsOf, tablePath } from "../../storage/leveldb/table-checker.ts";
import { replayJournal } from "../../storage/log/journal-replay.ts";
import { findGenerations } from "../../storage/log/open-log.ts";
import { StateStore } from "../../storage/state/state-store.ts";
import { comparable } from "../support/comparable.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";
import { openWithReader, temporaryDirectory } from "../support/temporary.ts";
import { everything, NamespaceHarness, put } from "./namespace/harness.ts";

/* No read skips a table that it cannot open, or a block that it cannot read. */

/** Returns the second link to a table, through which the state is read. */
const linkOf = (path: string) =>
  join(dirname(path), "held", String(Number(basename(path, ".ldb"))));

const faults = {
  "cannot be opened": (path: string) =>
    [path, linkOf(path)].forEach((it) => rmSync(it, { force: true })),
  "cannot be read": (path: string) => {
    const content = readFileSync(path);
    const [meta] = rootsOf(content.subarray(-footerBytes), path);
    writeFileSync(path, content.fill(0xff, 0, meta.offset), { flag: "r+" });
  },
};

/** A null value is a deletion. */
type Table = readonly (readonly [key: Uint8Array, value: Uint8Array | null])[];

/** Writes a table, and returns its path. */
async function addTable(level: LevelDatabase, table: Table): Promise<string> {
  const batch = level.batch();
  table.forEach(([key, value]) => (value === null ? batch.del(key) : batch.put(key, value)));
  await batch.write(false);
  await level.tables.flush();
  const [newest] = level.tables.list().toSorted((a, b) => b.number - a.number);
  return tablePath(level.path, newest);
}

/** Returns a copy of a database in which every other record is in a table with a fault. */
async function copyWithFault(
  context: TestContext,
  source: Database,
  fault: (it: string) => void,
  open = openWithReader,
) {
  const path = await temporaryDirectory(context);
  const pairs = await Array.fromAsync(pairsOf(source, allKeys));
  const level = await LevelDatabase.open(path, { createIfMissing: true });
  const half = (rest: number) => pairs.filter((_, at) => at % 2 === rest);
  await addTable(level, half(0));
  const table = await addTable(level, half(1));
  await level.close();
  const reopened = await open(path, { createIfMissing: false });
  fault(table);
  return reopened;
}

const names = Array.from({ length: 3000 }, (_, at) => `k/${1000 + at}`);
const value = "v".repeat(100);

async function dataShard(): Promise<ShardHarness> {
  const shard = await ShardHarness.create();
  shard.clusterLevel = newestFeatureLevel;
  for (let at = 0; at < names.length; at += 500) {
    shard.apply(names.slice(at, at + 500).map((key) => plain(make.put(key, value))));
    await shard.persist();
  }
  shard.apply(names.slice(0, 50).map((name) => plain(make.acquire(`lock ${name}`, "owner"))));
  await shard.persist();
  return shard;
}

async function namespace(): Promise<NamespaceHarness> {
  const harness = await NamespaceHarness.create();
  names.forEach((name) => harness.run(put(name, value)));
  await harness.restart();
  return harness;
}

async function firstBlock(records: ShardRecords) {
  return records.next().finally(() => records.close());
}

function scan({ machine }: ShardHarness, mode?: "reverse" | "count", limit = 20) {
  const range = { start: bytes(""), end: null, limit, bytesMax: 1_000_000 };
  return machine.query({ type: "scan", ...range, keysOnly: false, mode });
}

/** The readers stop before the end of their range wherever they can. */
const shardReaders: Record<string, (shard: ShardHarness, context: TestContext) => unknown> = {
  "a list": (shard) => scan(shard),
  "a list of several steps, as in an export": (shard) => scan(shard, undefined, 1100),
  "a reverse list": (shard) => scan(shard, "reverse"),
  "a count": (shard) => scan(shard, "count", 1100),
  "a list of locks": ({ machine }) =>
    machine.query({ type: "locks", prefix: bytes(""), start: null, limit: 5 }),
  "the search of a queue": ({ machine }) => machine.freeKeys(bytes("k/"), 3, () => true),
  "a move of arcs": async (shard, context) => {
    const { mock } = context.mock.method(StateStore.prototype, "scan");
    await scan(shard).catch(() => null);
    const store = mock.calls[0]?.this;
    const source = { store, tables: new Map([[1, { table: 1 }]]), moves: () => true };
    return copyPage(source, { table: 0, key: bytes(""), change: 0 }, 0);
  },
  "a snapshot": async ({ machine }) => {
    const reader = machine.snapshot();
    const chunks = reader.chunks(1000)[Symbol.asyncIterator]();
    try {
      return [await chunks.next(), await chunks.next(), await chunks.next()];
    } finally {
      await reader.close();
    }
  },
  "a backup": ({ machine }) => firstBlock(dataRecords(machine.freeze(), machine.digest)),
  scrubbing: ({ machine }) => machine.rows.begin().step(100),
  "the totals of keys": async ({ machine }) => {
    while (await machine.keyCount.step()) {}
    return machine.keyCount.totals;
  },
  "the replay of the log": async ({ database }) => (await replayJournal(database, 1e9)).lastTurn,
  "the search for generations": ({ database }) => findGenerations(database),
};

/** Runs a reader on the right records, and then on a copy whose iterators meet a fault. */
async function checkReader(context: TestContext, database: Database, faulty: Database, read) {
  const right = comparable(await read.prepare().then(read.run));
  await read.prepare();
  context.mock.method(database, "iterate", faulty.iterate.bind(faulty));
  try {
    assert.deepEqual(comparable(await read.run()), right);
    return "right";
  } catch (error) {
    assert.ok(error instanceof StoreFailure, error);
    return "failed";
  } finally {
    context.mock.restoreAll();
  }
}

for (const [what, fault] of Object.entries(faults)) {
  test(`every reader fails if a table with its keys ${what}`, async (outer) => {
    const shard = await dataShard();
    const faulty = await copyWithFault(outer, shard.database, fault);
    for (const [name, reader] of Object.entries(shardReaders)) {
      await outer.test(name, async (context) => {
        const read = { prepare: () => shard.restart(), run: () => reader(shard, context) };
        assert.equal(await checkReader(context, shard.database, faulty, read), "failed");
      });
    }

    await outer.test("the log, which LevelDB's iterator reads", async (context) => {
      const log = await copyWithFault(context, shard.database, fault, LevelDatabase.open);
      for (const reverse of [false, true]) {
        const iterator = log.iterate(allKeys, { reverse });
        await assert.rejects(iterator.next(5), StoreFailure);
        await assert.rejects(iterator.next(5), StoreFailure);
        await iterator.close();
      }
      await log.close();
    });

    // Feeds and the keys of namespaces are read in this way, too.
    await outer.test("reads of single records, which never say that one is missing", async () => {
      const pairs = await Array.fromAsync(pairsOf(shard.database, allKeys));
      for (const [key] of pairs.filter((_, at) => at % 20 === 1)) {
        assert.throws(() => faulty.getSync(key), StoreFailure);
      }
    });
    await faulty.close();

    await outer.test("a namespace: its ranges and its backup", async (context) => {
      const { database, machine } = await namespace();
      const copy = await copyWithFault(context, database, fault);
      const settings = { name: "n", quotaBytes: 2 ** 30, historyMs: 0 };
      const run = () =>
        firstBlock(namespaceRecords(machine.freeze(), machine.digest, settings, machine.status));
      assert.equal(
        await checkReader(context, database, copy, { prepare: async () => {}, run }),
        "failed",
      );
      context.mock.method(database, "getSync", copy.getSync.bind(copy));
      const page = { type: "page", at: null, revision: 0, limit: 20, keysOnly: false } as const;
      assert.throws(() => machine.query({ ...page, ...everything }), StoreFailure);
      await copy.close();
    });
  });
}

const rowKey = (name: string): Buffer => Buffer.from(` ${name}`);
const rowRange = (gte: string, lt: string): KeyRange => ({ gte: rowKey(gte), lt: rowKey(lt) });
const rows = (prefix: string, count: number, content: Uint8Array | null): Table =>
  Array.from({ length: count }, (_, at) => [rowKey(`${prefix}${10_000 + at}`), content]);

/** Opens a data directory with these tables, which LevelDB has not opened yet. */
async function withTables(context: TestContext, tables: readonly Table[]) {
  const path = join(await temporaryDirectory(context), "data");
  const options = { path, nodeId: NodeId("n1"), clusterId: null };
  const first = await DataDirectory.open(options);
  await first.levels.state.tables.flush();
  const files: string[] = [];
  for (const table of tables) {
    files.push(await addTable(first.levels.state, table));
  }
  await first.close();
  const directory = await DataDirectory.open(options);
  return { options, directory, level: directory.levels.state, files };
}

test("no step returns a key whose deletion is in a table with a fault", async (context) => {
  const all = rowRange("m", "n");
  const forms = [
    {},
    { reverse: true },
    { keysOnly: true },
    { keysOnly: true, namesAfter: rowKey("") },
  ];
  for (const fault of Object.values(faults)) {
    // Three values fill a step, which then has fewer rows than it was asked for.
    for (const size of [10, 400_000]) {
      // The start opens the first table of each level.
      const first = rows("a", 1, bytes("v"));
      const tables = [[...first, ...rows("m", 8, Buffer.alloc(size))], first, rows("m", 8, null)];
      const { directory, level, files } = await withTables(context, tables);
      fault(files[2]);
      for (const options of forms) {
        const iterator = level.iterate(all, options);
        const step = () => (options.namesAfter ? iterator.nextNames(5) : iterator.next(5));
        await assert.rejects(step(), StoreFailure);
        await assert.rejects(step(), StoreFailure);
        await iterator.close();
      }
      const seeker = level.iterate(all);
      seeker.seek(rowRange("m10003", "m10004"));
      await assert.rejects(seeker.next(1), StoreFailure);
      await seeker.close();
      assert.throws(() => level.getSync(rowKey("m10003")), DamagedRead);
      await directory.close();
    }
  }
});

test("a step that could not open a table can be repeated, and misses no row", async (context) => {
  const tables = ["a", "b", "c"].map((part) => rows(part, 10, Buffer.alloc(10)));
  const { directory, level } = await withTables(context, tables);
  const iterator = level.iterate(rowRange("a", "d"));
  assert.equal((await iterator.next(4)).length, 4);
  const { mock } = context.mock.method(OpenTables.prototype, "open");
  mock.mockImplementationOnce(() => assert.fail("EMFILE"), 1);
  await assert.rejects(iterator.next(100), { code: "io_error" });
  assert.equal((await iterator.next(100)).length, 26);
  await iterator.close();
  await directory.close();
});

/** Changes a file in place, as a disk does. */
function change(path: string, edit: (content: Buffer) => void): void {
  const content = readFileSync(path);
  edit(content);
  writeFileSync(path, content, { flag: "r+" });
}

test("damage behind many deleted keys hides no key of a reverse list", async (context) => {
  const [live, last] = [rows("m", 10, Buffer.alloc(10)), rows("z", 1, Buffer.alloc(10))];
  const stray: Table = [[rowKey("y/stray"), randomBytes(5000)]];
  const tables = [
    [...live.slice(0, 1), ...last],
    [...live.slice(1), ...rows("p", 5000, null), ...rows("x", 1, randomBytes(5000)), ...stray],
    [...rows("x", 1, null), [rowKey("y/stray"), null]],
  ];
  const { directory, level, files } = await withTables(context, tables);
  change(files[1], (content) => content.write("a", content.indexOf("y/stray")));
  const iterator = level.iterate(rowRange("m", "n"), { reverse: true });
  assert.equal((await iterator.next(20)).length, 10);
  await iterator.close();
  await directory.close();
});

test("a read of a key needs one link to its newest table, and goes to no older table", async (context) => {
  const tables = [rows("m", 8, bytes("old")), rows("m", 8, null)];
  const { directory, level, files } = await withTables(context, tables);
  // An idle reader closes its files.
  let nowMs = performance.now();
  context.mock.method(performance, "now", () => nowMs);
  const rest = () => {
    directory.reader.tick();
    nowMs += 61_000;
    directory.reader.tick();
  };
  rest();
  rmSync(linkOf(files[1]));
  assert.equal(level.getSync(rowKey("m10003")), undefined);
  rest();
  rmSync(files[1]);
  assert.throws(() => level.getSync(rowKey("m10003")), DamagedRead);
  await directory.close();
});

for (const [what, from, forms] of [
  ["behind", "p10059", [{}, { keysOnly: true }, { keysOnly: true, namesAfter: rowKey("") }]],
  ["before", "d10000", [{ reverse: true }]],
]) {
  test(`a damaged key ${what} many deleted keys is in no other range`, async (context) => {
    for (const options of forms) {
      const filler = (prefix) => rows(prefix, 60, null).map(([key]) => [key, randomBytes(5000)]);
      const kept = [...rows("m0", 2, bytes("v")), [rowKey("p10059/kept"), bytes("v")]];
      const table = [...filler("d"), ...filler("p").slice(0, -1), ...kept];
      const gone = [...rows("d", 60, null).slice(1), ...rows("p", 60, null)];
      const { directory, level, files } = await withTables(context, [[...table, ...gone]]);
      change(files[0], (content) => content.write("m", content.indexOf(from)));
      const iterator = level.iterate(rowRange("m", "n"), options);
      const step = () => (options.namesAfter ? iterator.nextNames(20) : iterator.next(20));
      // The block at an end of the range may be the damaged one.
      const found = await step().catch((error) => assert.ok(error instanceof DamagedRead));
      assert.equal(found?.length ?? 2, 2);
      await iterator.close();
      await directory.close();
    }
  });
}

test("known damage does not hide that another table cannot be opened", async (context) => {
  const tables = [
    rows("m", 10, bytes("v")),
    [...rows("m", 5, null), ...rows("n", 1, null)],
    rows("n", 1, Buffer.alloc(500)),
  ];
  const { directory, level, files } = await withTables(context, tables);
  change(files[2], (content) => content.fill(0xff, 0, 8));
  assert.throws(() => level.getSync(rowKey("n10000")), DamagedRead);
  const list = () => Array.fromAsync(pairsOf(level, rowRange("m1", "m11")));
  faults["cannot be opened"](files[1]);
  await assert.rejects(list(), /is missing/);
  await directory.close();
});

test("damage to the table with the end key of earlier releases costs nothing", async (context) => {
  const tables = [[[endKey, bytes("v")]], rows("m", 10, bytes("v"))];
  const { options, directory, level } = await withTables(context, tables);
  await level.tables.compact();
  await level.tables.rewrite(allKeys, [rowKey("m")]);
  await directory.close();
  const ends = async () =>
    (await readManifest(level.path)).tables.filter(({ largest }) =>
      endKey.every((it, at) => largest[at] === it),
    );
  const [end] = await ends();
  assert.deepEqual([...end.smallest], [...endKey]);
  writeFileSync(tablePath(level.path, end), "damage");
  const repaired = await DataDirectory.open(options);
  assert.deepEqual([repaired.damage.keys, repaired.damage.lost.all], [[], []]);
  await repaired.close();
});

test("a lack of file descriptors is not blamed on the disk", () => {
  for (const text of ["EMFILE: too many open files", "IO error: 7.ldb: Too many open files"]) {
    assert.match(storeFailure("reading", new Error(text)).message, /raise its limit/);
  }
});
