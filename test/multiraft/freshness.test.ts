import assert from "node:assert/strict";
import { test } from "node:test";
import type { Frame } from "../../cluster/multiraft/interfaces/transport.ts";
import type { Message } from "../../cluster/raft/message.ts";
import { LogIndex, ShardId, Term } from "../../cluster/types.ts";
import { LoneGroups, n1, n2, votersOf } from "../server/lone-groups.ts";
import { emptyFrame } from "../support/frames.ts";

const shard = ShardId(1);
const route = { from: n2, to: n1, term: Term(2) };

function ageOf({ groups: { multiRaft } }: LoneGroups): number {
  const replica = multiRaft.replica(shard);
  assert.ok(replica);
  return multiRaft.freshness.ageMs(replica);
}

/** Returns a heartbeat for a follower that has the entries up to `has`. */
function heartbeat(has: number, committed: number, quiesce = false): Message {
  const commit = LogIndex(has);
  return { type: "Heartbeat", ...route, commit, ahead: committed - has, round: 1, quiesce };
}

/** Delivers the entry at `index`, and lets the follower apply it. */
async function append(lone: LoneGroups, index: number, committed: number, term = 2) {
  lone.hear(shard, {
    type: "AppendEntries",
    ...route,
    prevIndex: LogIndex(index - 1),
    prevTerm: Term(index === 1 ? 0 : term),
    entries: [{ index: LogIndex(index), term: Term(term), type: "noop", payload: Buffer.of() }],
    commit: LogIndex(committed),
  });
  await lone.settle();
  await lone.tick(1);
}

/** Returns a follower that has all committed entries at the time 0. */
async function follower(): Promise<LoneGroups> {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  assert.equal(ageOf(lone), Infinity);
  await append(lone, 1, 1);
  return lone;
}

function frameAt(lone: LoneGroups, nowMs: number, frame: Partial<Frame> = {}): void {
  lone.nowMs = nowMs;
  lone.groups.multiRaft.inbox.onFrame(n2, { ...emptyFrame, ...frame });
}

test("a follower that gets heartbeats but no entries grows older until it catches up", async () => {
  const lone = await follower();
  for (let second = 1; second <= 3600; second++) {
    lone.nowMs = 1000 * second;
    lone.hear(shard, heartbeat(1, 1 + second));
  }
  assert.equal(ageOf(lone), 3_600_000);
  for (let index = 2; index <= 1801; index++) {
    await append(lone, index, 3601);
  }
  assert.ok(ageOf(lone) >= 1_800_000 && ageOf(lone) < 2_400_000, String(ageOf(lone)));
});

test("the age is unknown until the leader has committed an entry of its term", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  await append(lone, 1, 1, 1);
  assert.equal(ageOf(lone), Infinity);
});

test("a heartbeat that has waited in a queue is as old as when it was sent", async () => {
  const lone = await follower();
  frameAt(lone, 100, { sentMs: 7100, echoMs: 100 });
  frameAt(lone, 60_000, { sentMs: 7200, messages: [{ shard, message: heartbeat(1, 1) }] });
  assert.equal(ageOf(lone), 59_800);
});

test("an idle follower stays fresh only while its leader says that it leads", async () => {
  const lone = await follower();
  lone.hear(shard, heartbeat(1, 1, true));
  frameAt(lone, 60_000, { leads: [{ shard, term: Term(2) }] });
  frameAt(lone, 60_400);
  lone.nowMs = 60_450;
  assert.equal(ageOf(lone), 50);
  frameAt(lone, 120_000);
  assert.ok(ageOf(lone) > 58_000);
});

for (const state of ["busy", "idle"]) {
  test(`the state of a leader grows older without a majority, if its group is ${state}`, async () => {
    const lone = await LoneGroups.open(shard, votersOf(n1, n2));
    await lone.lead(shard);
    assert.equal(ageOf(lone), Infinity);
    await lone.answer([n2], 30);
    const raft = lone.groups.multiRaft.replica(shard)?.raft;
    if (state === "busy") {
      lone.groups.multiRaft.read(shard, () => {});
      await lone.answer([n2], 1);
    }
    assert.equal(raft?.isQuiesced, state === "idle");
    assert.equal(ageOf(lone), 0);
    frameAt(lone, 5000);
    assert.equal(ageOf(lone), state === "idle" ? 0 : 5000);
    lone.nowMs = 9000;
    const ageMs = state === "idle" ? 4000 : 9000;
    assert.equal(ageOf(lone), ageMs);
    await lone.tick(60);
    assert.equal(raft?.isLeader, false);
    assert.ok(ageOf(lone) >= 4000 && ageOf(lone) <= ageMs);
  });
}
