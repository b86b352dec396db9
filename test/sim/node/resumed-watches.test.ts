import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import { bytes } from "../../support/shard-harness.ts";
import { CountingWatcher, NumberedWrites } from "./move-watchers.ts";
import { ask, ended, moveMs, start, votersOf } from "./moving.ts";
import { isSettled, type ScriptedCluster } from "./scripted-cluster.ts";

const everything = { type: "prefix", prefix: bytes("") } as const;

/** Writes 20 keys with continuous backup on, and keeps the id that a watcher has after each. */
async function watchedCluster(backupFeedBytes: number) {
  const cluster = await start(3, { shards: 1, backupContinuous: true, backupFeedBytes });
  const [writes, watcher] = [new NumberedWrites(cluster), new CountingWatcher(cluster, everything)];
  watcher.connect("n1");
  await cluster.until(() => watcher.isSynced, moveMs);
  const ids: string[] = [];
  while (ids.length < 20) {
    await writes.write([`key ${ids.length}`], 1000);
    await watcher.catchUp(writes);
    ids.push(watcher.id ?? assert.fail());
  }
  watcher.disconnect();
  // The log is not applied again after a restart, so only the feed has these changes.
  await cluster.pass(5000);
  cluster.machines.forEach((machine) => machine.end("killed"));
  await Promise.all(cluster.machines.map((machine) => machine.start()));
  await cluster.until(() => cluster.machines.every(isSettled), moveMs);
  return { cluster, ids };
}

/** Resumes after each id, and checks that no later key is missing. Returns the resets of each. */
async function resetsOf(cluster: ScriptedCluster, name: string, ids: readonly string[]) {
  const resets: number[] = [];
  for (const [at, id] of ids.entries()) {
    const missed = new NumberedWrites(cluster);
    const watcher = new CountingWatcher(cluster, everything, id);
    watcher.isSynced = true;
    ids.forEach((_, each) => each > at && missed.last.set(`key ${each}`, 1));
    watcher.connect(name);
    await watcher.catchUp(missed);
    watcher.disconnect();
    resets.push(watcher.resets);
  }
  return resets.join("");
}

test("a watch resumes from the feed after all nodes were killed, and after they were replaced", async () => {
  const { cluster, ids } = await watchedCluster(2 ** 30);
  assert.match(await resetsOf(cluster, "n2", ids), /^0+$/);
  for (const [old, next] of [1, 2, 3].map((at) => [`n${at}`, `n${at + 3}`] as const)) {
    const machine = cluster.add(next, old);
    await machine.start();
    await cluster.until(() => isSettled(machine), moveMs);
    const job = await ask(cluster, next, (it, at) => it.vacate(NodeId(old), false, at));
    assert.equal((await ended(cluster, job.id)).state, "done");
  }
  assert.deepEqual(votersOf(cluster, ShardId(1)).toSorted(), ["n4", "n5", "n6"]);
  assert.match(await resetsOf(cluster, "n5", ids), /^0+$/);
});

test("a watch gets a reset before the border of a trimmed feed, and misses nothing from there on", async () => {
  const { cluster, ids } = await watchedCluster(10_000);
  assert.match(await resetsOf(cluster, "n2", ids), /^1{5,}0{5,}$/);
});
