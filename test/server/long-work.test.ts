import assert from "node:assert/strict";
import { test } from "node:test";
import { runWork } from "../../server/base/runtime/long-work.ts";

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

test("short work runs at once", () => {
  assert.equal(
    runWork(1000, () => "done"),
    "done",
  );
});
