import assert from "node:assert/strict";
import { test } from "node:test";
import { LogIndex, type NodeId, ShardId, Term } from "../../cluster/types.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { MemoryDatabase } from "../storage/memory-database.ts";
import { emptyFrame } from "../support/frames.ts";
import { LoneGroups, n1, n2, n3, votersOf } from "./lone-groups.ts";

const shard = ShardId(1);
const group = votersOf(n1, n2, n3);

/** A digest that differs from the digest of n1. In these tests, the other replicas report it. */
const otherState = "0123456789abcdef";

function tellDigest(lone: LoneGroups, from: NodeId, index: number, digest: string): void {
  const word = { shard, index: LogIndex(index), digest, isQuestion: false };
  lone.groups.multiRaft.inbox.onFrame(from, { ...emptyFrame, digests: [word] });
}

function digestsSentTo(lone: LoneGroups, peer: NodeId): readonly string[] {
  return lone.sent
    .filter(({ to }) => to === peer)
    .flatMap(({ frame }) => frame.digests.map(({ index, digest }) => `${index} ${digest}`.trim()));
}

function refusalsOf({ groups: { multiRaft } }: LoneGroups): readonly unknown[] {
  const read = multiRaft.read(shard, () => {});
  return [read, multiRaft.propose(shard, new Uint8Array(0), () => {})];
}

/** Returns node n1 as a follower of n2 in term 2. It has applied one entry. */
async function follow(database = new MemoryDatabase()): Promise<LoneGroups> {
  const lone = await LoneGroups.open(shard, group, database);
  const from = { type: "AppendEntries", from: n2, to: n1, term: Term(2) } as const;
  const payload = new Uint8Array(0);
  const entry = { index: LogIndex(1), term: Term(2), type: "noop", payload } as const;
  const before = { prevIndex: LogIndex(0), prevTerm: Term(0) };
  lone.hear(shard, { ...from, ...before, entries: [entry], commit: LogIndex(1) });
  await lone.settle();
  // Apply the entry now. Otherwise, the follower would apply it at the next tick.
  lone.groups.multiRaft.replica(shard)?.applyCommitted();
  assert.equal(lone.groups.multiRaft.replica(shard)?.machine.appliedIndex, 1);
  return lone;
}

/** Lets n2 and n3 answer the leader's heartbeats, and then advances by one tick. */
async function tickHeard(lone: LoneGroups): Promise<void> {
  for (const from of [n2, n3]) {
    lone.hear(shard, { type: "HeartbeatResponse", from, to: n1, term: Term(2), round: 0 });
  }
  await lone.tick(1);
}

/**
 * Returns node n1 as the leader of an idle group, which has stopped its ticks because all followers
 * have all entries.
 */
async function fallAsleep(): Promise<LoneGroups> {
  const lone = await LoneGroups.open(shard, group);
  await lone.lead(shard);
  const { raft } = lone.groups.multiRaft.replica(shard) ?? {};
  assert.ok(raft?.isLeader);
  for (const from of [n2, n3]) {
    const result = { type: "accepted", matchIndex: raft.lastIndex } as const;
    lone.hear(shard, { type: "AppendEntriesResponse", from, to: n1, term: Term(2), result });
  }
  for (let ticks = 0; ticks < 200 && !raft.isQuiesced; ticks++) {
    // The followers answer only once in 20 ticks, shortly before the leader checks that a quorum
    // has answered. So n1 stays leader, and knows of no active follower when the group stops its
    // ticks.
    await (ticks % 20 === 17 ? tickHeard(lone) : lone.tick(1));
  }
  assert.ok(raft.isQuiesced);
  return lone;
}

test("a follower with a wrong state stops serving, and is replaced by a quarantined replica with its term", async () => {
  const database = new MemoryDatabase();
  const lone = await follow(database);
  const { multiRaft } = lone.groups;
  const own = multiRaft.replica(shard)?.machine.digest;
  tellDigest(lone, n2, 1, otherState);
  assert.equal(
    multiRaft.replica(shard)?.canServe,
    true,
    "two different digests do not show which of them is wrong",
  );
  tellDigest(lone, n3, 1, otherState);
  assert.equal(multiRaft.replica(shard)?.canServe, false);
  assert.deepEqual(refusalsOf(lone), ["no_replica", "not_leader"]);
  await lone.settle();
  assert.deepEqual(
    digestsSentTo(lone, n3),
    [`1 ${own}`],
    "the node must send its digest to the other replicas",
  );
  await lone.tick(1);
  const raft = multiRaft.replica(shard)?.raft;
  assert.deepEqual([raft?.isQuarantined, raft?.term, raft?.lastIndex], [true, 2, 0]);
  assert.deepEqual(lone.fatal, []);
  const [recovered] = await new DatabaseLogStore(database, null).recover();
  assert.deepEqual([recovered?.isQuarantined, recovered?.hardState.term], [true, 2]);
});

