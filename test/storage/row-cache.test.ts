import assert from "node:assert/strict";
import { test } from "node:test";
import { crc32c } from "../../storage/disk/checksum.ts";
import { RowCache } from "../../storage/state/row-cache.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";

function textOf(record: Uint8Array | null | undefined): string | null | undefined {
  return record === null || record === undefined ? record : Buffer.from(record).toString("latin1");
}

test(`the cache returns the latest value of a row, and evicts the oldest rows first (seed ${seed})`, () => {
  const random = new Prng(seed);
  const runs = 30;
  let known = 0;
  for (let run = 0; run < runs; run++) {
    const size = random.range(1, 9) * 1024;
    const cache = new RowCache(size);
    const said = new Map<string, string | null>();
    for (let step = 0; step < 5_000; step++) {
      const key = `key ${random.range(0, 200)}${"x".repeat(random.range(0, 3) * 10)}`;
      if (random.chance(0.5)) {
        const found = cache.get(Buffer.from(key));
        if (found !== undefined) {
          assert.equal(textOf(found), said.get(key));
          known += 1;
        }
        continue;
      }
      const record = random.chance(0.1) ? null : "r".repeat(random.range(0, size / 6));
      const bytes = record === null ? null : Buffer.from(record);
      cache.set(Buffer.from(key), bytes);
      said.set(key, record);
      const total = 24 + key.length + (record?.length ?? 0);
      const isKept = Math.ceil(total / 8) * 8 <= size / 8;
      assert.equal(textOf(cache.get(Buffer.from(key))), isKept ? record : undefined);
    }
  }
  // The smallest caches contain very few rows, so only the sum over all runs is checked.
  assert.ok(known > 10 * runs, `only ${known} lookups found a row`);
});

test("the cache keeps as many of the newest rows as fit", () => {
  const cache = new RowCache(64 * 1024);
  const record = Buffer.alloc(100);
  for (let row = 0; row < 10_000; row++) {
    cache.set(Buffer.from(`row ${row}`), record);
  }
  const kept = Array.from({ length: 10_000 }, (_, row) => row).filter(
    (row) => cache.get(Buffer.from(`row ${row}`)) !== undefined,
  );
  const [oldest = 0] = kept;
  assert.equal(
    kept.length,
    10_000 - oldest,
    "the cache must keep all rows after the oldest kept row",
  );
  assert.ok(kept.length > 450 && kept.length < 512, `${kept.length} rows of about 128 bytes`);
});

test("a returned record does not change", () => {
  const cache = new RowCache(1024);
  const key = Buffer.from("a");
  cache.set(key, Buffer.from("first"));
  const first = cache.get(key);
  for (let i = 0; i < 100; i++) {
    cache.set(key, Buffer.alloc(100, i));
  }
  assert.equal(textOf(first), "first");
});

test("a cache without memory is empty", () => {
  const cache = new RowCache(0);
  cache.set(Buffer.from("a"), Buffer.from("1"));
  assert.equal(cache.get(Buffer.from("a")), undefined);
});

test("a look-up is fast even if all keys are in one bucket", () => {
  const cache = new RowCache(1024 * 1024);
  const bucket = crc32c(Buffer.from("a")) & 0xfff;
  const keys = Array.from({ length: 2_000_000 }, (_, at) => `key ${at}`).filter(
    (key) => (crc32c(Buffer.from(key)) & 0xfff) === bucket,
  );
  assert.ok(keys.length > 300, "enough keys of one bucket");
  for (const key of keys) {
    cache.set(Buffer.from(key), Buffer.from(key));
  }
  const found = keys.filter((key) => textOf(cache.get(Buffer.from(key))) === key);
  assert.deepEqual(found, keys.slice(-16));
});

test("the cache knows the length of a record that is too large for it, until the row changes", () => {
  const cache = new RowCache(1024);
  const key = Buffer.from("a");
  cache.set(key, Buffer.alloc(100_000));
  assert.deepEqual([cache.get(key), cache.lengthOf(key)], [undefined, 100_000]);
  cache.set(key, null);
  assert.equal(cache.lengthOf(key), 0);
});
