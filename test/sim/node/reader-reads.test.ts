import assert from "node:assert/strict";
import { mock, test } from "node:test";
import { Raft } from "../../../cluster/raft/raft.ts";
import { NodeId, Revision } from "../../../cluster/types.ts";
import { Prng } from "../../support/prng.ts";
import { ask, checkGroups, ended, fill, moveMs, replicaCounts } from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { caughtUp, r1, readAtReader, withReader } from "./readers.ts";

const voters = ["n1", "n2", "n3"].map(NodeId);
const stale = { type: "stale" } as const;
const bounded = { type: "stale", maxStalenessMs: 1000 } as const;

const raftsOf = (cluster: ScriptedCluster, id: NodeId) =>
  [...cluster.node(id).multiRaft.replicas()].map(({ raft }) => raft);

const areIdle = (cluster: ScriptedCluster) =>
  voters.every((id) => raftsOf(cluster, id).every(({ isQuiesced }) => isQuiesced));

test("a far reader moves no voter and lengthens no election timeout", async (context) => {
  const delays = mock.method(Raft.prototype, "setElectionPriority");
  context.after(() => delays.mock.restore());
  const { cluster } = await withReader(3, {}, 75);
  await cluster.pass(15_000);
  assert.deepEqual(cluster.node("n1").meta.reconfigurations, []);
  for (const shard of cluster.node("n1").meta.map?.shards ?? []) {
    assert.deepEqual([shard.voters.toSorted(), shard.learners], [voters, [r1]]);
  }
  checkGroups(cluster, 3);
  const ofVoters = delays.mock.calls.filter((call) => (call.this as Raft).id !== r1);
  assert.deepEqual(new Set(ofVoters.map((call) => call.arguments[0])), new Set([2, 5, 8]));
  const { text, servedBy } = await readAtReader(cluster, bounded);
  assert.deepEqual([text, servedBy], ["first", r1]);
});

test("writes, balancing and drains continue beside a frozen reader", async () => {
  const { cluster, operator } = await withReader(3, { shards: 4, replaceAfterMs: 600_000 });
  cluster.machine(r1).pause();
  const startedMs = cluster.time.now;
  await fill(cluster, 50);
  assert.ok(cluster.time.now - startedMs < 100, "the writes have waited");
  await cluster.add("n4", "n1").start();
  await cluster.until(() => (replicaCounts(cluster)["n4"] ?? 0) === 3, moveMs);
  await ended(cluster, 1);
  const drain = await ask(cluster, "n1", (reconfigurations, ms) =>
    reconfigurations.vacate(NodeId("n3"), false, ms),
  );
  assert.equal((await ended(cluster, drain.id)).state, "done");
  checkGroups(cluster, 3);
  assert.ok(await operator.put("n1", "a", "second"));
  await cluster.until(() => areIdle(cluster), moveMs);
  cluster.machine(r1).resume();
  await caughtUp(cluster);
  assert.equal((await readAtReader(cluster, stale)).text, "second");
});

test("leaders compact the entries that a frozen reader lacks", async () => {
  const { cluster, operator } = await withReader(3, { shards: 1, logRetainedEntries: 20 });
  // Leaders hold the entries after a snapshot until they know that the receiver has caught up.
  await cluster.pass(1000);
  cluster.machine(r1).pause();
  for (let at = 0; at < 150; at++) {
    assert.ok(await operator.put("n1", "a", `${at}`));
  }
  await cluster.pass(10_000);
  for (const raft of voters.flatMap((id) => raftsOf(cluster, id))) {
    const { lastIndex, compactedIndex } = raft.status();
    assert.ok(lastIndex - compactedIndex <= 60, `${lastIndex - compactedIndex} entries`);
  }
  cluster.machine(r1).resume();
  await caughtUp(cluster);
  assert.equal((await readAtReader(cluster, stale)).text, "149");
});

test("heartbeats without entries do not make a reader fresh", async () => {
  const { cluster, operator } = await withReader(3);
  cluster.network.drops = (to, { messages }) =>
    to === r1 && messages.some(({ message }) => message.type === "AppendEntries");
  assert.ok(await operator.put("n1", "a", "second"));
  await cluster.pass(3000);
  const old = await readAtReader(cluster, stale);
  assert.deepEqual([old.text, old.servedBy], ["first", r1]);
  assert.ok(old.stalenessMs >= 3000, `${old.stalenessMs} ms`);
  const session = { type: "session", revisions: new Map(), maxStalenessMs: 1000 } as const;
  for (const consistency of [bounded, session]) {
    const { text, servedBy, stalenessMs } = await readAtReader(cluster, consistency);
    assert.deepEqual([text, servedBy === r1, stalenessMs], ["second", false, 0]);
  }
});

