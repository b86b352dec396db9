import assert from "node:assert/strict";
import { test } from "node:test";
import { readConsistently } from "../../server/data/transactions/consistent-read.ts";
import { planOf } from "../../server/data/transactions/plan.ts";
import { bytes, make, ShardHarness } from "../support/shard-harness.ts";

/** Reads one key of each shard. The key of shard `changed` is written right after it was read. */
async function read(count: number, changed: number | null) {
  const shards = await Promise.all(Array.from({ length: count }, () => ShardHarness.create()));
  const success = shards.map((_, shard) => ({ type: "get", key: bytes(`${shard}`) }));
  const transaction = { type: "transaction", compares: [], success, failure: [] };
  const plan = planOf(transaction, { shardOf: (key) => Number(String(key)) });
  const queryShard = async (shard, query) => {
    const value = await shards[shard].machine.query(query);
    if (shard === changed && query.type === "txn_judge") {
      shards[shard].run(make.put(`${shard}`, "new"));
    }
    return { value, servedBy: "n1" };
  };
  return readConsistently({ queryShard }, plan, {});
}

for (const count of [2, 3]) {
  test(`a read of ${count} shards counts only if none changes meanwhile`, async () => {
    assert.equal((await read(count, null))?.value.result.succeeded, true);
    for (let changed = 0; changed < count; changed++) {
      assert.equal(await read(count, changed), null, `shard ${changed} has changed`);
    }
  });
}

test("a read of one shard is one moment, whatever follows it", async () => {
  assert.equal((await read(1, 0))?.value.result.succeeded, true);
});
