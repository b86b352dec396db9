import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { type RunResult, totalsOf } from "../engine/run.ts";
import { type PresetName, runSeed } from "../presets.ts";
import { sweep } from "../sweep.ts";
import { oddRegressions, regressions } from "./regressions.ts";

// The seeds are always the same, so that a new failure points to a change of the code. `npm run
// simulate` runs new seeds.

/** Checks that all runs have passed. Returns a function that sums the counts with a pattern. */
function passed(name: PresetName, results: readonly RunResult[]): (kinds: RegExp) => number {
  for (const { seed, failure, tail } of results) {
    const again = `npm run simulate -- ${name} --seed ${seed} --trace`;
    assert.equal(failure, null, [...tail, failure, again].join("\n"));
  }
  const totals = [...totalsOf(results)];
  return (kinds) => totals.reduce((sum, [kind, count]) => sum + (kinds.test(kind) ? count : 0), 0);
}

/** For each preset, its number of seeds, and things that must have happened in them. */
const samples: readonly (readonly [PresetName, number, readonly RegExp[]])[] = [
  ["all", 19, [/data with loss/, /checked: restores$/, /checked: moves/, /^prefix: ok/]],
  ["recovery", 5, [/^recovery: ok/, /data with loss/]],
  ["transactions", 5, [/ killed$/, /^late/, /^twice/, /^transactions: ok/]],
  ["large", 5, [/ killed$/, /^late/, /^twice/, /^large: ok/]],
  ["resharding", 6, [/ killed$/, /^late/, /^twice/, /checked: moves/]],
  ["archive", 3, [/checked: moments/, /checked: cuts/, /checked: folds/, /checked: snapshots/]],
  ["namespaces", 4, [/without a replica$/, /txn: ok$/, /compact: ok$/, /watchers: events$/]],
];

describe("Whole nodes in simulation", () => {
  test("behave identically for the same seed", async () => {
    const hashes = new Set<string>();
    for (const [name, seed] of [
      ["node", 1],
      ["all", 1],
      ["all", 3],
      ["all", 8],
    ] as const) {
      const [once, again] = [await runSeed(name, seed), await runSeed(name, seed)];
      assert.deepEqual(
        [again.traceHash, again.counts],
        [once.traceHash, once.counts],
        `${name} ${seed}`,
      );
      hashes.add(once.traceHash);
    }
    assert.equal(hashes.size, 4);
  });

  for (const [isOdd, list] of [[false, regressions] as const, [true, oddRegressions] as const]) {
    for (const { seed, what } of list) {
      test(`do not repeat an earlier error: ${what} (seed ${seed})`, async () => {
        passed("node", [await runSeed("node", seed, isOdd)]);
      });
    }
  }

  test("keep all guarantees, whatever fails", async () => {
    const seeds = 30;
    const count = passed("node", await sweep<RunResult>("node", { first: 1, last: seeds }));
    const [done, unknown] = [count(/^requests: done/), count(/^requests: unknown/)];
    assert.ok(done > 50 * seeds && unknown < done / 5, `${done} answered, ${unknown} unknown`);
    assert.ok(count(/^watched: change/) > 20 * seeds, "few changes were watched");
    assert.ok(count(/^checked: digests/) > 10 * seeds, "few digests were exchanged");
    assert.ok(count(/^backups: ok/) > seeds, "few backups were complete");
  });

  test("find a replica with a wrong state, and replace it", async () => {
    const count = passed(
      "node",
      await sweep<RunResult>("node", { first: 1, last: 8, isOdd: true }),
    );
    const [made, found] = [count(/^odd replicas: made/), count(/^odd replicas: found/)];
    assert.ok(made >= 4 && found >= 2 * made, `${made} replicas changed, ${found} reports`);
  });

  for (const [name, seeds, kinds] of samples) {
    test(`keep all guarantees in the preset ${name}`, async () => {
      const results = [...(await sweep<RunResult>(name, { first: 1, last: seeds }))];
      const missing = () => kinds.filter((kind) => passed(name, results)(kind) === 0);
      // Any change of the code changes what a seed does, so further seeds may be needed.
      while (missing().length > 0 && results.length < 3 * seeds) {
        results.push(await runSeed(name, results.length + 1));
      }
      assert.deepEqual(missing(), [], "no seed has had these");
    });
  }
});
