import assert from "node:assert/strict";
import { test } from "node:test";
import { runSeed } from "./sim/node/run.ts";

// These are the seeds of `npm test`. sim/node/node-sim.test.ts runs hundreds.
for (let seed = 1; seed <= 5; seed++) {
  test(`whole nodes keep all guarantees in the simulation with seed ${seed}`, async () => {
    const { failure, tail } = await runSeed(seed);
    assert.equal(failure, null, tail.join("\n"));
  });
}
