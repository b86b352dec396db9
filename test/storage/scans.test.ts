import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, describe, it } from "node:test";
import * as fc from "fast-check";
import { LevelDatabase } from "../../storage/disk/level-database.ts";
import { openWithReader } from "../support/temporary.ts";
import { MemoryDatabase } from "./memory-database.ts";
import type { Database } from "../../storage/disk/database.ts";
import type { ScanQuery } from "../../storage/commands/queries.ts";
import { bytes, make, ShardHarness } from "../support/shard-harness.ts";
import { comparable } from "../support/comparable.ts";
import { fuzzParameters } from "../support/seed.ts";

const directory = await mkdtemp(join(tmpdir(), "flotilla-scans-"));
after(() => rm(directory, { recursive: true, force: true }));

const databases: readonly { readonly name: string; readonly open: () => Promise<Database> }[] = [
  { name: "memory", open: async () => new MemoryDatabase() },
  {
    name: "LevelDB",
    open: async () => openWithReader(await mkdtemp(join(directory, "db-"))),
  },
];

async function scan(harness: ShardHarness, query: Partial<ScanQuery> = {}) {
  const result = await harness.machine.query({
    type: "scan",
    start: bytes(""),
    end: null,
    limit: 1000,
    bytesMax: 1_000_000,
    keysOnly: false,
    ...query,
  });
  assert.ok(result.type === "scan");
  return {
    ...result,
    pairs: result.items.map(
      ({ key, record }) => `${Buffer.from(key)}=${Buffer.from(record.value)}`,
    ),
  };
}

