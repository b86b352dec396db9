import assert from "node:assert/strict";
import { test } from "node:test";
import { LogIndex, type NodeId, ShardId, Term } from "../../cluster/types.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { Forwarder, idsOfStart } from "../../server/routing/forwarder.ts";
import { Budget } from "../../server/base/budget/budget.ts";
import { ClientRights } from "../../server/routing/client-rights.ts";
import { overloadOf } from "../../server/routing/failures.ts";
import { LeaderTable } from "../../server/routing/leader-table.ts";
import { RequestServer } from "../../server/routing/request-server.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import { MemoryAccess } from "./memory-access.ts";
import { noMembership } from "../../storage/directory/identity-file.ts";
import { StoreFailure } from "../../storage/disk/failure.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { MemoryDatabase } from "../storage/memory-database.ts";
import { make, plain } from "../support/shard-harness.ts";
import { snapshotMetadata } from "../support/frames.ts";
import {
  FragileDatabase,
  LoneGroups,
  n1,
  n2,
  n3,
  noAnswer,
  peerEpoch,
  votersOf,
} from "./lone-groups.ts";
import {
  clock,
  contextOf,
  majorities,
  forwarderTo,
  readsOf,
  freeKeysOf,
  routerOf,
  writesOf,
} from "./lone-router.ts";

// Each test reproduces a bug that the simulation of whole nodes has found. The seeds are in
// test/sim/node/regressions.ts.

const shard = ShardId(1);
const moved = new Map([[shard, { voters: [n2], learners: [] }]]);
const back = new Map([[shard, { voters: [n1], learners: [] }]]);

/** Number of ticks in which a node checks the cluster map at least once. */
const look = 10;

test("a store that failed outside of a turn stops the node at the next tick", async () => {
  const database = new FragileDatabase();
  const lone = await LoneGroups.open(shard, votersOf(n1), database);
  await lone.tick(1);
  assert.deepEqual(lone.fatal, []);
  database.broken = new StoreFailure("disk_full", "no space for a snapshot");
  await lone.tick(1);
  assert.deepEqual(lone.fatal, [database.broken]);
});

test("a removed replica is kept until a voter confirms that it is not needed", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n2));
  const { multiRaft } = lone.groups;
  multiRaft.setDesired(moved, 2);
  await lone.tick(3 * look);
  assert.ok(multiRaft.replica(shard) !== null);
  const asked = lone.sent.flatMap(({ frame }) => frame.messages.map(({ message }) => message));
  assert.ok(asked.some(({ type, to }) => type === "RequestPreVote" && to === n2));
  lone.hearRefusal(shard, n3);
  await lone.tick(look);
  assert.ok(multiRaft.replica(shard) !== null, "the answer of n3 must not remove the replica");
  lone.hearRefusal(shard, n2);
  await lone.tick(look);
  assert.equal(multiRaft.replica(shard), null);
  assert.deepEqual(lone.fatal, []);
});

test("a removed replica is kept if the cluster map adds it again", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n2));
  const { multiRaft } = lone.groups;
  multiRaft.setDesired(back, 2);
  lone.hearRefusal(shard, n2);
  await lone.tick(2 * look);
  assert.ok(multiRaft.replica(shard) !== null);
});

test("a replica that is removed and added again within one turn is a new replica", async () => {
  const database = new MemoryDatabase();
  const lone = await LoneGroups.open(shard, votersOf(n2), database);
  const { multiRaft } = lone.groups;
  multiRaft.setDesired(moved, 2);
  await lone.settle();
  lone.hearRefusal(shard, n2);
  // Tick without running a turn, so that the old replica is removed and the new one is created
  // before anything is written.
  for (let ticks = 0; ticks < look && multiRaft.replica(shard) !== null; ticks++) {
    multiRaft.tick(1);
  }
  assert.equal(multiRaft.replica(shard), null);
  multiRaft.setDesired(back, 3);
  multiRaft.hosted.create({ shard, configuration: votersOf(n1), isQuarantined: true });
  await lone.settle();
  assert.deepEqual(lone.fatal, []);
  assert.equal(multiRaft.replica(shard)?.raft.isQuarantined, true);
  const recovered = await new DatabaseLogStore(database, null).recover();
  assert.deepEqual(
    recovered.map(({ shard: id, isQuarantined }) => [id, isQuarantined]),
    [[shard, true]],
  );
});

