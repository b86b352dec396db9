import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import { after, limit, now } from "../../client/base/time.ts";

const wait = (ms: number) => new Promise<void>((resolve) => after(ms, resolve));

test("a fake timer runs once, by the fake or by the real time", async ({ mock }) => {
  mock.timers.enable({ apis: ["setTimeout"] });
  const runs: string[] = [];
  after(5, () => runs.push("fake"));
  after(5, () => runs.push("cancelled")).cancel();
  after(10, () => runs.push("real"));
  mock.timers.tick(5);
  assert.deepEqual(runs, ["fake"]);
  await wait(20);
  mock.timers.tick(20);
  assert.deepEqual(runs, ["fake", "real"]);
});

test("the clock runs on while a fake clock comes, stands still, jumps and goes", async (context) => {
  const [real, hourMs] = [performance, 3_600_000];
  context.after(() => void Reflect.set(globalThis, "performance", real));
  context.mock.timers.enable({ apis: ["setTimeout"] });
  let fakeMs = -hourMs;
  const startMs = now();
  Reflect.set(globalThis, "performance", { now: () => fakeMs });
  await wait(20);
  assert.ok(now() >= startMs + 15);
  fakeMs += hourMs;
  assert.ok(now() >= startMs + hourMs);
  Reflect.set(globalThis, "performance", real);
  assert.equal(Math.floor((now() - startMs) / hourMs), 1);
});

test("time limits share one listener of a signal, so that Node.js warns of no leak", () => {
  const closing = new AbortController();
  const limits = Array.from({ length: 20 }, () => limit(60_000, [closing.signal]));
  const listeners = getEventListeners(closing.signal, "abort").length;
  closing.abort();
  limits.forEach((each) => each.end());
  assert.equal(listeners, 1);
  assert.ok(limits.every(({ signal }) => signal.aborted));
});
