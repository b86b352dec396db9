import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as settled } from "node:timers/promises";
import { ChunkWindow } from "../../server/data/large/chunk-window.ts";
import { largeLimits } from "../../server/data/large/large-limits.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";

test("a node has three chunks in flight while keys are written, and otherwise twelve", async () => {
  let [nowMs, mark] = [0, 0];
  const window = new ChunkWindow({
    limits: { ...largeLimits, slotMs: 60_000 },
    writeMark: () => mark,
    clock: () => nowMs,
    timers: systemTimers,
  });
  /** Sends twenty chunks. Returns how many were in flight before the first answer. */
  const inFlight = async (): Promise<number> => {
    const answer = Promise.withResolvers<void>();
    let count = 0;
    const send = (): Promise<void> => {
      count += 1;
      return answer.promise;
    };
    const sending = Array.from({ length: 20 }, () => window.send(send));
    await settled();
    const before = count;
    const { hasSpareRoom } = window;
    answer.resolve();
    await Promise.all(sending);
    assert.deepEqual([hasSpareRoom, count], [false, 20]);
    return before;
  };
  assert.deepEqual([window.hasSpareRoom, await inFlight()], [false, 3]);
  nowMs += largeLimits.quietMs;
  assert.deepEqual([window.hasSpareRoom, await inFlight()], [true, 12]);
  mark += 1;
  assert.deepEqual([window.hasSpareRoom, await inFlight()], [false, 3]);
  // A client that writes every few seconds meets the wide window only once.
  await window.send(async () => void ((mark += 1), window.hasSpareRoom));
  nowMs += 9 * largeLimits.quietMs;
  assert.equal(await inFlight(), 3);
  nowMs += largeLimits.quietMs;
  assert.equal(await inFlight(), 12);
});
