import assert from "node:assert/strict";
import { test } from "node:test";
import { Revision, ShardId } from "../../../cluster/types.ts";
import { make } from "../../support/shard-harness.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const shard = ShardId(1);
const key = Buffer.from("key");

/** Writes through the leader n1. Resolves when n2 knows that the entry is committed. */
async function writeUntilCommitted(cluster: ScriptedCluster) {
  const replica = cluster.node("n2").multiRaft.replica(shard) ?? assert.fail();
  const before = replica.raft.commitIndex;
  await cluster.run(
    "n1",
    (node) => node.router.execute(key, make.put("key", "v"), cluster.context("n1"), null),
    1000,
  );
  await cluster.until(() => replica.raft.commitIndex > before, 1000);
  return replica;
}

test("a follower applies entries with the next tick, or when somebody reads its state", async () => {
  const cluster = await ScriptedCluster.start(3, { shards: 1, replicationFactor: 3 });
  const replica = await writeUntilCommitted(cluster);
  await cluster.pass(1);
  assert.ok(replica.machine.appliedIndex < replica.raft.commitIndex);
  assert.ok(cluster.node("n2").replicas.machine(shard)?.get(key));
  assert.equal(replica.machine.appliedIndex, replica.raft.commitIndex);

  const again = await writeUntilCommitted(cluster);
  await cluster.pass(51);
  assert.equal(again.machine.appliedIndex, again.raft.commitIndex);
});

test("a follower applies entries at once while a client watches through it", async () => {
  const cluster = await ScriptedCluster.start(3, { shards: 1, replicationFactor: 3 });
  let changes = 0;
  cluster.node("n2").hub.add(
    { type: "key", key },
    {
      onChange: () => void (changes += 1),
      onReplaced: () => {},
    },
  );
  await writeUntilCommitted(cluster);
  await cluster.pass(1);
  assert.equal(changes, 1);
});

test("a follower learns a commit at once only while it has a watch or a wait for the shard", async () => {
  const cluster = await ScriptedCluster.start(3, { shards: 2, replicationFactor: 3 });
  await cluster.pass(10_000);
  const { router } = cluster.node("n1");
  const own = router.shardOf(key);
  const keys = Array.from({ length: 20 }, (_, at) => Buffer.from(`other-${at}`));
  const other = keys.find((each) => router.shardOf(each) !== own) ?? assert.fail();
  const raftsOf = (id: ShardId) => cluster.nodes.map((it) => it.multiRaft.replica(id)?.raft);
  const leads = (at: number) =>
    [own, router.shardOf(other)].some((id) => raftsOf(id)[at]?.isLeader);
  const at = [0, 1, 2].find((each) => !leads(each)) ?? assert.fail();
  const { watches, hub } = cluster.nodes[at] ?? assert.fail();
  /** Returns the usual time by which the follower knows of a commit later than the leader. */
  const lagMs = async (name: Buffer): Promise<number> => {
    const rafts = raftsOf(router.shardOf(name));
    const lags: number[] = [];
    while (lags.length < 5) {
      await cluster.pass(37);
      const before = rafts[at]?.commitIndex ?? 0;
      const put = make.put(name.toString(), "v");
      const done = router.execute(name, put, cluster.context("n1"), null);
      let ms = 0;
      while (rafts[at]?.commitIndex === before) {
        ms += Number(rafts.some((raft) => (raft?.commitIndex ?? 0) > before));
        await cluster.pass(1);
      }
      await cluster.pass(20);
      await done;
      lags.push(ms);
    }
    return lags.sort((a, b) => a - b)[2] ?? assert.fail();
  };
  const usualMs = await lagMs(key);
  const start = { after: null, initial: false, wantPrevious: false };
  const waits = [
    (signal: AbortSignal) =>
      Array.fromAsync(watches.watch({ filter: { type: "key", key }, ...start, signal })),
    (signal: AbortSignal) =>
      watches.wakeups.wait({ lock: key, owner: "a", asked: Revision(1) }, 60_000, signal),
  ];
  for (const wait of waits) {
    const abort = new AbortController();
    void wait(abort.signal);
    await cluster.until(() => hub.isAwaited(own), 1000);
    assert.ok((await lagMs(key)) <= usualMs - 4);
    assert.ok((await lagMs(other)) > usualMs - 2);
    abort.abort();
    assert.ok((await lagMs(key)) > usualMs - 2);
  }
});