test("a replica that agrees answers only the member that has asked, with the digest at the requested index", async () => {
  const lone = await follow();
  const digest = lone.groups.multiRaft.replica(shard)?.machine.digest ?? "";
  const question = { shard, index: LogIndex(1), digest, isQuestion: true };
  lone.groups.multiRaft.inbox.onFrame(n2, { ...emptyFrame, digests: [question] });
  await lone.settle();
  assert.deepEqual(digestsSentTo(lone, n2), [`1 ${digest}`]);
  assert.deepEqual(digestsSentTo(lone, n3), []);
});

test("a leader with a wrong state wakes its idle group, hands over to a live member, and is replaced", async () => {
  const lone = await fallAsleep();
  const { multiRaft } = lone.groups;
  const replica = multiRaft.replica(shard);
  const applied = replica?.machine.appliedIndex ?? 0;
  tellDigest(lone, n2, applied, otherState);
  tellDigest(lone, n3, applied, otherState);
  assert.deepEqual(refusalsOf(lone), ["no_replica", "not_leader"]);
  lone.sent.length = 0;
  const said = () => lone.sent.flatMap(({ frame }) => frame.messages.map(({ message }) => message));
  await lone.tick(3);
  assert.ok(
    said().some(({ type }) => type === "Heartbeat"),
    "the leader must check which followers are alive",
  );
  await tickHeard(lone);
  await tickHeard(lone);
  const messages = said();
  const successor = messages.find(({ type }) => type === "TimeoutNow")?.to;
  assert.ok(successor !== undefined, messages.map(({ type }) => type).join());
  assert.equal(
    multiRaft.replica(shard),
    replica,
    "the replica must lead until another replica takes over",
  );
  lone.hear(shard, {
    type: "RequestVote",
    from: successor,
    to: n1,
    term: Term(3),
    lastIndex: LogIndex(applied),
    lastTerm: Term(2),
    isTransfer: true,
  });
  await lone.tick(1);
  assert.equal(multiRaft.replica(shard), replica, "the successor may lack committed entries");
  const index = LogIndex(applied + 1);
  lone.hear(shard, {
    type: "AppendEntries",
    from: successor,
    to: n1,
    term: Term(3),
    prevIndex: LogIndex(applied),
    prevTerm: Term(2),
    entries: [{ index, term: Term(3), type: "noop", payload: new Uint8Array(0) }],
    commit: index,
  });
  await lone.settle();
  await lone.tick(1);
  const raft = multiRaft.replica(shard)?.raft;
  assert.deepEqual([raft?.isQuarantined, raft?.term], [true, 3]);
  assert.deepEqual(lone.fatal, []);
});

test("a leader with a wrong state is replaced even if no member takes over", async () => {
  const lone = await fallAsleep();
  const { multiRaft } = lone.groups;
  const applied = multiRaft.replica(shard)?.machine.appliedIndex ?? 0;
  tellDigest(lone, n2, applied, otherState);
  tellDigest(lone, n3, applied, otherState);
  await lone.tick(30);
  assert.equal(multiRaft.replica(shard)?.raft.isQuarantined, true);
});

test("a follower wakes up when its leader reports that it has no state", async () => {
  const lone = await follow();
  const { raft } = lone.groups.multiRaft.replica(shard) ?? {};
  lone.hear(shard, {
    type: "Heartbeat",
    from: n2,
    to: n1,
    term: Term(2),
    commit: LogIndex(1),
    ahead: 0,
    round: 0,
    quiesce: true,
  });
  assert.equal(raft?.isQuiesced, true);
  tellDigest(lone, n3, 0, "");
  assert.equal(
    raft.isQuiesced,
    true,
    "a digest from n3, which is not the leader, must not end the idle state",
  );
  tellDigest(lone, n2, 0, "");
  assert.equal(raft.isQuiesced, false);
});

test("a quarantined replica without a leader reports that it has no state", async () => {
  const lone = await follow();
  tellDigest(lone, n2, 1, otherState);
  tellDigest(lone, n3, 1, otherState);
  await lone.tick(1);
  lone.sent.length = 0;
  await lone.tick(200);
  assert.deepEqual([...new Set(digestsSentTo(lone, n2))], ["0"]);
});
