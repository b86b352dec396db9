import assert from "node:assert/strict";
import { it } from "node:test";
import * as fc from "fast-check";
import { predates } from "../../cluster/feature-level.ts";
import { Revision } from "../../cluster/types.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { encodeEntryPayload } from "../../storage/commands/entry-payload.ts";
import { envelope } from "../support/random-commands.ts";
import { fuzzParameters } from "../support/seed.ts";
import { hex, ShardHarness, type HarnessOptions } from "../support/shard-harness.ts";
import { recomputeDigest } from "../support/rows.ts";

/** The limits are so small that answers are evicted all the time. */
const options: HarnessOptions = {
  limits: {
    retryWindowsMax: 3,
    windowAnswersMax: 5,
    windowBytesMax: 300,
    answerBytesMax: 60,
    idempotencyKeysMax: 3,
    idempotencyEntriesMax: 12,
    answersBytesMax: 1000,
    answersKeptMs: 0,
  },
};

const entry = fc.record({
  floor: fc.constantFrom(0, 0, 0, 7, 30),
  envelopes: fc.array(envelope, { maxLength: 4 }),
  /** The time since the last entry, if this one has a time. */
  passedMs: fc.constantFrom(null, 0, 700),
});

/** Things that can happen to one replica between two log entries. */
const event = fc.constantFrom(
  "nothing" as const,
  "nothing" as const,
  "nothing" as const,
  "persist" as const,
  "persist log" as const,
  "restart" as const,
  "snapshot" as const,
  "look at digest" as const,
  "time passes" as const,
);

const numRuns = Number(process.env["RUNS"] ?? 150);

it("The same entries give the same bytes, results and digests, whatever the batches, restarts and snapshots in between", async () => {
  const steps = fc.array(fc.tuple(entry, event, event), {
    maxLength: 60,
    size: "max",
  });
  await fc.assert(
    fc.property(steps, async (plan) => {
      let left = await ShardHarness.create(options);
      let right = await ShardHarness.create(options);
      let ms = 0;
      for (const [{ floor, envelopes, passedMs }, leftEvent, rightEvent] of plan) {
        ms += passedMs ?? 0;
        const hasTime = passedMs !== null && !predates(left.machine.featureLevel, "stamped_time");
        const time = hasTime ? { lifeMs: ms, delayMs: 2 * ms } : undefined;
        const commands = envelopes.map(encodeCommandEnvelope);
        const payload = encodeEntryPayload(Revision(floor), commands, undefined, time);
        const leftResults = left.applyEntry(payload).map((result) => hex(result.encode()));
        const rightResults = right.applyEntry(payload).map((result) => hex(result.encode()));
        assert.deepEqual(rightResults, leftResults);
        left = await happen(left, leftEvent);
        right = await happen(right, rightEvent);
        assert.equal(right.machine.revision, left.machine.revision);
      }
      await left.persist();
      await right.persist();
      assert.deepEqual(await right.rows(), await left.rows());
      assert.equal(right.machine.digest, left.machine.digest);
      assert.equal(await recomputeDigest(left.machine), left.machine.digest);
    }),
    fuzzParameters(numRuns),
  );
});

async function happen(
  harness: ShardHarness,
  what: typeof event extends fc.Arbitrary<infer T> ? T : never,
): Promise<ShardHarness> {
  switch (what) {
    case "nothing":
      return harness;
    case "persist":
      await harness.persist();
      return harness;
    case "persist log":
      await harness.persist({ logOnly: true });
      return harness;
    case "restart":
      await harness.persist({ logOnly: true });
      await harness.restart();
      return harness;
    case "snapshot": {
      await harness.persist();
      const successor = await ShardHarness.create(options);
      await harness.sendSnapshot(successor);
      return successor;
    }
    case "look at digest":
      assert.equal(await recomputeDigest(harness.machine), harness.machine.digest);
      return harness;
    case "time passes":
      harness.nowMs += 1700;
      harness.machine.dueCommands(100);
      return harness;
    default:
      throw new Error(`unknown event ${String(what)}`);
  }
}
