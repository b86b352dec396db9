import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { ScanPace } from "../../server/routing/scan-pace.ts";

/** Returns how many of eight scans begin in each wave, after a scan that has found some keys. */
async function wavesOf(foundKeys: number, limit: number): Promise<readonly number[]> {
  const due: (() => void)[] = [];
  const pace = new ScanPace({
    after: (_ms, run) => {
      due.push(run);
      return { cancel: () => {} };
    },
  });
  pace.ended(foundKeys);
  const begun: null[] = [];
  for (let scan = 0; scan < 8; scan++) {
    void pace.begin(limit).then(() => begun.push(null));
  }
  const waves: number[] = [];
  for (await nextTurn(); begun.length > 0; await nextTurn()) {
    waves.push(begun.splice(0).length);
    due.splice(0).forEach((run) => run());
  }
  return waves;
}

test("long scans begin in waves, without waiting for the end of others", async () => {
  assert.deepEqual(await wavesOf(1000, 60), [3, 3, 2]);
  assert.deepEqual(await wavesOf(1000, 1000), [1, 1, 1, 1, 1, 1, 1, 1]);
});

test("scans begin together if they are short, or find few keys", async () => {
  assert.deepEqual(await wavesOf(1000, 7), [8]);
  assert.deepEqual(await wavesOf(1, 1000), [8]);
});
