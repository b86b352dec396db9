import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { oddRegressions, regressions } from "./regressions.ts";
import { runSeed, sweepNodes } from "./run.ts";

// The seeds are always the same, so that a new failure points to a change of the code. `npm run
// simulate -- node` runs new seeds.
const first = Number(process.env["SEED"] ?? 1);
const count = Number(process.env["SEEDS"] ?? (process.env["SEED"] === undefined ? 40 : 1));

describe("Whole nodes in simulation", () => {
  test("behave identically for the same seed", async () => {
    for (const seed of [first, first + 1, first + 2]) {
      const [once, again] = [await runSeed(seed), await runSeed(seed)];
      assert.equal(once.traceHash, again.traceHash, `seed ${seed}`);
      assert.equal(once.events, again.events, `seed ${seed}`);
    }
    assert.notEqual((await runSeed(first)).traceHash, (await runSeed(first + 1)).traceHash);
  });

  for (const [isOdd, list] of [[false, regressions] as const, [true, oddRegressions] as const]) {
    for (const { seed, what } of list) {
      test(`do not repeat an earlier error: ${what} (seed ${seed})`, async () => {
        const { failure, tail } = await runSeed(seed, isOdd);
        assert.equal(failure, null, tail.join("\n"));
      });
    }
  }

  test("keep all guarantees, whatever fails", async (context) => {
    const last = first + count - 1;
    context.diagnostic(`seeds ${first} to ${last}; SEED=n runs one, SEEDS=n that many`);
    const { failures, seeds, operations, watched, digests, backups } = await sweepNodes({
      first,
      last,
    });
    const [failure] = failures;
    const text = failure && `seed ${failure.seed}: ${failure.failure}\n${failure.tail.join("\n")}`;
    assert.equal(failures.length, 0, text);
    assert.equal(seeds, count);
    assert.ok(operations.done > 50 * count, `${operations.done} operations were answered`);
    assert.ok(
      operations.unknown < operations.done / 5,
      `${operations.unknown} operations have an unknown outcome`,
    );
    assert.ok(watched > 20 * count, `${watched} changes were watched`);
    assert.ok(digests > 10 * count || count === 1, `only ${digests} digests were exchanged`);
    assert.ok(backups > count || count === 1, `only ${backups} backups were complete`);
  });

  test("find a replica with a wrong state, and replace it", async (context) => {
    const seeds = Math.ceil(count / 5);
    const last = first + seeds - 1;
    context.diagnostic(`seeds ${first} to ${last}, with one odd replica each`);
    const { failures, odd } = await sweepNodes({ first, last, isOdd: true });
    const [failure] = failures;
    const text = failure && `seed ${failure.seed}: ${failure.failure}\n${failure.tail.join("\n")}`;
    assert.equal(failures.length, 0, text);
    // Each run checks that the changed replica recovers, and that no other replica is reported as
    // different.
    assert.ok(odd.made >= seeds / 2 || seeds === 1, `only ${odd.made} replicas were changed`);
    assert.ok(odd.found >= 2 * odd.made, `only ${odd.found} reports found the changed replica`);
  });
});
