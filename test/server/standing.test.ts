import assert from "node:assert/strict";
import { test } from "node:test";
import { lowestServedLevel, newestFeatureLevel } from "../../cluster/feature-level.ts";
import type { Hello, HelloResponse } from "../../cluster/multiraft/interfaces/transport.ts";
import { NodeId } from "../../cluster/types.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import { MapUpdater } from "../../server/node/membership/map-updater.ts";
import { JoinRequests } from "../../server/node/membership/join-requests.ts";
import { MembershipChecker } from "../../server/node/membership/membership-checker.ts";
import { objectionTo } from "../../server/node/membership/member.ts";
import {
  type OwnView,
  reasonToStop,
  reasonToStopInMap,
} from "../../server/node/membership/reasons-to-stop.ts";
import { change, found, node } from "../support/maps.ts";
import { noAnswer } from "../transport/harness.ts";

const founded = found({});
const n1 = NodeId("n1");
const n2 = NodeId("n2");
/** The cluster map at epoch 2. A new instance has replaced the instance of n2. */
const map = change(founded, {
  type: "putNode",
  node: { ...node(2, "b"), instanceId: "new" },
});

function hello(id: NodeId, changes: Partial<Hello> = {}): Hello {
  const record = founded.nodes.find((each) => each.id === id);
  return {
    nodeId: id,
    instanceId: record?.instanceId ?? "",
    clusterId: founded.clusterId,
    founders: new Map(founded.nodes.map((each) => [each.id, each.instanceId])),
    incarnation: 1,
    peerAddress: "host:1",
    httpAddress: "host:2",
    featureLevel: newestFeatureLevel,
    zone: "a",
    recordedEpoch: 1,
    loyaltyMs: 0,
    ...changes,
  };
}

function member(id: NodeId, record: HelloResponse["record"]): HelloResponse {
  return { ...noAnswer, hello: hello(id), record };
}

function stranger(id: string): HelloResponse {
  const theirs = { ...hello(n1), nodeId: NodeId(id), instanceId: id, clusterId: "other" };
  return { ...noAnswer, hello: theirs };
}

test("a peer is refused when the map records another instance", () => {
  assert.equal(objectionTo(hello(n2), founded), null);
  assert.equal(objectionTo(hello(n2, { instanceId: "new" }), map), null);
  assert.match(objectionTo(hello(n2), map) ?? "", /records instance new as n2/);
});

test("a node with an old map accepts an instance that a newer map records", () => {
  const admitted = hello(n2, { instanceId: "new", recordedEpoch: 2 });
  assert.equal(objectionTo(admitted, founded), null);
  assert.match(objectionTo({ ...admitted, recordedEpoch: 1 }, founded) ?? "", /n2, not new/);
});

test("a node stops when a newer map records another instance, or none", () => {
  const view: OwnView = { own: hello(n2), map: founded, founderCount: 3, isAlone: true };
  const record = {
    epoch: 2,
    instanceId: "new",
    isConnected: true,
    isReachable: true,
    featureLevel: 1,
  };
  assert.match(
    reasonToStop(view, [member(n1, record)])?.message ?? "",
    /\(instance new\) has replaced/,
  );
  const removed = { ...record, instanceId: null };
  assert.match(reasonToStop(view, [member(n1, removed)])?.message ?? "", /n2 was removed/);
  assert.equal(reasonToStop(view, [member(n1, removed)])?.code, "removed");
  assert.equal(reasonToStop(view, [member(n1, record)])?.code, "wrong_directory");
  // The map of n1 is not newer than the map that contains this instance of n2. So the answer of n1
  // does not prove that the instance was replaced, and n2 ignores it.
  assert.equal(reasonToStop(view, [member(n1, { ...record, epoch: 1 })]), null);
  assert.match(reasonToStopInMap(hello(n2), 0, map)?.message ?? "", /has replaced/);
  assert.equal(reasonToStopInMap(hello(n2), 3, map), null);
});

test("a node that does not support the cluster's feature level stops, and peers refuse it", () => {
  const raised = change(founded, { type: "raiseFeatureLevel", featureLevel: newestFeatureLevel });
  const old = hello(n2, { featureLevel: lowestServedLevel });
  const reason = /feature level 9, but n2 supports only level 8: start n2 with the same release/;
  assert.match(objectionTo(old, raised) ?? "", reason);
  assert.match(reasonToStopInMap(old, 0, raised)?.message ?? "", reason);
  // The peers refuse this node, so it never receives the new map. It learns the feature level from
  // their answers instead.
  const view: OwnView = { own: old, map: founded, founderCount: 3, isAlone: true };
  const { epoch, featureLevel } = raised;
  const record = {
    epoch,
    featureLevel,
    instanceId: old.instanceId,
    isConnected: false,
    isReachable: false,
  };
  assert.match(reasonToStop(view, [member(n1, record)])?.message ?? "", reason);
  assert.equal(objectionTo(old, founded), null);
  assert.equal(reasonToStopInMap(hello(n2), 0, raised), null);
});

