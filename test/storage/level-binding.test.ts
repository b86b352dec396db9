import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { allKeys } from "../../storage/disk/key-ranges.ts";
import { LevelDatabase } from "../../storage/disk/level-database.ts";
import { bindingOf } from "../support/binding.ts";
import { temporaryDirectory } from "../support/temporary.ts";

/* The properties of LevelDB's binding on which storage/disk relies. */

const root = join(import.meta.dirname, "../..");
const tested = { level: "10.0.0", "classic-level": "3.0.0", "abstract-level": "3.1.1" };

const require = createRequire(createRequire(import.meta.url).resolve("level"));
const binding = require("classic-level/binding.js") as Record<
  string,
  (...all: unknown[]) => unknown
>;

async function open(context: TestContext): Promise<LevelDatabase> {
  const options = { createIfMissing: true, writeBufferBytes: 64 * 1024 };
  return LevelDatabase.open(await temporaryDirectory(context), options);
}

function write(database: LevelDatabase, count: number): Promise<void> {
  const batch = database.batch();
  for (let at = 0; at < count; at++) {
    batch.put(Buffer.from(`key ${at}`), randomBytes(1000));
  }
  return batch.write(false);
}

/** Uses every method of a database, all at once. */
async function useAll(database: LevelDatabase): Promise<void> {
  const scan = async () => {
    const iterator = database.iterate(allKeys);
    await iterator.next(10);
    iterator.seek({ gte: Buffer.from("key 5"), lt: allKeys.lt });
    await iterator.next(10);
    await iterator.close();
  };
  const works = [
    () => write(database, 100),
    () => write(database, 600),
    () => database.clear(allKeys),
    () => database.readAhead.load([Buffer.from("key 1")]),
    async () => database.getSync(Buffer.from("key 2")),
    () => database.sizeOf(allKeys),
    () => database.tables.flush(),
    () => database.tables.rewrite(allKeys, [Buffer.from("key")]),
    scan,
  ];
  await Promise.all(
    works.map(async (work) => {
      for (let round = 0; round < 5; round++) {
        await work();
      }
    }),
  );
}

type Observer = (name: string, all: unknown[], result: unknown) => void;

/** Calls `prepare` before each compaction, and `observe` after each call of the binding. */
function spy(context: TestContext, observe: Observer, prepare = (): unknown => null): void {
  for (const [name, original] of Object.entries(binding)) {
    context.mock.method(binding, name, (...all: unknown[]) => {
      if (name === "db_compact_range") {
        prepare();
      }
      const result = original(...all);
      observe(name, all, result);
      return result;
    });
  }
}

test("the binding is the one whose source was read", () => {
  const advice =
    "check level-moment.ts, level-iterator.ts and state-reader.ts against the new source, and then change this test";
  assert.deepEqual(bindingOf(root), tested, advice);
  const source = readFileSync(require.resolve("classic-level/binding.cc"), "utf8");
  // Iterators, `get`, `has` and `getMany` open a snapshot unless they are given one.
  assert.equal(source.match(/implicitSnapshot_ = database_?->NewSnapshot/g)?.length, 3, advice);
});

test("every package has its own copy of that binding", () => {
  const read = (name: string) => JSON.parse(readFileSync(join(root, name), "utf8"));
  // npm puts these into the tarball, also into the one that it makes of a git URL.
  assert.ok(read("package.json").bundleDependencies.includes("level"));
  // The Debian package and the image get what the lock file says.
  const { packages } = read("package-lock.json");
  for (const [name, version] of Object.entries(tested)) {
    const copies = Object.keys(packages).filter((path) => path.endsWith(`node_modules/${name}`));
    assert.deepEqual(
      copies.map((path) => [packages[path].version, packages[path].inBundle, packages[path].dev]),
      [[version, true, undefined]],
    );
  }
});