for (const { name, open } of databases) {
  describe(`a scan over ${name}`, () => {
    it("merges written rows, rows that are being written and new rows, in key order", async () => {
      const harness = await ShardHarness.create({}, await open());
      harness.run(make.put("a", "1"), make.put("c", "1"), make.put("e", "1"), make.put("g", "1"));
      await harness.persist();
      harness.run(make.put("b", "2"), make.put("c", "2"), make.delete("e"), make.delete("b"));
      const written = harness.stageOnly();
      harness.run(make.put("d", "3"), make.put("b", "3"), make.delete("g"), make.put("g", "3"));
      const expected = ["a=1", "b=3", "c=2", "d=3", "g=3"];
      const during = scan(harness);
      const reversed = scan(harness, { mode: "reverse" });
      const counted = scan(harness, { mode: "count", limit: 3 });
      assert.deepEqual((await during).pairs, expected);
      assert.deepEqual((await reversed).pairs, expected.toReversed());
      assert.deepEqual(
        comparable((await counted).counted),
        comparable({ count: 3, next: bytes("d") }),
      );
      await written;
      assert.deepEqual((await scan(harness)).pairs, expected);
      await harness.persist();
      assert.deepEqual((await scan(harness)).pairs, expected);
      await harness.database.close();
    });

    it("counts keys of any bytes, stored or not, between bounds of any bytes", async () => {
      // Text comes first, so that a count meets other bytes only after some steps.
      const piece = fc.constantFrom("00", "61", "62", "c3a4", "c3", "efbbbf", "efbfbd", "ff");
      const word = fc.array(piece, { minLength: 1, maxLength: 3 }).map((all) => all.join(""));
      const changes = fc.array(fc.tuple(word, fc.boolean()), { maxLength: 30, size: "max" });
      const bounds = fc.tuple(word, word).map((both) => both.toSorted());
      const keyOf = (hex: string) => Buffer.from(hex, "hex");
      const harness = await ShardHarness.create({}, await open());
      const texts = Array.from({ length: 1100 }, (_, at) => `0${at}`);
      harness.run(...texts.map((key) => make.put(key, "")));
      const keys = new Set(texts.map((key) => Buffer.from(key).toString("hex")));
      const limits = fc.constantFrom(3, 1030, 5000);
      const property = fc.property(changes, bounds, limits, async (all, range, limit) => {
        await harness.persist();
        for (const [hex, isPut] of all) {
          harness.run({ ...(isPut ? make.put("", "") : make.delete("")), key: keyOf(hex) });
          keys[isPut ? "add" : "delete"](hex);
        }
        for (const [start = "", end = "ffffffff"] of [range, [range[0], range[0]], []]) {
          const inside = [...keys].filter((hex) => hex >= start && hex < end).sort();
          const query = { mode: "count", start: keyOf(start), end: keyOf(end), limit } as const;
          const { count, next } = (await scan(harness, query)).counted ?? assert.fail();
          assert.deepEqual(
            [count, next && Buffer.from(next).toString("hex")],
            [Math.min(limit, inside.length), inside[limit] ?? null],
          );
        }
      });
      await fc.assert(property, { ...fuzzParameters(30), endOnFailure: true });
      await harness.database.close();
    });

    it("stops a count that passes many stored bytes", async () => {
      const database = await open();
      const harness = await ShardHarness.create({}, database);
      harness.run(...Array.from({ length: 1100 }, (_, at) => make.put(`k${1000 + at}`, `${at}`)));
      await harness.persist();
      await (database instanceof LevelDatabase ? database.tables.flush() : null);
      const first = await scan(harness, { mode: "count", bytesMax: 1 });
      const rest = await scan(harness, { mode: "count", start: first.counted?.next ?? bytes("") });
      assert.deepEqual([first.more, rest.more], [true, false]);
      assert.equal((first.counted?.count ?? 0) + (rest.counted?.count ?? 0), 1100);
      await database.close();
    });

    it("returns a consistent state, despite concurrent changes and writes", async () => {
      const harness = await ShardHarness.create({}, await open());
      harness.run(make.put("a", "1"), make.put("b", "1"));
      await harness.persist();
      harness.run(make.put("c", "2"));
      const running = scan(harness);
      const asOf = harness.machine.appliedIndex;
      harness.run(make.put("a", "9"), make.delete("b"), make.delete("c"), make.put("d", "9"));
      await harness.persist();
      const { pairs, appliedIndex } = await running;
      assert.deepEqual(pairs, ["a=1", "b=1", "c=2"]);
      assert.equal(appliedIndex, asOf);
      await harness.database.close();
    });

    it("stays in its range and table, in pages of any size", async () => {
      const harness = await ShardHarness.create({}, await open());
      const keys = ["a", "a/", "a/1", "a/2", "a0", "b"];
      harness.run(...keys.map((key) => make.put(key, "x", { ttlMs: 1000 })));
      harness.run(make.acquire("a/lock", "me"));
      await harness.persist();
      const prefix = { start: bytes("a/"), end: bytes("a0") };
      assert.deepEqual((await scan(harness, prefix)).pairs, ["a/=x", "a/1=x", "a/2=x"]);
      for (const [limit, more] of [
        [2, true],
        [3, false],
        [4, false],
      ] as const) {
        const page = await scan(harness, { ...prefix, limit });
        assert.equal(page.items.length, Math.min(limit, 3));
        assert.equal(page.more, more, `limit ${limit}`);
      }
      const backward = await scan(harness, { start: bytes("b"), end: bytes("a") });
      assert.deepEqual(backward.pairs, []);
      assert.equal(backward.more, false);
      await harness.database.close();
    });

    it("stops before it exceeds its limit of bytes, but returns at least one item", async () => {
      const harness = await ShardHarness.create({}, await open());
      harness.run(...["a", "b", "c"].map((key) => make.put(key, "x".repeat(99))));
      for (const [bytesMax, count] of [
        [1, 1],
        [199, 1],
        [200, 2],
        [299, 2],
        [300, 3],
      ] as const) {
        const page = await scan(harness, { bytesMax });
        assert.equal(page.items.length, count, `${bytesMax} bytes`);
        assert.equal(page.more, count < 3);
      }
      const keysOnly = await scan(harness, { bytesMax: 3, keysOnly: true });
      assert.deepEqual(keysOnly.pairs, ["a=", "b=", "c="]);
      assert.equal(keysOnly.items[0]?.record.version, 1);
      await harness.database.close();
    });
  });
}

