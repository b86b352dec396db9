import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./eventually.ts";
import { limits } from "./limits.ts";

test("a failed assertion ends the wait, although the next attempt would pass", async () => {
  let calls = 0;
  const waiting = eventually("the second call", limits.stepMs, async () => {
    assert.equal(++calls, 2);
    return true;
  });
  await assert.rejects(waiting, assert.AssertionError);
  assert.equal(calls, 1);
});

test("null and other errors mean that the state is not there yet", async () => {
  const answers = [async () => null, () => Promise.reject(new Error("refused")), async () => 0];
  assert.equal(await eventually("an answer", limits.stepMs, () => answers.shift()()), 0);
});

test("a wait that runs out names the state and the last error", async () => {
  const waiting = eventually("a leader", 100, () => Promise.reject(new Error("refused")));
  await assert.rejects(waiting, /a leader did not happen within 100 ms: Error: refused/);
});