test("a removed replica serves no reads", async () => {
  const member = await LoneGroups.open(shard, votersOf(n1, n2));
  const leaver = await LoneGroups.open(shard, votersOf(n2));
  assert.equal(readsOf(member).hosts(shard), true);
  assert.equal(readsOf(leaver).hosts(shard), false);
});

/** Returns the nodes of a write's first three attempts. Each answers that it does not lead. */
async function nodesAsked(lone: LoneGroups, leaders: LeaderTable): Promise<string[]> {
  const asked: string[] = [];
  const stop = new AbortController();
  const forwarder = forwarderTo((to, { id }) => {
    asked.push(to);
    setImmediate(() => {
      forwarder.onResponse({ id, status: "not_leader", ...noAnswer });
      if (asked.length === 3) {
        stop.abort();
      }
    });
  });
  const router = routerOf(lone, leaders, forwarder);
  const context = { ...contextOf(60_000), signal: stop.signal };
  await assert.rejects(router.execute(Buffer.from("k"), make.put("k", "v"), context, null), {
    code: "no_leader",
  });
  return asked;
}

test("a router stops asking a node that has left the shard's group", async () => {
  const lone = await LoneGroups.open(ShardId(9), votersOf(n1));
  const leaders = new LeaderTable(systemTimers, clock);
  leaders.report(shard, n2, 1);
  const asked = await nodesAsked(lone, leaders);
  assert.equal(asked[0], n2);
  assert.ok(asked.includes(n3), asked.join());
});

test("a router asks the leader that its replica follows when its table has none", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  const nothing = { commit: LogIndex(0), commitTerm: Term(0), ahead: 0, round: 0 };
  lone.hear(shard, {
    type: "Heartbeat",
    from: n2,
    to: n1,
    term: Term(2),
    quiesce: false,
    ...nothing,
  });
  await lone.settle();
  assert.deepEqual(await nodesAsked(lone, new LeaderTable(systemTimers, clock)), [n2, n2, n2]);
});

test("a write that was forwarded has an unknown outcome, even if this node is overloaded afterwards", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  await lone.lead(shard);
  const leaders = new LeaderTable(systemTimers, clock);
  const forwarder = forwarderTo(() => {});
  const router = routerOf(lone, leaders, forwarder);
  leaders.report(shard, n2, 1);
  const answer = router.execute(Buffer.from("k"), make.put("k", "v"), contextOf(200), null);
  while (lone.groups.multiRaft.propose(shard, Buffer.of(), () => {}) === null) {
    // `propose` returns null until the shard's queue is full.
  }
  leaders.report(shard, n1, 2);
  forwarder.onPeerLost(n2);
  await assert.rejects(answer, { code: "outcome_unknown" });
});

test("a write that was forwarded has an unknown outcome, even if its client loses the right to it", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  await lone.lead(shard);
  const leaders = new LeaderTable(systemTimers, clock);
  const forwarder = forwarderTo(() => {});
  const access = new MemoryAccess();
  const router = routerOf(lone, leaders, forwarder, access);
  leaders.report(shard, n2, 1);
  const answer = router.execute(Buffer.from("k"), make.put("k", "v"), contextOf(200), null);
  access.administrator("ann");
  leaders.report(shard, n1, 2);
  forwarder.onPeerLost(n2);
  await assert.rejects(answer, { code: "outcome_unknown" });
});

test("an answer to a request of the previous process is ignored", async () => {
  const identity = { ...noMembership, nodeId: n1, instanceId: "i" };
  const [before, now] = [3, 4].map((incarnation) => idsOfStart({ ...identity, incarnation }));
  assert.ok(before !== undefined && now !== undefined && Number.isSafeInteger(now + 2 ** 32));
  const ids: number[] = [];
  const quiet = { after: () => ({ cancel: () => {} }) };
  const call = {
    shard,
    kind: "write",
    epoch: 1,
    payload: Buffer.of(),
    timeoutMs: 1,
    trace: "",
    client: "",
  } as const;
  const [old, fresh] = [before, now].map(
    (start) => new Forwarder(quiet, quiet.after, (_to, { id }) => ids.push(id), start),
  );
  void old?.call(n2, call);
  void fresh?.call(n2, call);
  const [late] = ids;
  assert.ok(late !== undefined && fresh !== undefined);
  fresh.onResponse({ id: late, status: "ok", ...noAnswer });
  assert.equal(fresh.pendingCount, 1);
});

