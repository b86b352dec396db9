import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { ImportItem } from "../../client/cli/formats/items.ts";
import { ImportPass, type ImportPassOptions } from "../../client/cli/transfer/pass.ts";

/** Imports keys. Each batch ends when no more can be sent, the newest first. */
async function load(
  keys: readonly string[],
  valueBytes: number,
  own: Partial<ImportPassOptions> = {},
) {
  const value = Buffer.alloc(valueBytes);
  const open: (() => void)[] = [];
  const stored = new Map<string, number>();
  const pass = new ImportPass({
    ...{ name: "file", onConflict: "overwrite", skip: 0, readsValues: false },
    isUngrouped: () => false,
    onBatch: () => {},
    handle: async (items) => {
      await new Promise<void>((resolve) => open.push(resolve));
      assert.ok(!items.some(({ key }) => key.toString() === "refused"));
      return items.map(({ key, line }) => {
        stored.set(key.toString(), line);
        return "stored";
      });
    },
    ...own,
  });
  async function* items(): AsyncGenerator<ImportItem> {
    for (const [at, key] of keys.entries()) {
      yield { key: Buffer.from(key), value, line: at + 1, ttlMs: null, contentType: "" };
    }
  }
  const running = pass.run(items()).catch(() => {});
  let batchesMax = 0;
  for (await nextTurn(); open.length > 0; await nextTurn()) {
    batchesMax = Math.max(batchesMax, open.length);
    open.pop()?.();
  }
  await running;
  return { pass, stored, batchesMax };
}

const numbers = Array.from({ length: 4000 }, (_, at) => String(at));

test("an import has more batches in flight only if they are known to be small", async (context) => {
  context.mock.method(performance, "now", () => 0);
  assert.equal((await load(numbers, 256)).batchesMax, 16);
  assert.equal((await load(numbers, 4096)).batchesMax, 4);
  assert.equal((await load(numbers.slice(0, 20), 900_000)).batchesMax, 4);
  assert.equal((await load(numbers, 256, { readsValues: true })).batchesMax, 4);
});

test("an import keeps few batches in flight if they end slowly", async (context) => {
  let nowMs = 0;
  context.mock.method(performance, "now", () => nowMs);
  const { batchesMax } = await load(numbers, 256, { onBatch: () => (nowMs += 450) });
  assert.equal(batchesMax, 4);
});

test("the later line of a key wins, although later batches end first", async () => {
  const { stored, pass } = await load(numbers.with(1200, "7"), 256);
  assert.deepEqual([stored.get("7"), pass.counts.repeated], [1201, 1]);
});

test("a failed import counts all batches in flight, and continues at the failed one", async () => {
  const { stored, pass } = await load(numbers.with(250, "refused"), 256);
  assert.deepEqual([pass.done, pass.counts.unknown, pass.counts.stored], [200, 100, stored.size]);
  assert.ok(numbers.slice(0, 200).every((key) => stored.has(key)));
});
