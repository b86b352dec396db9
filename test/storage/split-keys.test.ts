import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { test } from "node:test";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { pairsOf } from "../../storage/disk/database.ts";
import type { Level } from "../../storage/disk/level.ts";
import type { LevelDatabase } from "../../storage/disk/level-database.ts";
import { flush, withBinding, writtenByEarlierRelease } from "./earlier-release.ts";

const first = Buffer.from(" a");
const key = Buffer.from(" b");
const last = Buffer.from(" c");
const other = Buffer.from(" d");
const oldValue = Buffer.from("the old value");
const newValue = Buffer.from("the new value");

/** The part of a database with which `splitKey` works. */
interface Writer {
  write(name: Uint8Array, value: Uint8Array | null): Promise<void>;
  flush(): Promise<void>;
  compact(name: Uint8Array): Promise<void>;
  /** Begins a long reader, and returns the function that ends it. */
  hold(): () => Promise<void>;
}

function writerOf(level: Level): Writer {
  return {
    write: (name, value) => (value === null ? level.del(name) : level.put(name, value)),
    flush: () => flush(level),
    compact: (name) => level.compactRange(name, name),
    hold: () => {
      const snapshot = level.snapshot();
      return () => snapshot.close();
    },
  };
}

/** With snapshots, ends a table of level 1 between the newest version of `key` and the oldest. */
async function splitKey(writer: Writer, newest: Uint8Array | null): Promise<void> {
  // Level 2 gets two tables, and level 1 gets one.
  for (const name of [first, last, first]) {
    await writer.write(name, name);
    await writer.flush();
  }
  await writer.write(key, oldValue);
  const release = writer.hold();
  // A table ends after 2 MiB, here just before the old value.
  for (let round = 0; round < 3; round++) {
    await writer.write(first, first);
    await writer.write(key, randomBytes(800_000));
    await writer.write(last, last);
  }
  await writer.write(key, newest);
  await writer.compact(key);
  await release();
  await writer.write(other, other);
}

async function found(level: LevelDatabase): Promise<readonly (string | null)[]> {
  const [scanned] = await Array.fromAsync(pairsOf(level, { gte: key, lt: last }));
  return [level.getSync(key), scanned?.[1]].map((it) => (it ? Buffer.from(it).toString() : null));
}

/** Opens a directory, and checks the key before and after each table has moved down by itself. */
async function check(
  options: Parameters<typeof DataDirectory.open>[0],
  newest: Buffer | null,
  database: "state" | "log" = "state",
): Promise<number> {
  let mended = 0;
  const directory = await DataDirectory.open({
    ...options,
    onMended: (_store, keys) => (mended += keys),
    onSplit: () => assert.fail("a compaction has split a key"),
  });
  const level = directory.levels[database];
  try {
    for (const name of [other, first, last, key]) {
      await level.tables.compact({ gte: name, lt: name });
      assert.deepEqual(await found(level), Array(2).fill(newest?.toString() ?? null));
    }
  } finally {
    await directory.close();
  }
  return mended;
}

test("the binding alone brings a deleted key back after a snapshot", async (context) => {
  await writtenByEarlierRelease(context, async (level) => {
    await splitKey(writerOf(level), null);
    assert.equal(await level.get(key), undefined);
    await level.compactRange(first, first);
    assert.deepEqual(await level.get(key), oldValue);
  });
});

test("long readers split no key, and each keeps its own moment", async (context) => {
  const options = await writtenByEarlierRelease(context, async () => {});
  const directory = await DataDirectory.open(options);
  const level = directory.levels.state;
  const range = { gte: key, lt: last };
  let older = level.iterate(range);
  await splitKey(
    {
      write: (name, value) => {
        const batch = level.batch();
        (value === null ? () => batch.del(name) : () => batch.put(name, value))();
        return batch.write(false);
      },
      flush: () => level.tables.flush(),
      compact: (name) => level.tables.compact({ gte: name, lt: name }),
      hold: () => {
        older = level.iterate(range, { isLasting: true });
        return async () => {};
      },
    },
    null,
  );
  const younger = level.iterate(range, { isLasting: true });
  await level.tables.compact({ gte: first, lt: first });
  assert.deepEqual(await found(level), [null, null]);
  assert.deepEqual(await younger.next(1), []);
  assert.deepEqual(await older.next(1), [[key, oldValue]]);
  await directory.close();
  assert.equal(await check(options, null), 0);
});

for (const newest of [null, newValue]) {
  const kind = newest === null ? "deletion" : "value";
  for (const [database, folder] of [
    ["state", "store"],
    ["log", "log"],
  ] as const) {
    test(`a start mends a split ${kind} in ${folder}/, once`, async (context) => {
      const write = (level: Level) => splitKey(writerOf(level), newest);
      const options = await writtenByEarlierRelease(context, write, folder);
      assert.equal(await check(options, newest, database), 1);
      assert.equal(await check(options, newest, database), 0);
    });
  }
}

test("a start mends a key whose newest value has moved below an older one", async (context) => {
  const options = await writtenByEarlierRelease(context, async (level) => {
    await splitKey(writerOf(level), newValue);
    await level.compactRange(first, first);
    assert.deepEqual(await level.get(key), oldValue);
  });
  assert.equal(await check(options, newValue), 1);
});

test("a start leaves a split key that was written again, in a log or in a table", async (context) => {
  for (const isFlushed of [false, true]) {
    const options = await writtenByEarlierRelease(context, async (level) => {
      await splitKey(writerOf(level), null);
      await level.put(key, newValue);
      await (isFlushed ? flush(level) : null);
    });
    assert.equal(await check(options, newValue), 0);
  }
});

test("the earlier release opens a mended directory, and finds no old value", async (context) => {
  const options = await writtenByEarlierRelease(context, (level) =>
    splitKey(writerOf(level), null),
  );
  await (await DataDirectory.open(options)).close();
  await withBinding(join(options.path, "store"), async (level) => {
    await level.compactRange(first, first);
    assert.equal(await level.get(key), undefined);
  });
});
