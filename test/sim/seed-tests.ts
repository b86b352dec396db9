import assert from "node:assert/strict";
import { test } from "node:test";
import { seed as first } from "../support/seed.ts";
import { type PresetName, runSeed } from "./presets.ts";

/** Declares a test for each of some seeds of a simulation. They are new ones in the full run. */
export function testSeeds(name: PresetName, count: number): void {
  for (let seed = first; seed < first + count; seed++) {
    test(`whole nodes keep all guarantees in the preset ${name} with seed ${seed}`, async () => {
      const { failure, tail } = await runSeed(name, seed);
      const again = `npm run simulate -- ${name} --seed ${seed} --trace`;
      assert.equal(failure, null, [...tail, failure, again].join("\n"));
    });
  }
}