test("a forwarded write has an unknown outcome if a snapshot has replaced its log entry", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  const { multiRaft } = lone.groups;
  await lone.lead(shard);
  assert.equal(multiRaft.replica(shard)?.raft.isLeader, true);
  requestsOf(lone).onRequest(n2, {
    id: 7,
    shard,
    kind: "write",
    epoch: 1,
    timeoutMs: 1000,
    payload: encodeCommandEnvelope(plain(make.put("k", "v"))),
    trace: "",
    client: "",
  });
  await lone.settle();
  const waitsAt = multiRaft.replica(shard)?.raft.lastIndex ?? 0;
  const header = { shard, term: Term(3), snapshot: snapshotMetadata, epoch: 0 };
  let bytes = 0;
  const chunks = snapshotBeyond(waitsAt, (chunk) => (bytes += chunk.length));
  await multiRaft.inbox.onSnapshot(n2, header, chunks);
  await lone.settle();
  assert.ok(bytes > 0);
  assert.deepEqual(lone.snapshots, [
    { operation: "receive", bytes },
    { operation: "install", bytes: null },
  ]);
  assert.ok((multiRaft.replica(shard)?.machine.appliedIndex ?? 0) > waitsAt);
  const answers = lone.sent.flatMap(({ frame }) => frame.responses);
  assert.deepEqual(
    answers.map(({ id, status }) => [id, status]),
    [[7, "unknown"]],
  );
});

test("a forwarded write that can never fit is too large, and the shard is not overloaded", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  await lone.lead(shard);
  const payload = encodeCommandEnvelope(plain(make.put("k", "v".repeat(200_000))));
  const request = { id: 7, shard, epoch: 1, timeoutMs: 1000, payload, trace: "", client: "" };
  requestsOf(lone, 100_000).onRequest(n2, { ...request, kind: "write" });
  await lone.settle();
  const [response] = lone.sent.flatMap(({ frame }) => frame.responses);
  const refusal = overloadOf(shard, Buffer.from(response.payload).toString());
  assert.deepEqual([response.status, refusal.code], ["overloaded", "body_too_large"]);
  assert.match(refusal.message, /^the request needs \d+ bytes/);
});

/** Returns the part of the node that serves requests of other nodes. */
function requestsOf(lone: LoneGroups, ownerBytesMax = 1e9): RequestServer {
  return new RequestServer({
    namespaces: { check: () => {}, answer: () => Promise.resolve(null) },
    multiRaft: lone.groups.multiRaft,
    majorities,
    localReads: readsOf(lone),
    freeKeys: freeKeysOf(lone),
    rights: new ClientRights(new MemoryAccess().control),
    localWrites: writesOf(lone),
    budget: new Budget({ heldBytesMax: 1e9, ownerBytesMax }),
    leaders: new LeaderTable(systemTimers, clock),
    watches: { answer: () => Promise.resolve(null) },
    clock,
    peers: { reply: () => undefined },
    work: null,
    tracing: null,
  });
}

test("a stopping leader reports each hand-over once", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  await lone.lead(shard);
  const answer = { from: n2, to: n1, term: Term(2) } as const;
  const result = { type: "accepted", matchIndex: LogIndex(0) } as const;
  lone.hear(shard, { type: "AppendEntriesResponse", ...answer, result });
  assert.equal(lone.groups.multiRaft.handOverAll(), 1);
  assert.equal(lone.groups.multiRaft.handOverAll(), 1);
  assert.deepEqual(lone.handOvers, ["leaving"]);
});

test("a read goes to another node if the replica here is removed while it waits", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  await lone.lead(shard);
  const { multiRaft } = lone.groups;
  const reads = readsOf(lone);
  const waiting = reads.confirm(shard, clock() + 60_000);
  multiRaft.replica(shard)?.stop();
  assert.equal(await waiting, false);
  assert.equal(await reads.confirm(ShardId(99), clock() + 60_000), false);
});