test("a session sees its write at a far reader", async () => {
  const { cluster, operator } = await withReader(3, {}, 75);
  const shard = cluster.node(r1).router.shardOf(Buffer.from("a"));
  const revisions = new Map([[shard, Revision((await operator.put("n1", "a", "second")) ?? 0)]]);
  assert.equal((await readAtReader(cluster, stale)).text, "first");
  const { text, servedBy } = await readAtReader(cluster, { type: "session", revisions });
  assert.deepEqual([text, servedBy], ["second", r1]);
});

test("a reader never leads, and refuses reads beyond their bound when it is cut off", async () => {
  const { cluster, operator } = await withReader(3);
  cluster.machine("n2").end("power");
  cluster.machine("n3").end("power");
  const takesPart = ({ isLeader, configuration }: Raft) =>
    isLeader || configuration.voters.includes(r1);
  await assert.rejects(
    cluster.until(() => raftsOf(cluster, r1).some(takesPart), 20_000),
    /not within/,
  );
  assert.equal(await operator.put("n1", "a", "second"), null);
  assert.equal((await readAtReader(cluster, stale)).text, "first");
  assert.equal((await readAtReader(cluster, bounded)).text, "no_leader");
});

test("a reader becomes fresh again after its idle groups went on without it", async () => {
  const { cluster, operator } = await withReader(3, { replaceAfterMs: 600_000 });
  await cluster.until(() => areIdle(cluster), moveMs);
  operator.part([r1], voters);
  assert.ok(await operator.put("n1", "a", "second"));
  await cluster.pass(3000);
  await cluster.until(() => areIdle(cluster), moveMs);
  cluster.network.heal();
  for (let at = 0; at < 300; at++) {
    const { text, stalenessMs } = await readAtReader(cluster, stale);
    assert.ok(text === "second" || stalenessMs >= 3000, `${text} after ${stalenessMs} ms`);
    await cluster.pass(10);
  }
  await caughtUp(cluster);
  // Now only the reader notices a silence.
  await cluster.until(() => areIdle(cluster), moveMs);
  cluster.network.drops = (to) => to === r1;
  await cluster.pass(3000);
  cluster.network.drops = () => false;
  await cluster.pass(1000);
  assert.equal((await readAtReader(cluster, bounded)).servedBy, r1);
});

test("under random faults, a reader does not hide its age, and catches up in the end", async () => {
  for (let seed = 1; seed <= Number(process.env["READER_SEEDS"] ?? 2); seed++) {
    const random = new Prng(seed);
    const config = { logRetainedEntries: 4, logRetainedBytes: 2000 };
    const { cluster, operator } = await withReader(3, config, random.pick([0, 20, 75]));
    const reader = cluster.machine(r1);
    /** The time at which each value was acknowledged. */
    const writtenMs: number[] = [];
    const faults = [
      () => operator.part([r1], [random.pick(voters)]),
      () => operator.part([r1], voters),
      () => reader.pause(),
      () => reader.end("power"),
      () => cluster.machine(random.pick(["n2", "n3"])).end("killed"),
      () => cluster.network.cut(random.pick(voters), r1),
    ];
    for (let round = 0; round < 10; round++) {
      random.pick(faults)();
      for (let writes = random.pick([0, 1, 12]); writes > 0; writes--) {
        assert.ok(await operator.put("n1", "a", `${writtenMs.length}`), `seed ${seed}`);
        writtenMs.push(cluster.time.now);
      }
      await cluster.pass(random.pick([100, 2000, 7000]));
      // A connection does not continue after it has lost frames.
      cluster.network.cuts.forEach(([from, to]) => cluster.network.memory.reset(from, to));
      cluster.network.heal();
      reader.resume();
      await Promise.all(cluster.machines.map((machine) => machine.start()));
      await cluster.until(() => cluster.node(r1).router.hasTable, moveMs);
      for (let reads = 0; reads < 30; reads++) {
        const askedMs = cluster.time.now;
        const { text, servedBy, stalenessMs } = await readAtReader(cluster, stale);
        const ageMs = askedMs - (writtenMs[text === "first" ? 0 : Number(text) + 1] ?? askedMs);
        assert.ok(servedBy !== r1 || ageMs <= stalenessMs, `seed ${seed}: ${ageMs} ms old`);
        await cluster.pass(20);
      }
      await caughtUp(cluster);
    }
  }
});
