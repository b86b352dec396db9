import assert from "node:assert/strict";
import { test } from "node:test";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { MemoryDatabase } from "../storage/memory-database.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { LogIndex, ShardId, Term } from "../../cluster/types.ts";
import { make, plain } from "../support/shard-harness.ts";
import { LoneGroups, n1, votersOf } from "./lone-groups.ts";

const KiB = 1024;
const busy = ShardId(1);
const historyBytes = 600 * KiB;

/** Returns a node that leads ten shards. One of them has received 80 writes of 10 KiB. */
async function withBurst(isWatched: boolean): Promise<LoneGroups> {
  const database = new MemoryDatabase();
  const store = new DatabaseLogStore(database, null);
  await store.recover();
  const batch = store.batch();
  for (let id = 1; id <= 10; id += 1) {
    batch.createShard(ShardId(id), votersOf(n1), false);
    batch.setHardState(ShardId(id), { term: Term(1), vote: null, commit: LogIndex(0) });
  }
  await batch.write();
  const lone = await LoneGroups.reopen(database, { watchHistoryBytes: historyBytes });
  if (isWatched) {
    const sink = { onChange: () => {}, onReplaced: () => {} };
    lone.hub.add({ type: "prefix", prefix: Buffer.of() }, sink);
  }
  while (lone.groups.multiRaft.replica(busy)?.raft.isLeader !== true) {
    await lone.tick(1);
  }
  for (let count = 0; count < 80; count += 1) {
    const command = encodeCommandEnvelope(plain(make.put(`${count}`, "x".repeat(10 * KiB))));
    assert.equal(
      lone.groups.multiRaft.propose(busy, command, () => {}),
      null,
    );
    await lone.settle();
  }
  return lone;
}

test("the history of a busy shard may use the memory that other shards do not need", async () => {
  const { groups } = await withBurst(true);
  const bytes = groups.machine(busy)?.history.bytes ?? 0;
  assert.ok(bytes > historyBytes - 20 * KiB && bytes <= historyBytes, `${bytes}`);
});

test("without watchers, the history uses a third of its memory", async () => {
  const { groups } = await withBurst(false);
  const bytes = groups.machine(busy)?.history.bytes ?? 0;
  assert.ok(bytes > historyBytes / 3 - 20 * KiB && bytes <= historyBytes / 3, `${bytes}`);
});