/** Returns a snapshot of the shard that covers more entries than `index`. */
async function* snapshotBeyond(
  index: number,
  onChunk: (chunk: Uint8Array) => void,
): AsyncGenerator<Uint8Array> {
  const other = await LoneGroups.open(shard, votersOf(n1));
  await other.tick(20);
  const { multiRaft } = other.groups;
  for (let count = 0; count <= index; count++) {
    multiRaft.propose(shard, encodeCommandEnvelope(plain(make.put("k", `${count}`))), () => {});
    await other.tick(1);
  }
  const reader = other.groups.machine(shard)?.snapshot();
  assert.ok(reader !== undefined && reader.metadata.index > index);
  for await (const chunk of reader.chunks(1000)) {
    onChunk(chunk);
    yield chunk;
  }
  await reader.close();
}

test("an idle group wakes up and changes its members when the cluster map has changed", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1));
  const { multiRaft } = lone.groups;
  multiRaft.setDesired(back, 1);
  await lone.tick(100);
  const raft = multiRaft.replica(shard)?.raft;
  assert.equal(raft?.isQuiesced, true);
  multiRaft.setDesired(new Map([[shard, { voters: [n1, n2], learners: [] }]]), 2);
  await lone.tick(2 * look);
  assert.deepEqual(raft.configuration.learners, [n2]);
});

test("a group does not become idle before it has promoted a learner that has caught up", async () => {
  const learning = { ...votersOf(n1, n2), learners: [n3] };
  const wanted = new Map([[shard, { voters: [n1, n2, n3], learners: [] }]]);
  for (let phase = 0; phase < 2 * look; phase++) {
    const lone = await LoneGroups.open(shard, learning);
    const { multiRaft } = lone.groups;
    multiRaft.setDesired(wanted, peerEpoch);
    await lone.lead(shard);
    await lone.answer([n2], 3 * look + phase);
    await lone.answer([n2, n3], 15 * look);
    assert.deepEqual(multiRaft.replica(shard)?.raft.configuration.voters, [n1, n2, n3]);
  }
});

test("a leader does not change members by a map that is older than that of a peer", async () => {
  const wanted = new Map([[shard, { voters: [n1, n2, n3], learners: [] }]]);
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  const { multiRaft } = lone.groups;
  multiRaft.setDesired(wanted, peerEpoch - 1);
  await lone.lead(shard);
  await lone.answer([n2], 5 * look);
  const learners = (): readonly NodeId[] =>
    multiRaft.replica(shard)?.raft.configuration.learners ?? [];
  assert.deepEqual(learners(), []);
  multiRaft.setDesired(wanted, peerEpoch);
  await lone.answer([n2], 5 * look);
  assert.deepEqual(learners(), [n3]);
});

test("a leader that wakes up for an expired deadline ticks again, and repeats lost messages", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  const { multiRaft } = lone.groups;
  await lone.lead(shard);
  await lone.answer([n2], 12 * look);
  const replica = multiRaft.replica(shard);
  assert.equal(replica?.raft.isQuiesced, true);
  const due = [encodeCommandEnvelope(plain({ type: "ttl_checkpoint", remaining: [] }))];
  replica.machine.dueCommands = () => due.splice(0);
  await lone.tick(1);
  // Drop all messages that the leader has sent. It must notice the loss and send them again.
  lone.sent.splice(0);
  await lone.answer([n2], look);
  assert.equal(replica.raft.commitIndex, replica.raft.lastIndex);
});

test("the log does not grow with restarts", async () => {
  const database = new MemoryDatabase();
  await LoneGroups.open(shard, votersOf(n1), database);
  for (let starts = 1; starts <= 10; starts++) {
    const lone = await LoneGroups.reopen(database, { logRetainedEntries: 8 });
    const { multiRaft } = lone.groups;
    await lone.tick(3 * look);
    const command = encodeCommandEnvelope(plain(make.put("k", "v")));
    for (let commands = 0; commands < 6; commands++) {
      assert.equal(
        multiRaft.propose(shard, command, () => {}),
        null,
      );
      await lone.tick(1);
    }
    await lone.tick(2);
    const { lastIndex = 0, compactedIndex = 0 } = multiRaft.replica(shard)?.raft ?? {};
    assert.ok(lastIndex - compactedIndex <= 3 * 8, `${compactedIndex} to ${lastIndex}`);
    await multiRaft.stop();
  }
});
