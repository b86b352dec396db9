import assert from "node:assert/strict";
import { test } from "node:test";
import { Heartbeats } from "../../cluster/multiraft/peers/heartbeats.ts";
import { Outbox } from "../../cluster/multiraft/turn/outbox.ts";
import { Peers } from "../../cluster/multiraft/peers/peers.ts";
import { NodeId } from "../../cluster/types.ts";

test("the distance of a node is its shortest round trip, and only connected nodes count", () => {
  const [near, far] = [NodeId("n2"), NodeId("n3")];
  const peers = new Peers();
  peers.set([near, far]);
  peers.markConnected(near);
  peers.markConnected(far);
  const measure = (peer: NodeId, shortestMs: number): void => {
    for (let count = 0; count < 64; count += 1) {
      peers.recordRoundTrip(peer, shortestMs + (count % 8) * 100);
      peers.recordRoundTrip(peer, null);
    }
  };
  assert.equal(peers.farthestMs, 0);
  measure(near, 1);
  measure(far, 80);
  assert.equal(peers.farthestMs, 80);
  measure(far, 200);
  assert.equal(peers.farthestMs, 200);
  peers.markDisconnected(far);
  assert.equal(peers.farthestMs, 1);
});

test("a frame has all that waits for its peer once, and refused requests come back", () => {
  const outbox = new Outbox();
  const frames: unknown[] = [];
  const transport = { send: (to, frame) => frames.push([to, frame]) > 1 };
  const state = { floor: 3, epoch: 4, isStopping: true, isDiskLow: false, turn: 9 };
  const [request, response] = [1, 2].map((size) => ({ payload: new Uint8Array(size) }));
  outbox.needsLongLog = true;
  outbox.confirmedMs = 150;
  outbox.addMessage(1, { to: "a" });
  outbox.addRequest("a", request);
  outbox.addResponse("a", response);
  outbox.heartbeat("a", ["first"]);
  outbox.heartbeat("a", ["second"]);
  outbox.echo("a", 5000, 90);
  outbox.echo("idle", 5000, 90);
  assert.deepEqual([outbox.forwardedBytes("a"), outbox.hasFor("idle")], [3, false]);
  assert.deepEqual(outbox.flush(transport, { ...state, nowMs: 100 }), [{ to: "a", request }]);
  assert.deepEqual([outbox.forwardedBytes("a"), outbox.hasFor("a")], [0, false]);
  outbox.addDigest("a", "digest");
  outbox.flush(transport, { ...state, nowMs: 200 });
  const lists = { messages: [], requests: [], responses: [], digests: [], leads: [] };
  const empty = { ...lists, ...state, needsLongLog: true };
  const messages = [{ shard: 1, message: { to: "a" } }];
  const waiting = {
    messages,
    requests: [request],
    responses: [response],
    leads: ["first", "second"],
  };
  assert.deepEqual(frames, [
    ["a", { ...empty, ...waiting, sentMs: 100, echoMs: 5010, unconfirmedMs: 0 }],
    ["a", { ...empty, digests: ["digest"], sentMs: 200, echoMs: 0, unconfirmedMs: 50 }],
  ]);
});

test("peers hear of a leadership at once, when they connect, and at each election timeout", () => {
  const [sent, changes]: string[][] = [[], []];
  const replicas = ["self", "a"].map((leader, shard) => ({
    shard,
    raft: { leader, term: 7, isLeader: leader === "self" },
    reads: { release() {} },
    shardHalt: null,
  }));
  const events = { onLeaderChange: (...change) => changes.push(change.join()) };
  let [space, mayPause] = ["ok", false];
  const heartbeats = new Heartbeats({
    options: { events, raft: { heartbeatTicks: 2, electionTicks: 6 }, space: () => space },
    peers: () => ["a"],
    mayPause: () => mayPause,
    replicas: () => replicas,
    send: (peer, leads) => sent.push(peer + leads.map((it) => ` ${it.shard}@${it.term}`).join("")),
  });
  [...replicas, ...replicas].forEach((replica) => heartbeats.observe(replica));
  replicas[0].raft.term = 8;
  heartbeats.observe(replicas[0]);
  heartbeats.sendLeaderships("b");
  assert.deepEqual(sent.splice(0), ["a 0@7", "a 0@8", "b 0@8"]);
  assert.deepEqual(changes, ["0,self,7", "1,a,7", "0,self,8"]);
  for (let ticks = 0; ticks < 8; ticks++) {
    heartbeats.tick(1);
  }
  assert.deepEqual(sent.splice(0), ["a 0@8", "a", "a", "a 0@8"]);
  mayPause = true;
  for (let ticks = 0; ticks < 12; ticks++) {
    heartbeats.tick(1);
  }
  assert.deepEqual(sent.splice(0), ["a 0@8"]);
  space = "low";
  heartbeats.tick(2);
  assert.deepEqual(sent, ["a"], "a quiet peer learns of a full disk with the next heartbeat");
});
