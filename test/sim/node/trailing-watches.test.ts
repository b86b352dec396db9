import assert from "node:assert/strict";
import { test } from "node:test";
import { ShardId } from "../../../cluster/types.ts";
import { bytes } from "../../support/shard-harness.ts";
import { CountingWatcher, NumberedWrites } from "./move-watchers.ts";
import { leaderOf, moveMs, start } from "./moving.ts";

const everything = { type: "prefix", prefix: bytes("") } as const;
const keys = ["a", "b", "c"];

test("watches go on through a node whose disk is full, and when it has space again", async () => {
  const cluster = await start(3, { shards: 1, replicationFactor: 3 });
  const writes = new NumberedWrites(cluster);
  const name = leaderOf(cluster, ShardId(1)) === "n2" ? "n3" : "n2";
  const early = new CountingWatcher(cluster, everything);
  early.connect(name);
  await cluster.until(() => early.isSynced, moveMs);
  await writes.write(keys);
  cluster.machine(name).space = "full";
  await writes.write(keys);
  await early.catchUp(writes, 10_000);

  const late = new CountingWatcher(cluster, everything);
  late.connect(name, true);
  await cluster.until(() => late.isSynced, moveMs);
  for (const space of ["full", "ok", "ok", "ok"] as const) {
    cluster.machine(name).space = space;
    await writes.write(keys);
    for (const watcher of [early, late]) {
      await watcher.catchUp(writes);
      assert.equal(watcher.resets, 0);
    }
    await cluster.pass(3000);
  }
});
