import assert from "node:assert/strict";
import { test } from "node:test";
import { ShardId } from "../../../cluster/types.ts";
import { fill, leaderOf, moveMs, start } from "./moving.ts";

test("a follower repeats a lost question for a read, although its group has become idle", async () => {
  const cluster = await start(3, { shards: 1 });
  const shard = ShardId(1);
  await cluster.pass(3000);
  await fill(cluster, 1);
  const name = leaderOf(cluster, shard) === "n1" ? "n2" : "n1";
  const raft = cluster.node(name).multiRaft.replica(shard)?.raft ?? assert.fail("no replica");
  const ask = raft.readIndex.bind(raft);
  raft.readIndex = () => {
    raft.readIndex = ask;
  };
  const key = Buffer.from("k0");
  const { value } = await cluster.run(
    name,
    ({ router }) =>
      router.query(key, { type: "get", key }, { type: "linearizable" }, cluster.context(name)),
    moveMs,
  );
  assert.ok(value.type === "get" && value.record !== null);
});
