import assert from "node:assert/strict";
import { test } from "node:test";
import type { MultiRaftEvents } from "../../cluster/multiraft/interfaces/events.ts";
import type { MultiRaftLimits } from "../../cluster/multiraft/interfaces/options.ts";
import type { Replica } from "../../cluster/multiraft/replica/replica.ts";
import { LogRetention } from "../../cluster/multiraft/replica/retention.ts";
import { CopyProgress } from "../../cluster/multiraft/snapshots/copy-progress.ts";
import type { SnapshotHost } from "../../cluster/multiraft/snapshots/host.ts";
import { LogHolds } from "../../cluster/multiraft/snapshots/log-holds.ts";
import {
  isOutrun,
  pauseAfterChunk,
  transferShare,
} from "../../cluster/multiraft/snapshots/pace.ts";
import { SnapshotReceptions } from "../../cluster/multiraft/snapshots/receptions.ts";
import { SnapshotTransfers } from "../../cluster/multiraft/snapshots/transfers.ts";
import type { SnapshotHeader, Transport } from "../../cluster/multiraft/interfaces/transport.ts";
import type { ProgressStatus } from "../../cluster/raft/status.ts";
import { LogIndex, metaShard, NodeId, ShardId, Term } from "../../cluster/types.ts";
import { n1, n2, n3, votersOf } from "../server/lone-groups.ts";

/** Begins a transfer of each shard to its node. None ends. Nodes called `r1`, `r2` are readers. */
function beginTransfers(transfers: readonly (readonly [shard: number, to: string])[]) {
  const sent: ShardId[] = [];
  const failed: ShardId[] = [];
  const transport: Partial<Transport> = {
    sendSnapshot: (_to, header) => {
      sent.push(header.shard);
      return new Promise(() => {});
    },
  };
  const snapshots = new SnapshotTransfers({
    nodeId: NodeId("a"),
    transport: transport as Transport,
    limits: { snapshotSendsMax: 2, snapshotChunkBytes: 100 } as MultiRaftLimits,
    events: {} as MultiRaftEvents,
    clock: () => 0,
    after: () => assert.fail("a snapshot must not wait if no other transfer is in progress"),
    loadOf: () => null,
    isReader: (id) => id.startsWith("r"),
    epoch: 1,
    wake: () => {},
    replica: () => null,
    writtenBytes: () => 0,
    space: () => "ok",
  });
  for (const [id, to] of transfers) {
    const shard = ShardId(id);
    const replica = {
      shard,
      raft: { term: Term(1), configuration: votersOf(), reportSnapshot: () => failed.push(shard) },
      retention: { hold: () => {} },
      terms: { starts: [] },
      machine: { snapshot: () => ({ metadata: {}, chunks: () => [] }) },
    };
    snapshots.send(replica as unknown as Replica, NodeId(to));
  }
  return { sent, failed };
}

test("a reader has one place for transfers, and takes none from voters", () => {
  const first = beginTransfers([
    [1, "r1"],
    [2, "r1"],
    [3, "r2"],
    [4, "b"],
    [5, "b"],
  ]);
  assert.deepEqual(first.sent, [1, 4, 5]);
  assert.deepEqual(
    beginTransfers([
      [1, "b"],
      [2, "r1"],
    ]).failed,
    [2],
  );
});

test("the snapshot of the cluster map does not wait for other transfers", () => {
  const { sent, failed } = beginTransfers([1, 2, 3, metaShard].map((shard) => [shard, "b"]));
  assert.deepEqual(sent, [1, 2, metaShard]);
  assert.deepEqual(failed, [3]);
});

test("copying pauses while one of the two nodes is busy, but never for long", () => {
  const calm = { eventLoop: 0.3, idleProcessors: 1, leaderships: 1 };
  const half = { ...calm, eventLoop: 0.675 };
  const busy = { ...calm, eventLoop: 0.9 };
  const crowded = { ...calm, idleProcessors: 0 };
  assert.equal(pauseAfterChunk(10, [calm, calm], 0.2), 0);
  assert.equal(pauseAfterChunk(10, [null, null], 0.2), 0);
  assert.equal(Math.round(pauseAfterChunk(10, [half, calm], 0.2)), 20);
  assert.equal(pauseAfterChunk(10, [calm, busy], 0.2), 40);
  assert.equal(pauseAfterChunk(10, [crowded, null], 0.2), 40);
  assert.equal(pauseAfterChunk(10, [busy, busy], 0.1), 90);
  assert.equal(pauseAfterChunk(10_000, [busy, busy], 0.2), 150);
});

test("copying is faster if the group lacks a replica, or if its log grows", () => {
  const n4 = NodeId("n4");
  const group = (isRecentlyActive: boolean, ...voters: NodeId[]) => ({
    configuration: votersOf(...voters),
    progress: new Map([[n2, { isRecentlyActive } as ProgressStatus]]),
  });
  const complete = group(true, n1, n2, n3);
  assert.equal(transferShare(complete, n4, 0), 0.05);
  assert.equal(transferShare(complete, n3, 0), 0.2);
  assert.equal(transferShare(group(false, n1, n2, n3), n4, 0), 0.2);
  assert.equal(transferShare(group(true, n1, n2), n3, 0), 0.2);
  assert.equal(transferShare(complete, n4, 0.25), 0.25);
  assert.equal(transferShare(complete, n4, 0.6), 1);
});

