import assert from "node:assert/strict";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { make, ShardHarness } from "../support/shard-harness.ts";

test("a snapshot continues at any byte, without reading the state from its beginning", async (t) => {
  const harness = await ShardHarness.create();
  for (let number = 0; number < 100; number++) {
    harness.run(make.put(`k${number}`, `${number}`.padEnd(20_000)));
  }
  await harness.persist();
  const iterate = t.mock.method(harness.database, "iterate");
  const reader = harness.machine.snapshot();
  const seek = t.mock.method(iterate.mock.calls.at(-1)?.result ?? assert.fail(), "seek");
  const from = (offset: number) => buffer(reader.chunks(50_000, offset));
  const whole = await from(0);
  harness.run(make.put("k99", "later"));
  await harness.persist();
  for (const offset of [0, 1, 12, 13, 80_000, 700_001, whole.length - 1, whole.length]) {
    assert.ok((await from(offset)).equals(whole.subarray(offset)), `from byte ${offset}`);
  }
  const firstKey = Buffer.from(seek.mock.calls.at(-1)?.arguments[0].gte ?? []);
  assert.match(firstKey.toString("latin1"), /k[789]\d?$/);
  await reader.close();
});
