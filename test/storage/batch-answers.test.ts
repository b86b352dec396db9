import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { ruleChanges } from "../../cluster/feature-level.ts";
import type { Command, CommandOutcome } from "../../storage/commands/commands.ts";
import { answersOfRow } from "../../storage/retries/answer-rows.ts";
import { timePassedMsMax } from "../../storage/retries/kept-answers.ts";
import { stateLimits } from "../../storage/state/state-limits.ts";
import { stateTable } from "../../storage/state/state-tables.ts";
import { seed } from "../support/seed.ts";
import { recomputeDigest } from "../support/rows.ts";
import { bytes, hex, make, plain, ShardHarness } from "../support/shard-harness.ts";
import { moves, MovingShards, nameThat } from "./moving-shards.ts";

const level = ruleChanges.batch_answers;

function write(name: string, key: string, fingerprint = "f", client = "c") {
  return { command: make.increment(name, 1n), idempotency: { key, fingerprint, client } };
}

/** Applies a batch that increments each name. Returns whether each write was replayed. */
function send(shard: ShardHarness, key: string, names: readonly string[], at = level): boolean[] {
  const writes = names.map((name, position) => write(name, `${key}/${position}`));
  const [outcome] = shard.apply([{ ...plain({ type: "batch", writes }), level: at }]);
  assert.ok(outcome?.result.type === "batch");
  return outcome.result.outcomes.map(({ replayed }) => replayed);
}

/** Returns the answers of each row, as a backup gets them. */
async function answerRows(shard: ShardHarness): Promise<string[][]> {
  await shard.persist();
  const rows = (await shard.rows()).map((row) =>
    row.split(" ").map((it) => Buffer.from(it, "hex")),
  );
  return rows
    .filter(([key]) => key[0] === stateTable.answers)
    .map(([key, record]) => answersOfRow({ key: key.subarray(1), body: record.subarray(0, -4) }))
    .map((all) => all.map((it) => [hex(it.name), hex(it.resource), hex(it.outcome)].join()));
}

test("a batch keeps one row, with the answers that its writes had below that level", async () => {
  const names = Array.from({ length: 100 }, (_, at) => `key${at}`);
  const older = await ShardHarness.create();
  const newer = await ShardHarness.create();
  send(older, "b", names, level - 1);
  send(newer, "b", names);
  const single = await answerRows(older);
  const shared = await answerRows(newer);
  assert.deepEqual([single.length, shared.length], [100, 1]);
  assert.deepEqual(shared.flat().sort(), single.flat().sort());
  assert.ok(newer.machine.keptAnswerBytes < older.machine.keptAnswerBytes / 4);
  // The level rises between a batch and its retry.
  assert.deepEqual(send(older, "other", ["a", "b"]), [false, false]);
  assert.deepEqual(send(older, "b", [...names, "new"]), [...names.map(() => true), false]);
});

test("a row stays for the full time after its last write, and then frees all space", async () => {
  const shard = await ShardHarness.create();
  const { answersKeptMs } = stateLimits;
  const names = Array.from({ length: 300 }, (_, at) => `key${at}`);
  send(shard, "b", names.slice(0, 2));
  await shard.lead(answersKeptMs / 2);
  send(shard, "b", names);
  assert.equal((await answerRows(shard)).length, 1 + 300 - 256);
  await shard.lead(1.5 * answersKeptMs);
  assert.ok(send(shard, "b", names).every(Boolean));
  await shard.lead(1.5 * answersKeptMs + 3 * timePassedMsMax);
  assert.deepEqual([await answerRows(shard), shard.machine.keptAnswerBytes], [[], 0]);
});

const names = [0, 1, 2, 3].map((n) => nameThat(n < 2, (at) => `key${n}-${at}`));
const anyWrite = fc.tuple(
  fc.constantFrom(...names),
  fc.constantFrom("a/0", "a/1", "a/2", "a/3", "b/0", "b/1", "a/01", "a"),
  fc.constantFrom("f", "f", "f", "g"),
  fc.constantFrom("c", "c", "c", "d"),
);
const anyWrites = fc.array(anyWrite, { minLength: 1, maxLength: 6 });
const anyStep = fc.oneof(
  fc.record({ type: fc.constantFrom("batch", "single", "acknowledge"), writes: anyWrites }),
  fc.record({ type: fc.constantFrom("batch", "single", "move", "restart"), writes: anyWrites }),
);

test("shared rows answer like single ones, through acknowledgements, moves and restarts", async () => {
  const property = fc.property(fc.array(anyStep, { maxLength: 14 }), async (steps) => {
    const pair = await MovingShards.create();
    const shards = [pair.donor, pair.taker];
    /** The first answer and the fingerprint, by key and Idempotency-Key. */
    const model = new Map<string, { outcome: CommandOutcome; fingerprint: string }>();
    let hasMoved = false;
    const run = ({ type, writes }: (typeof steps)[number]): void => {
      for (const [shard, own] of Map.groupBy(
        writes,
        ([name]) => shards[+(hasMoved && moves(name))],
      )) {
        if (type === "acknowledge") {
          for (const [name, key] of own) {
            shard.run({ type: "acknowledge", key: bytes(name), idempotencyKey: key });
            model.delete(`${name} ${key}`);
          }
          continue;
        }
        const all = own.map((each) => write(...each));
        const batch: Command = { type: "batch", writes: all };
        const outcomes =
          type === "single"
            ? shard.apply(all.map((each) => ({ ...plain(batch), ...each })))
            : shard.run(batch).outcomes;
        for (const [at, [name, key, fingerprint]] of own.entries()) {
          const first = model.get(`${name} ${key}`);
          const outcome = outcomes[at];
          if (first === undefined) {
            assert.deepEqual([outcome.result.type, outcome.replayed], ["update", false]);
            model.set(`${name} ${key}`, { outcome, fingerprint });
          } else if (first.fingerprint === fingerprint) {
            assert.deepEqual(outcome, { ...first.outcome, replayed: true });
          } else {
            assert.equal(outcome.result.type, "idempotency_mismatch");
          }
        }
      }
    };
    for (const step of steps) {
      if (step.type === "move") {
        // These writes follow the copy of the rows.
        pair.once("arcs_release", () => run(step));
        assert.equal((await pair.run(pair.plan(hasMoved))).type, "done");
        hasMoved = !hasMoved;
      } else if (step.type === "restart") {
        for (const shard of shards) {
          await shard.persist();
          await shard.restart();
        }
      } else {
        run(step);
      }
    }
    const kept = [...(await answerRows(pair.donor)), ...(await answerRows(pair.taker))];
    assert.equal(kept.flat().length, model.size);
    assert.equal(await recomputeDigest(pair.donor.machine), pair.donor.machine.digest);
  });
  await fc.assert(property, { seed, numRuns: 80 });
});
