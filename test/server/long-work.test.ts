import assert from "node:assert/strict";
import { test } from "node:test";
import { beginWork, runWork } from "../../server/base/runtime/long-work.ts";

const MiB = 1024 * 1024;

function spin(durationMs: number): void {
  const endMs = performance.now() + durationMs;
  while (performance.now() < endMs) {
    // Block the event loop.
  }
}

test("long work leaves half of the time to everything else", async () => {
  const begunMs = performance.now();
  const ends = Array.from({ length: 4 }, async () => {
    await runWork(MiB, () => spin(20));
    return performance.now() - begunMs;
  });
  const [, , , last = 0] = await Promise.all(ends);
  // Timers can be 2 ms early, because Node rounds down both their start and their delay.
  assert.ok(last >= 4 * 20 + 3 * 18, `${last} ms`);
});

test("work on other threads begins in separate iterations, and its rests add up", async () => {
  await beginWork(0);
  let iteration = 0;
  let ticker = setImmediate(function tick() {
    iteration += 1;
    ticker = setImmediate(tick);
  });
  const begun = await Promise.all([1, 2, 3].map(() => beginWork(0).then(() => iteration)));
  clearImmediate(ticker);
  assert.equal(new Set(begun).size, 3);
  const begunMs = performance.now();
  await Promise.all(Array.from({ length: 200 }, () => beginWork(0.5)));
  assert.ok(performance.now() - begunMs >= 95);
});

test("short work runs at once", () => {
  assert.equal(
    runWork(1000, () => "done"),
    "done",
  );
});
