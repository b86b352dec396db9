// A prepared part finishes as it was judged, whatever happens to its shard in between.
import assert from "node:assert/strict";
import { test } from "node:test";
import { DecidedWrites } from "../../storage/backup/shards/decided-writes.ts";
import { newJob } from "../../storage/commands/job-state.ts";
import { recordAfterAll } from "../../storage/machine/keys/branch-plan.ts";
import { decodeStoredRecord } from "../../storage/machine/keys/key-record.ts";
import { stateTable } from "../../storage/state/state-tables.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";

const key = bytes("q/1");
const commit = { succeeded: true, revision: 1000 };
const idle = { type: "ttl_checkpoint", remaining: [] };
const later = { job: { ...newJob, delayMs: 1000 } };
const textOf = (record) => record && Buffer.from(record.value).toString();

/** Returns a shard at this level with a claimed job, and a function that prepares operations. */
async function claimed(level: number) {
  const shard = await ShardHarness.create();
  const run = (command, at = level) => shard.apply([{ ...plain(command), level: at }])[0].result;
  run(make.put("q/1", "work"));
  const fence = { lock: key, token: run({ type: "take", key, owner: "w", ttlMs: 5000 }).token };
  const prepare = (...success) => {
    const part = { type: "transaction", compares: [], success, failure: [] };
    const attempt = { id: "t", stamp: 0, home: 9 };
    const { verdict } = run({ type: "txn_prepare", attempt, part, waits: true, patienceMs: 1000 });
    assert.equal(verdict.success.refusal, null);
    return verdict;
  };
  return { shard, run, fence, prepare };
}

/** Finishes the part after a restart. Returns the job's value, which a backup must predict. */
async function finish(shard: ShardHarness): Promise<string | null> {
  await shard.persist();
  await shard.restart();
  const frozen = shard.machine.freeze();
  const { operations } = (await DecidedWrites.of(frozen, () => commit)).take(key);
  const stored = decodeStoredRecord(await frozen.state.get(stateTable.keys, key));
  await frozen.state.close();
  shard.apply([{ ...plain({ type: "txn_finish", id: "t", commit }), level: 1 }]);
  const value = textOf(shard.machine.get(key));
  assert.equal(textOf(recordAfterAll(stored, operations, 1000, null)), value, "in a backup");
  return value;
}

for (const levels of [[7], [8], [7, 8]]) {
  test(`a part of level 6 deletes and increments a postponed job at level ${levels}`, async () => {
    const { shard, run, fence, prepare } = await claimed(6);
    const put = make.put("q/1", "again", { ...later, fence });
    prepare(put, make.delete("q/1"), make.increment("q/1", 1n));
    levels.forEach((level) => run(idle, level));
    assert.equal(await finish(shard), "1");
    assert.equal(shard.machine.lockHolder(key), null);
  });
}

for (const [from, to, value, why] of [
  [6, 7, "again", "as release 0.6.0 does"],
  [6, 8, null, "as its verdict says"],
  [7, 8, "again", "as its verdict says"],
] as const) {
  test(`a part of level ${from} treats a postponed job at level ${to} ${why}`, async () => {
    const { shard, run, fence, prepare } = await claimed(from);
    const operations = [make.put("q/1", "again", { ...later, fence }), make.delete("q/1")];
    const verdict = prepare(...operations);
    assert.equal(verdict.success.results[1].deleted, from === 6);
    run(idle, to);
    if (to === 8) {
      assert.deepEqual(prepare(...operations), verdict);
    }
    assert.equal(await finish(shard), value);
  });
}

test("a part spares a rewritten job, although a recovery has ended the claim since", async () => {
  const { shard, run, fence, prepare } = await claimed(8);
  run(make.put("q/1", "newer"));
  assert.equal(prepare(make.delete("q/1", { fence })).success.results[0].rewritten, true);
  run({ type: "revive" });
  assert.equal(await finish(shard), "newer");
});

test("a job without attempts moves, although its holder has postponed it", async () => {
  const shard = await ShardHarness.create();
  const policy = { backoffMs: 0, limit: { attempts: 1, deadLetter: bytes("dead/1") } };
  const take = { type: "take", key, owner: "w", ttlMs: 5000, policy };
  const fence = { lock: key, token: shard.run(make.put("q/1", "work"), take).token };
  shard.run(make.put("q/1", "work", { ...later, fence }));
  assert.ok(shard.run({ type: "fail", key, token: fence.token, error: "boom" }).job.deadLetter);
  const success = [make.delete("q/1", { fence }), make.put("dead/1", "work")];
  shard.run({ type: "transaction", compares: [], success, failure: [] });
  assert.deepEqual([shard.machine.get(key), shard.machine.lockHolder(key)], [null, null]);
});