test("the copy of a missing replica does not pause while clients write nearly as much", () => {
  const status = { configuration: votersOf(n1, n2, n3), progress: new Map() };
  const missing = transferShare(status, n3, 0);
  const moving = transferShare(status, NodeId("n4"), 0);
  assert.equal(isOutrun(missing, 100, 50), true);
  assert.equal(isOutrun(missing, 100, 10), false);
  assert.equal(isOutrun(moving, 100, 50), false);
});

test("overlapping transfers hold only their own entries, and hurry after holding too many", () => {
  const retention = new LogRetention({ retainedBytes: () => 1, retainedEntries: 1 });
  const progress = new Map([n2, n3].map((id) => [id, { state: "snapshot" }]));
  const replica = { retention, raft: { status: () => ({ progress }) } } as unknown as Replica;
  const holds = new LogHolds({ limits: { retainedBytes: 1000 }, clock: () => 0, wake: () => {} });
  let index = LogIndex(0);
  /** Applies entries that need a tenth of the limit each. */
  const apply = (count: number): void => {
    for (let at = 0; at < count; at++) {
      index = LogIndex(index + 1);
      retention.applied({ index, term: Term(1), type: "command", payload: new Uint8Array(640) });
    }
    holds.check();
  };
  const state = (): number[] => [retention.compactableIndex, holds.urgencyOf(replica)];
  const firstEnded = holds.begin(replica, n2, index);
  apply(3);
  holds.begin(replica, n3, index);
  apply(2);
  assert.deepEqual(state(), [0, 0.5]);
  firstEnded(false);
  assert.deepEqual(state(), [3, 0.2]);
  apply(9);
  assert.deepEqual(state(), [13, 1]);
});

test("a copy progresses while it flows or waits for its turn, but not while it repeats failures", () => {
  let nowMs = 0;
  const progress = new CopyProgress(() => nowMs);
  const flowing = {} as Replica;
  const queued = {} as Replica;
  const to = NodeId("b");
  const progressing = () => [flowing, queued].map((each) => progress.receivers(each).length);
  for (let attempt = 0; attempt < 3; attempt++) {
    nowMs += 60_000;
    progress.queued(queued, to);
    assert.deepEqual(progressing(), [0, 0]);
    progress.sent(flowing, to, 1000);
    assert.deepEqual(progressing(), [1, 1]);
    progress.ended(flowing, to, 1000);
  }
  nowMs += 60_000;
  progress.queued(queued, to);
  progress.sent(flowing, to, 1010);
  assert.deepEqual(progressing(), [0, 0]);
  progress.sent(flowing, to, 2000);
  assert.deepEqual(progressing(), [1, 1]);
});

/** Returns a node of term 2 and epoch 2, and a function that sends it a snapshot of three bytes. */
function receiver() {
  const state = { space: "ok", offered: 0 };
  const writer = { write: async () => {}, finish: async () => ({}), abort: async () => {} };
  const replica = {
    raft: { term: 2 },
    terms: { lastToKeep: { index: 0, term: 0 }, wouldLoseTo: () => false },
    machine: { receiveSnapshot: () => writer },
    offerSnapshot: () => (state.offered += 1),
  };
  const receptions = new SnapshotReceptions({
    clock: () => 0,
    epoch: 2,
    events: { onSnapshot: () => {} },
    replica: () => replica,
    space: () => state.space,
    wake: () => {},
  } as unknown as SnapshotHost);
  const headerWith = (changes: object) =>
    ({ shard: 1, term: 2, epoch: 2, snapshot: { index: 9 }, ...changes }) as SnapshotHeader;
  async function* chunks(isBroken: boolean): AsyncGenerator<Uint8Array> {
    yield new Uint8Array(3);
    if (isBroken) {
      throw new Error("the connection broke");
    }
  }
  const send = (changes: object, isBroken = false) =>
    receptions.receive(n1, headerWith(changes), chunks(isBroken));
  return { state, send, offsetOf: (changes: object) => receptions.offsetOf(headerWith(changes)) };
}

test("a receiver refuses an old term, a newer map and a low disk, but takes the cluster map", async () => {
  const { state, send } = receiver();
  assert.equal(await send({}), 3);
  await assert.rejects(send({ term: 1 }), /older than term 2/);
  await assert.rejects(send({ epoch: 3 }), /cluster map is older/);
  state.space = "low";
  await assert.rejects(send({}), /nearly full/);
  assert.equal(await send({ shard: metaShard, epoch: 3 }), 3);
  state.space = "full";
  await assert.rejects(send({ shard: metaShard }), /disk is full/);
  assert.equal(state.offered, 2);
});

test("an interrupted snapshot continues only with the same term, index and offset", async () => {
  for (const other of [{ term: 3 }, { snapshot: { index: 10 } }, { offset: 2 }, null]) {
    const { send, offsetOf } = receiver();
    await assert.rejects(send({}, true), /broke/);
    assert.deepEqual([await offsetOf({}), await offsetOf({ term: 3 })], [3, 0]);
    if (other === null) {
      assert.equal(await send({ offset: 3 }), 6);
    } else {
      await assert.rejects(send({ offset: 3, ...other }), /does not have the first/);
    }
  }
});
