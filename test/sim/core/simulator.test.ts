import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { describe, test } from "node:test";
import { seed as firstSeed } from "../../support/seed.ts";
import { runCoreSeed } from "./run.ts";
import { simulate } from "./world.ts";

const seeds = 150;

describe("the simulator", () => {
  test(`no invariant breaks and every group recovers, seeds ${firstSeed} and the next ${seeds - 1}`, () => {
    const totals = { acknowledged: 0, reads: 0, snapshots: 0, crashes: 0, cuts: 0, changes: 0 };
    for (let seed = firstSeed; seed < firstSeed + seeds; seed++) {
      const { counts: result, failure, tail } = runCoreSeed(seed);
      const replay = `npm run simulate -- core --seed ${seed} --trace`;
      assert(result !== null, `${tail.join("\n")}\n${failure}\nreplay: ${replay}`);
      totals.acknowledged += result.acknowledged;
      totals.reads += result.reads;
      totals.snapshots += result.snapshots;
      totals.crashes += result.crashes;
      totals.cuts += result.cuts;
      totals.changes += result.changes;
    }
    // On average, each kind of event must happen more than once per run. Otherwise, the simulation
    // tests too little.
    for (const [what, total] of Object.entries(totals)) {
      assert(total > seeds, `${what}: only ${total} in ${seeds} runs`);
    }
  });

  test("the same seed gives the same run, line by line", () => {
    for (let seed = 1; seed <= 5; seed++) {
      assert.equal(hashOfRun(seed), hashOfRun(seed));
    }
  });

  test("another seed gives another run", () => {
    assert.notEqual(hashOfRun(1), hashOfRun(2));
  });

  test("tracing a run does not change it", () => {
    const lines: string[] = [];
    assert.deepEqual(
      simulate(7),
      simulate(7, (line) => lines.push(line)),
    );
    assert(lines.length > 100);
  });
});

function hashOfRun(seed: number): string {
  const hash = createHash("sha256");
  simulate(seed, (line) => hash.update(line).update("\n"));
  return hash.digest("hex");
}