test("every snapshot ends in the step that opens it, and the binding opens none", async (context) => {
  const database = await open(context);
  const called = new Set<string>();
  const faults: string[] = [];
  let current: unknown = null;
  spy(context, (name, all, result) => {
    called.add(name);
    if (name === "snapshot_init") {
      current = result;
    } else if (name === "snapshot_close") {
      current = null;
    } else if ((name === "iterator_init") !== (current !== null)) {
      faults.push(name);
    } else if (current !== null && !all.includes(current)) {
      faults.push(`${name} without the snapshot`);
    }
  });
  const iterator = database.iterate(allKeys);
  assert.deepEqual(
    [[...called], current],
    [["snapshot_init", "iterator_init", "snapshot_close"], null],
  );
  await iterator.close();
  await useAll(database);
  await database.close();
  assert.deepEqual(faults, []);
  const harmless =
    /^(batch|iterator|snapshot)_|^db_(get_sync|approximate_size|compact_range|close)$/;
  assert.deepEqual(
    [...called].filter((name) => !harmless.test(name)),
    [],
  );
  assert.ok(called.has("db_get_sync"));
});

test("no write begins before the last one has ended, or its flush has begun", async (context) => {
  const database = await open(context);
  const logs = () =>
    readdirSync(database.path)
      .filter((name) => name.endsWith(".log"))
      .sort();
  const running = new Set<() => boolean>();
  let overlaps = 0;
  let writes = 0;
  let before = logs().at(-1);
  const observe: Observer = (name, _all, result) => {
    if (/^(batch_(do|write)|db_compact_range)$/.test(name)) {
      writes += 1;
      overlaps += [...running].filter((mayStillSwitch) => mayStillSwitch()).length;
      const log = before;
      const own = name === "db_compact_range" ? () => logs().at(-1) === log : () => true;
      running.add(own);
      void (result as Promise<void>).then(() => running.delete(own));
    }
  };
  spy(context, observe, () => (before = logs().at(-1)));
  await useAll(database);
  await database.close();
  assert.ok(writes > 25);
  assert.equal(overlaps, 0);
});

test("an iterator keeps its moment although a compaction drops the old versions", async (context) => {
  const database = await open(context);
  await write(database, 1000);
  const before = database.getSync(Buffer.from("key 999"));
  const iterator = database.iterate(allKeys);
  await database.clear(allKeys);
  await database.tables.flush();
  await database.tables.rewrite(allKeys, [Buffer.from("key 5")]);
  assert.ok((await database.sizeOf(allKeys)) < 100_000);
  // New snapshots take the memory of the released one.
  const later = Array.from({ length: 100 }, () => database.iterate(allKeys));
  const pairs = [...(await iterator.next(1000)), ...(await iterator.next(1000))];
  assert.deepEqual([pairs.length, pairs.at(-1)?.[1]], [1000, before]);
  await Promise.all([iterator, ...later].map((each) => each.close()));
  await database.close();
});

test("a flush between the inputs of a compaction does not abort the process", async (context) => {
  const path = await temporaryDirectory(context);
  const first = await LevelDatabase.open(path, { createIfMissing: true });
  const put = (database: LevelDatabase, keys: readonly string[], bytes: number): Promise<void> => {
    const batch = database.batch();
    keys.forEach((key) => batch.put(Buffer.from(key), randomBytes(bytes)));
    return batch.write(false);
  };
  const many = (part: string) => Array.from({ length: 3000 }, (_, at) => `${part}${1000 + at}`);
  for (const keys of [many("a"), many("b"), many("c"), ["z"], ["a1001", "c3999"], ["z"]]) {
    await put(first, keys, 2000);
    await first.tables.flush();
  }
  await first.close();
  const options = { createIfMissing: false, writeBufferBytes: 256 * 1024 };
  const database = await LevelDatabase.open(path, options);
  const state = { isCompacting: true };
  const compaction = database.tables
    .compact({ gte: Buffer.from("a"), lt: Buffer.from("zz") })
    .finally(() => (state.isCompacting = false));
  for (let at = 1000; state.isCompacting; at++) {
    await put(database, [`m${at}`], 64 * 1024);
  }
  await compaction;
  assert.equal(database.getSync(Buffer.from("m1000"))?.length, 64 * 1024);
  await database.close();
});
