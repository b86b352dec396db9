import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { isBatched } from "../../storage/commands/batch-command.ts";
import {
  decodeCommandEnvelope,
  encodeCommandEnvelope,
} from "../../storage/commands/command-codec.ts";
import type { BatchedWrite, Command, CommandOutcome } from "../../storage/commands/commands.ts";
import { keyCommand } from "../support/random-commands.ts";
import { make, plain, ShardHarness } from "../support/shard-harness.ts";

const batchOf = (...commands: readonly Command[]) =>
  ({
    type: "batch",
    writes: commands.map((command) => ({ command, idempotency: null })),
  }) as Command;

function outcomesOf([outcome]: readonly CommandOutcome[]): readonly CommandOutcome[] {
  assert.equal(outcome?.result.type, "batch");
  return outcome.result.outcomes;
}

test("a batch has the outcomes, events and state of its writes as single commands", async () => {
  const idempotency = fc.record({
    key: fc.constantFrom("a", "b", "c"),
    fingerprint: fc.constantFrom("x", "y"),
    client: fc.constant("c"),
  });
  const write = fc.record({
    command: keyCommand.filter(isBatched),
    idempotency: fc.option(idempotency, { freq: 2 }),
  }) as fc.Arbitrary<BatchedWrite>;
  const batches = fc.array(fc.array(write, { minLength: 1, maxLength: 12 }), { maxLength: 6 });
  const property = fc.property(batches, async (all) => {
    const [joint, single] = [await ShardHarness.create(), await ShardHarness.create()];
    for (const writes of all) {
      assert.deepEqual(
        outcomesOf(joint.apply([plain({ type: "batch", writes })])),
        single.apply(writes.map((each) => ({ ...plain(each.command), ...each }))),
      );
      assert.equal(joint.machine.digest, single.machine.digest);
    }
    assert.deepEqual(joint.changes, single.changes);
  });
  await fc.assert(property, { seed: 1, numRuns: 150 });
});

test("a node's retry of a batch changes nothing, and only large outcomes are abridged", async () => {
  const harness = await ShardHarness.create({ limits: { answerBytesMax: 100 } });
  harness.run(make.put("large", "x".repeat(200)), make.put("small", "y"));
  const previous = { wantPrevious: true };
  const counts = Array.from({ length: 30 }, () => make.increment("n", 1n));
  const envelope = {
    ...plain(batchOf(make.put("large", "", previous), make.put("small", "", previous), ...counts)),
    request: { origin: "n2", sequence: 1, ackedBelow: 1 },
  };
  const [large, ...others] = outcomesOf(harness.apply([envelope]));
  await harness.persist();
  await harness.restart();
  const again = harness.apply([envelope]);
  assert.equal(again[0]?.replayed, true);
  assert.deepEqual(outcomesOf(again), [
    { ...large, isAbridged: true, result: { ...large?.result, previous: null } },
    ...others,
  ]);
  assert.equal(String(harness.machine.get(Buffer.from("n"))?.value), "30");
});

test("the result of a batch has a limited size", async () => {
  const harness = await ShardHarness.create({ limits: { transactionAnswerBytesMax: 15 } });
  const swap = make.put("a", "0123456789", { wantPrevious: true });
  const outcomes = outcomesOf(harness.apply([plain(batchOf(swap, swap, swap, make.put("b", "")))]));
  assert.deepEqual(
    outcomes.map(({ isAbridged }) => isAbridged),
    [false, false, true, false],
  );
});

test("a batch that contains a batch or a lock cannot be decoded", () => {
  for (const inner of [batchOf(), make.acquire("l", "o")]) {
    const bytes = encodeCommandEnvelope(plain(batchOf(inner)));
    assert.throws(() => decodeCommandEnvelope(bytes), /a batch cannot contain/);
  }
});
