import assert from "node:assert/strict";
import { test } from "node:test";
import { crc32c } from "../../storage/disk/checksum.ts";
import { RowCache } from "../../storage/state/row-cache.ts";
import { RowRing } from "../../storage/state/row-ring.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";

function textOf(record: Uint8Array | null | undefined): string | null | undefined {
  return record === null || record === undefined ? record : Buffer.from(record).toString("latin1");
}

/** A ring whose keys are texts. */
function ringOf(bytesMax: number, rowBytesMax = bytesMax) {
  const ring = new RowRing(bytesMax, rowBytesMax);
  return {
    get: (key: string) => ring.get(Buffer.from(key), crc32c(Buffer.from(key))),
    set: (key: string, record: Uint8Array | null) =>
      ring.set(Buffer.from(key), crc32c(Buffer.from(key)), record),
  };
}

test(`a ring returns the latest value of a row, unless it is too large (seed ${seed})`, () => {
  const random = new Prng(seed);
  const runs = 30;
  let known = 0;
  for (let run = 0; run < runs; run++) {
    const size = random.range(1, 9) * 1024;
    const ring = ringOf(size, size / 8);
    const said = new Map<string, string | null>();
    for (let step = 0; step < 5_000; step++) {
      const key = `key ${random.range(0, 200)}${"x".repeat(random.range(0, 3) * 10)}`;
      if (random.chance(0.5)) {
        const found = ring.get(key);
        if (found !== undefined) {
          assert.equal(textOf(found), said.get(key));
          known += 1;
        }
        continue;
      }
      const record = random.chance(0.1) ? null : "r".repeat(random.range(0, size / 6));
      const bytes = record === null ? null : Buffer.from(record);
      ring.set(key, bytes);
      said.set(key, record);
      const total = 24 + key.length + (record?.length ?? 0);
      const isKept = Math.ceil(total / 8) * 8 <= size / 8;
      assert.equal(textOf(ring.get(key)), isKept ? record : undefined);
    }
  }
  // The smallest rings contain very few rows, so only the sum over all runs is checked.
  assert.ok(known > 10 * runs, `only ${known} lookups found a row`);
});

test("a ring keeps as many of the newest rows as fit", () => {
  const ring = ringOf(64 * 1024);
  const record = Buffer.alloc(100);
  for (let row = 0; row < 10_000; row++) {
    ring.set(`row ${row}`, record);
  }
  const kept = Array.from({ length: 10_000 }, (_, row) => row).filter(
    (row) => ring.get(`row ${row}`) !== undefined,
  );
  const [oldest = 0] = kept;
  assert.equal(
    kept.length,
    10_000 - oldest,
    "the ring must keep all rows after the oldest kept row",
  );
  assert.ok(kept.length > 450 && kept.length < 512, `${kept.length} rows of about 128 bytes`);
});

test("a returned record does not change", () => {
  const ring = ringOf(1024);
  const key = "a";
  ring.set(key, Buffer.from("first"));
  const first = ring.get(key);
  for (let i = 0; i < 100; i++) {
    ring.set(key, Buffer.alloc(100, i));
  }
  assert.equal(textOf(first), "first");
});

test("a look-up is fast even if all keys are in one bucket", () => {
  const ring = ringOf(1024 * 1024);
  const bucket = crc32c(Buffer.from("a")) & 0xfff;
  const keys = Array.from({ length: 2_000_000 }, (_, at) => `key ${at}`).filter(
    (key) => (crc32c(Buffer.from(key)) & 0xfff) === bucket,
  );
  assert.ok(keys.length > 300, "enough keys of one bucket");
  for (const key of keys) {
    ring.set(key, Buffer.from(key));
  }
  const found = keys.filter((key) => textOf(ring.get(key)) === key);
  assert.deepEqual(found, keys.slice(-16));
});

test("a cache without memory is empty", () => {
  const cache = new RowCache(0);
  cache.written(Buffer.from("a"), Buffer.from("1"));
  assert.equal(cache.get(Buffer.from("a")), undefined);
});

test("the cache knows the length of a record that is too large for it, until the row changes", () => {
  const cache = new RowCache(8192);
  const key = Buffer.from("a");
  cache.written(key, Buffer.alloc(100_000));
  assert.deepEqual([cache.get(key), cache.lengthOf(key)], [undefined, 100_000]);
  cache.written(key, null);
  assert.equal(cache.lengthOf(key), 0);
});

test(`the cache returns the latest value of rows that grow, shrink and vanish (seed ${seed})`, () => {
  const random = new Prng(seed);
  const cache = new RowCache(512 * 1024);
  const database = new Map<string, string | null>();
  const bytesOf = (text: string | null) => (text === null ? null : Buffer.from(text));
  let known = 0;
  for (let step = 0; step < 100_000; step++) {
    const name = `key ${random.range(0, 100)}`;
    const key = Buffer.from(name);
    const stored = database.get(name) ?? null;
    if (random.chance(0.4)) {
      const length = random.pick([0, 100, 100, 5_000, 10_000, 30_000]);
      const record = length === 0 ? null : String(step).padEnd(length);
      database.set(name, record);
      cache.written(key, bytesOf(record), random.chance(0.3));
    } else if (cache.get(key) === undefined) {
      cache.loaded(key, bytesOf(stored));
    } else {
      assert.equal(textOf(cache.get(key)), stored);
      assert.equal(cache.lengthOf(key), stored?.length ?? 0);
      known += 1;
    }
  }
  assert.ok(known > 10_000, `only ${known} lookups found a row`);
});

test("a new row of an index outlasts other new rows, and leaves no older record behind", () => {
  const key = Buffer.from("a");
  const fill = (cache: RowCache, isIndex: boolean) => {
    for (let row = 0; row < 10_000; row++) {
      cache.written(Buffer.from(`row ${row}`), Buffer.alloc(100), isIndex);
    }
  };
  for (const [isIndex, expected] of [
    [false, "new"],
    [true, undefined],
  ] as const) {
    const cache = new RowCache(256 * 1024);
    cache.loaded(key, null);
    cache.written(key, Buffer.from("new"), true);
    fill(cache, isIndex);
    assert.equal(textOf(cache.get(key)), expected);
  }
});

test("new, missing, expiring and large rows do not displace a small row that was read", () => {
  const cache = new RowCache(1024 * 1024);
  const key = Buffer.from("a");
  cache.loaded(key, Buffer.from("read"));
  cache.written(key, Buffer.from("changed"));
  const large = Buffer.alloc(16 * 1024);
  for (let at = 0; at < 30_000; at++) {
    cache.loaded(Buffer.from(`new ${at}`), null);
    cache.written(Buffer.from(`new ${at}`), Buffer.alloc(100));
    cache.loaded(Buffer.from(`expiring ${at}`), Buffer.alloc(100), true);
    cache.loaded(Buffer.from(`large ${at}`), large);
  }
  assert.equal(textOf(cache.get(key)), "changed");
});
