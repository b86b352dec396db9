import assert from "node:assert/strict";
import { test } from "node:test";
import { commandTypes } from "../../../storage/commands/command-table.ts";
import { notInGate } from "../../support/limits.ts";
import { seed as first } from "../../support/seed.ts";
import { generators } from "./generators.ts";
import { missingRows, runSeed } from "./run.ts";

/** Two or three seeds apply every row of the command table. */
const seedsMax = 20;

async function run(seed: number) {
  const result = await runSeed(seed);
  const again = `npm run simulate -- commands --seed ${seed} --trace`;
  assert.equal(result.failure, null, [...result.tail, result.failure, again].join("\n"));
  return result;
}

test("every row of the command table has a generator", () => {
  const rows = generators.flatMap(([, , named]) => named.split(" ")).filter((row) => row !== "");
  assert.deepEqual(rows.toSorted(), commandTypes.toSorted());
});

test("random clients lead to every command, and get true answers", async () => {
  const results = [];
  // Seed 1 also exports and imports its keys.
  for (let seed = 1; seed <= seedsMax && missingRows(results).length > 0; seed++) {
    results.push(await run(seed));
  }
  assert.deepEqual(missingRows(results), []);
});

test(`random clients get true answers with seed ${first + seedsMax}`, notInGate, () =>
  run(first + seedsMax),
);