it("A scan finds exactly the keys of its range, for random keys in the database and in memory", async () => {
  const key = fc.array(fc.constantFrom(0, 1, 127, 128, 254, 255), { minLength: 1, maxLength: 3 });
  const step = fc.record({ key, deletes: fc.boolean(), persists: fc.boolean() });
  const bound = fc.array(fc.constantFrom(0, 1, 127, 128, 254, 255), { maxLength: 3 });
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 40 }), bound, bound, async (steps, from, to) => {
      const harness = await ShardHarness.create();
      const model = new Map<string, Buffer>();
      for (const { key: raw, deletes, persists } of steps) {
        const name = Buffer.from(raw);
        if (deletes) {
          model.delete(name.toString("hex"));
          harness.run({ ...make.delete(""), key: name });
        } else {
          model.set(name.toString("hex"), name);
          harness.run({ ...make.put("", "v"), key: name });
        }
        if (persists) {
          await harness.persist();
        }
      }
      const start = Buffer.from(from);
      const end = Buffer.from(to);
      const { items } = await scan(harness, { start, end });
      const expected = [...model.values()]
        .filter((name) => Buffer.compare(name, start) >= 0 && Buffer.compare(name, end) < 0)
        .sort(Buffer.compare);
      assert.deepEqual(
        items.map((item) => Buffer.from(item.key).toString("hex")),
        expected.map((name) => name.toString("hex")),
      );
    }),
    fuzzParameters(200),
  );
});

it("Point reads return records in the requested order, with the applied index", async () => {
  const harness = await ShardHarness.create();
  harness.run(make.put("a", "1"), make.put("b", "2"));
  const keys = ["b", "missing", "a"].map(bytes);
  const result = await harness.machine.query({ type: "get_many", keys, bytesMax: 2 });
  assert.ok(result.type === "get_many");
  assert.deepEqual(
    result.records.map((record) => record?.modRevision ?? null),
    [2, null, 1],
  );
  assert.equal(result.appliedIndex, 2);
  assert.equal(result.revision, 2);
});

it("Point reads of several keys end before the first value that exceeds the limit", async () => {
  const harness = await ShardHarness.create();
  harness.run(make.put("a", "123"), make.put("b", "4567"), make.put("c", ""));
  const read = async (names: readonly string[], bytesMax: number): Promise<number> => {
    const keys = names.map(bytes);
    const result = await harness.machine.query({ type: "get_many", keys, bytesMax });
    assert.ok(result.type === "get_many");
    return result.records.length;
  };
  assert.equal(await read(["a", "b", "missing", "c"], 7), 4);
  assert.equal(await read(["a", "b", "missing", "c"], 6), 1);
  assert.equal(await read(["c", "missing", "a"], 2), 2);
  assert.equal(await read(["a"], 2), 0);
});

it("LevelDB returns names after a prefix of any bytes", async () => {
  const path = await mkdtemp(join(directory, "db-"));
  const database = await openWithReader(path);
  for (const prefix of ["20e201", "21f09f8001", "22c3a4", "23c3"].map((it) =>
    Buffer.from(it, "hex"),
  )) {
    const names = ["a", "\xa4", "\xc3\xa4", "\xff"];
    const batch = database.batch();
    names.forEach((name) =>
      batch.put(Buffer.concat([prefix, Buffer.from(name, "latin1")]), prefix),
    );
    await batch.write(false);
    const range = { gte: prefix, lt: Buffer.of(prefix.readUInt8() + 1) };
    const iterator = database.iterate(range, { keysOnly: true, namesAfter: prefix });
    for (const name of [...names, undefined]) {
      assert.equal((await iterator.nextNames?.(1))?.[0], name);
    }
    await iterator.close();
  }
  await database.close();
});
