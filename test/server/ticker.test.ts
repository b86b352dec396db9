import assert from "node:assert/strict";
import { test } from "node:test";
import { Ticker } from "../../server/base/runtime/ticker.ts";

test("the tick after a pause counts all intervals that have passed", () => {
  let [nowMs, fire] = [0, () => {}];
  const ticks: number[] = [];
  const timers = { after: (_: number, run: () => void) => ((fire = run), { cancel() {} }) };
  const onTick = (count: number) => ticks.push(count);
  new Ticker({ intervalMs: 100, clock: () => nowMs, timers, onTick }).start();
  for (nowMs of [99, 230, 3000, 3100]) {
    fire();
  }
  assert.deepEqual(ticks, [1, 1, 28, 1]);
});
