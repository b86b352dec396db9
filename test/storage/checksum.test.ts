import assert from "node:assert/strict";
import { test } from "node:test";
import { crc32c, portableCrc32c } from "../../storage/disk/checksum.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";

test("long inputs are fast, although all earlier inputs were short", () => {
  const short = Buffer.alloc(20, "k");
  for (let count = 0; count < 100_000; count += 1) {
    portableCrc32c(short.subarray(0, count % 100 === 0 ? 20 : 8));
  }
  const long = Buffer.alloc(16 * 1024 * 1024, "v");
  const before = process.threadCpuUsage();
  portableCrc32c(long);
  const { user, system } = process.threadCpuUsage(before);
  // It takes about 16 ms. It would take 200 ms if V8 did not inline everything in the loop.
  assert.ok(user + system < 100_000, `16 MiB took ${user + system} µs`);
});

test(`both implementations agree for all lengths, positions and seeds (seed ${seed})`, () => {
  const random = new Prng(seed);
  const bytes = Uint8Array.from({ length: 70_000 }, () => random.range(0, 256));
  for (let run = 0; run < 500; run += 1) {
    const start = random.range(0, 100);
    const end = start + random.range(0, run % 2 === 0 ? 2000 : 69_000);
    const first = random.range(0, 2 ** 32);
    assert.equal(crc32c(bytes, first, start, end), portableCrc32c(bytes, first, start, end));
  }
});
