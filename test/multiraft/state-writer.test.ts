import assert from "node:assert/strict";
import { test } from "node:test";
import { ShardId } from "../../cluster/types.ts";
import type { Config } from "../../server/base/config/config.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { MemoryDatabase } from "../storage/memory-database.ts";
import { LoneGroups, n1, votersOf } from "../server/lone-groups.ts";
import { make, plain } from "../support/shard-harness.ts";

const shard = ShardId(1);
const KiB = 1024;

/**
 * Writes turns of 64 KiB of values, without a tick. Returns the KiB in each of the first two
 * batches of the state.
 */
async function batchesOf(valueBytes: number, unstagedStateMax = 4096 * KiB): Promise<number[]> {
  const database = new MemoryDatabase();
  await LoneGroups.open(shard, votersOf(n1), database);
  const changes: Partial<Config> = { unstagedStateMax };
  const lone = await LoneGroups.reopen(database, changes);
  const { multiRaft } = lone.groups;
  const replica = multiRaft.replica(shard);
  assert.ok(replica);
  while (!replica.raft.isLeader) {
    await lone.tick(1);
  }
  await lone.tick(3);
  const batches: number[] = [];
  let { durableIndex } = replica.state;
  for (let turn = 1; batches.length < 2 && turn < 100; turn += 1) {
    for (let at = 0; at < (64 * KiB) / valueBytes; at += 1) {
      const put = make.put(`${turn}-${at}`, "v".repeat(valueBytes));
      multiRaft.propose(shard, encodeCommandEnvelope(plain(put)), () => {});
    }
    await lone.settle();
    if (replica.state.durableIndex > durableIndex) {
      ({ durableIndex } = replica.state);
      batches.push(64 * turn - (batches[0] ?? 0));
    }
  }
  return batches;
}

test("the state of small values is written every 128 KiB, also from large entries", async () => {
  assert.deepEqual(await batchesOf(KiB), [128, 128]);
});

test("the state of large values is written every MiB", async () => {
  assert.deepEqual(await batchesOf(64 * KiB), [1024, 1024]);
});

test("with little memory, the state is written at half of the size that stops turns", async () => {
  assert.deepEqual(await batchesOf(64 * KiB, 512 * KiB), [256, 256]);
});
