import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { ReadAhead } from "../../storage/disk/read-ahead.ts";

function create() {
  const world = { nowMs: 0, diskReads: 0, reads: [] as PromiseWithResolvers<void>[] };
  const ahead = new ReadAhead({
    read: () => {
      const read = Promise.withResolvers<void>();
      world.reads.push(read);
      return read.promise;
    },
    clock: () => world.nowMs,
    diskReads: () => world.diskReads,
  });
  /** Ends the reads that are in progress. */
  const answer = async (): Promise<void> => {
    world.reads.splice(0).forEach(({ resolve }) => resolve());
    await setImmediate();
  };
  return { world, ahead, answer };
}

const keys = (count: number): Uint8Array[] => Array(count).fill(new Uint8Array(1));

test("a disk counts as cold for a while after reads have waited for it", () => {
  const { world, ahead } = create();
  let pagesPerRead = 0;
  const isColdAfter = (...times: number[]): boolean => {
    for (const tookMs of times) {
      world.diskReads += pagesPerRead;
      ahead.blocked(tookMs);
    }
    return ahead.isCold;
  };
  assert.equal(isColdAfter(8, 8, 8), false, "only the processor was busy");
  world.diskReads = 100;
  assert.equal(isColdAfter(8, 8, 8), false, "the disk was read earlier");
  pagesPerRead = 1;
  const rare = [500, ...Array(300).fill(0.01)];
  assert.equal(isColdAfter(...rare, ...rare, ...rare, ...rare), false);
  assert.equal(isColdAfter(8, 8, 8), true);
  world.nowMs = 10_001;
  assert.equal(ahead.isCold, false);
});

test("few keys do not wait for many, and some threads stay free", async () => {
  const { world, ahead, answer } = create();
  const ended: string[] = [];
  void ahead.load(keys(320)).then((isLoaded) => ended.push(`many ${isLoaded}`));
  void ahead.load(keys(1)).then((isLoaded) => ended.push(`one ${isLoaded}`));
  assert.equal(world.reads.length, 8);
  await answer();
  await answer();
  assert.deepEqual(ended, ["one true"]);
  while (world.reads.length > 0) {
    await answer();
  }
  assert.deepEqual(ended, ["one true", "many true"]);
});

test("keys are given up if too many wait, or if they wait too long", async () => {
  const { world, ahead, answer } = create();
  const waiting = ahead.load(keys(70_000));
  assert.equal(await ahead.load(keys(1)), false);
  world.nowMs = 1001;
  await answer();
  assert.equal(await waiting, false);
  const next = ahead.load(keys(1));
  world.reads[0]?.reject(new Error("damaged"));
  assert.equal(await next, true);
});