test("a peer below the served level is refused, even if the map has its level", () => {
  const older = hello(n2, { featureLevel: lowestServedLevel - 1 });
  for (const known of [null, { ...founded, featureLevel: older.featureLevel }]) {
    assert.match(objectionTo(older, known) ?? "", /stop all nodes .*, or first upgrade .* 0\.8\.0/);
  }
});

test("any node raises a lower level before anything else, and asks no peer", () => {
  const proposed = [];
  new MapUpdater({
    meta: { propose: ({ change }) => new Promise(() => proposed.push(change)) },
    map: () => ({ ...founded, featureLevel: lowestServedLevel - 1 }),
    leadsMeta: () => false,
    log: { info: () => {} },
    clock: () => 0,
  }).check();
  assert.deepEqual(proposed, [{ type: "raiseFeatureLevel", featureLevel: lowestServedLevel }]);
});

test("a node stops if its peers belong to another cluster, unless they are a minority", () => {
  const alone: OwnView = {
    own: hello(n1, { founders: new Map([[n1, "i"]]) }),
    map: null,
    founderCount: 3,
    isAlone: true,
  };
  assert.match(
    reasonToStop(alone, [stranger("n2")])?.message ?? "",
    /once started alone. Move the directory aside/,
  );
  const settled: OwnView = { ...alone, own: hello(n1), map: founded };
  assert.equal(reasonToStop(settled, [stranger("n2")]), null, "n2 must stop, not n1");
  assert.match(
    reasonToStop(settled, [stranger("n2"), stranger("n3")])?.message ?? "",
    /correct --initial-cluster/,
  );
  assert.match(reasonToStop(settled, [stranger("n7")])?.message ?? "", /correct --initial-cluster/);
  assert.equal(reasonToStop({ ...settled, isAlone: false }, [stranger("n7")]), null);
});

/** A cluster of the two processes of n1. */
const pair = {
  ...founded,
  featureLevel: newestFeatureLevel,
  nodes: [node(1, "a"), { ...node(2, "a"), id: NodeId("n1.2"), machine: "n1" }],
};

test("its own processes do not hide from a node that it was once started alone", async () => {
  const checker = new MembershipChecker({
    ...{ hello: () => hello(n1), map: () => pair, others: new Map([[n2, "n2:1"]]), joins: [] },
    ...{ isConnected: (id) => id === "n1.2", ask: async () => stranger("n2") },
    ...{ split: { bansThisNode: () => false, ownSide: (all) => all } },
    ...{ addresses: { learn: () => {} }, metaLeader: () => n1 },
    ...{
      oldCopy: { peerAddresses: [], recordHello: () => {} },
      clock: () => 0,
      timers: systemTimers,
    },
  });
  await assert.rejects(checker.checkAtStart(), /once started alone.* whole directory/);
});

test("a node that cannot find the meta leader learns its address from a connected peer", async () => {
  const n3 = NodeId("n3");
  const answer = { ...stranger("n2"), hello: hello(n2), members: new Map([[n3, "moved:1"]]) };
  for (const [leader, expected] of [
    [null, "moved:1"],
    [n3, "moved:1"],
    [n2, undefined],
  ] as const) {
    const learned = new Map();
    const checker = new MembershipChecker({
      ...{
        hello: () => hello(n1),
        map: () => founded,
        others: new Map([[n2, "n2:new"]]),
        joins: [],
      },
      ...{ isConnected: (id) => id === n2, metaLeader: () => leader },
      ask: async (address) =>
        address === "n2:new" ? answer : Promise.reject(new Error("refused")),
      split: { bansThisNode: () => false, ownSide: (all) => all },
      addresses: { learn: (all) => all.forEach((address, id) => learned.set(id, address)) },
      oldCopy: { peerAddresses: [], recordHello: () => {}, isLate: () => false },
      resolver: { consider: async () => {} },
      ...{ clock: () => 0, timers: systemTimers },
    });
    await checker.checkAtStart();
    assert.equal(learned.get(n3), expected);
  }
});

test("a further process keeps its id from new nodes, and its machine if it names none", () => {
  const [, further] = pair.nodes;
  const proposed = [];
  const meta = { propose: (command) => new Promise(() => proposed.push(command.change.node)) };
  const orphaned = { ...pair, nodes: [further] };
  const requests = new JoinRequests({ meta, map: () => orphaned, clock: () => 0 });
  const newcomer = hello(NodeId("new"), { clusterId: null });
  requests.consider({ hello: newcomer, proposal: null, replaces: null, joins: "unnamed" });
  const own = () => ({ ...further, machine: undefined, peerAddress: "moved:1" });
  new MapUpdater({ meta, map: () => pair, own, leadsMeta: () => false, clock: () => 0 }).check();
  assert.partialDeepStrictEqual(proposed, [{ id: "n2" }, { id: "n1.2", machine: "n1" }]);
});
