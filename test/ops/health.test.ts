import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, ShardId } from "../../cluster/types.ts";
import {
  hasCaughtUp,
  liveness,
  readiness,
  type HealthReport,
  type HealthSnapshot,
  type ReplicaHealth,
} from "../../server/telemetry/health.ts";

const limits = { tickSilenceMaxMs: 5000 };

const replica: ReplicaHealth = {
  shard: ShardId(1),
  leader: NodeId("n2"),
  isQuarantined: false,
  isReceivingSnapshot: false,
  hasBeenCurrent: true,
  commitIndex: 500,
  appliedIndex: 500,
};

const node: HealthSnapshot = {
  nodeId: NodeId("n1"),
  storeFailure: null,
  tickSilenceMs: 90,
  isStopping: false,
  epoch: 3,
  hasCaughtUp: true,
  isMetaLost: false,
  incomplete: [],
  shards: [1, 2, 3].map((id) => ({
    shard: ShardId(id),
    leader: NodeId("n2"),
    missingVoters: [],
  })),
  replicas: [replica, { ...replica, shard: ShardId(2) }],
};

/** Returns the names of the required checks that have failed. */
function failing(report: HealthReport): string[] {
  const failed = report.checks.filter(({ ok, required }) => !ok && required);
  const names = failed.map(({ name }) => name);
  assert.equal(report.ok, names.length === 0);
  return names;
}

test("a healthy node is alive and ready", () => {
  assert.deepEqual(failing(liveness(node, limits)), []);
  assert.deepEqual(failing(readiness(node, limits)), []);
});

test("a node with a blocked event loop or a failed store is not alive", () => {
  assert.deepEqual(failing(liveness({ ...node, tickSilenceMs: 5001 }, limits)), ["event-loop"]);
  const failed = liveness({ ...node, storeFailure: "write failed: ENOSPC" }, limits);
  assert.deepEqual(failing(failed), ["store"]);
  assert.match(JSON.stringify(failed), /ENOSPC/);
});

test("a node without a quorum, a cluster map or connected peers is alive", () => {
  const alone = {
    ...node,
    epoch: null,
    replicas: [{ ...replica, leader: null }],
    isStopping: true,
  };
  assert.deepEqual(failing(liveness(alone, limits)), []);
  assert.deepEqual(failing(liveness({ ...alone, tickSilenceMs: null }, limits)), []);
});

test("a node is ready with a map and while it does not stop", () => {
  assert.deepEqual(failing(readiness({ ...node, epoch: null, replicas: [] }, limits)), ["map"]);
  assert.deepEqual(failing(readiness({ ...node, isStopping: true }, limits)), ["serving"]);
  assert.deepEqual(failing(readiness({ ...node, storeFailure: "poisoned" }, limits)), ["store"]);
});

test("shards without a majority are reported, but do not make a node unready while other shards work", () => {
  const [first, ...others] = node.shards;
  assert.ok(first !== undefined);
  const lost = { ...first, leader: null, missingVoters: [NodeId("n4"), NodeId("n5")] };
  const half = readiness({ ...node, shards: [lost, ...others] }, limits);
  assert.deepEqual(failing(half), []);
  const check = half.checks.find(({ shard }) => shard === 1);
  assert.equal(check?.ok, false);
  assert.match(check?.detail ?? "", /cannot reach n4, n5/);
  assert.deepEqual(failing(readiness({ ...node, shards: [lost] }, limits)), ["shards"]);
});

test("a node is not ready after its start until its replicas have caught up", () => {
  const cases: [Partial<ReplicaHealth>, RegExp][] = [
    [{ leader: null }, /no leader/],
    [{ commitIndex: 1501 }, /catching up: 1001 entries/],
    [{ hasBeenCurrent: false }, /catching up/],
    [{ isQuarantined: true }, /waiting for a copy/],
    [{ isReceivingSnapshot: true }, /snapshot/],
  ];
  for (const [change, reason] of cases) {
    const second = { ...replica, shard: ShardId(2), ...change };
    const behind = { ...node, hasCaughtUp: false, replicas: [replica, second] };
    assert.equal(hasCaughtUp(behind), false);
    const report = readiness(behind, limits);
    assert.deepEqual(failing(report), ["start"]);
    assert.match(report.checks.find(({ shard }) => shard === 2)?.detail ?? "", reason);
    assert.deepEqual(failing(readiness({ ...behind, hasCaughtUp: true }, limits)), []);
  }
  assert.equal(hasCaughtUp(node), true);
  assert.equal(hasCaughtUp({ ...node, epoch: null }), false);
});

test("a node does not wait for a replica whose shard has lost its majority", () => {
  const lost = { shard: ShardId(1), leader: null, missingVoters: [NodeId("n4"), NodeId("n5")] };
  const replicas = [{ ...replica, leader: null }];
  const shards = [lost, ...node.shards.slice(1)];
  assert.equal(hasCaughtUp({ ...node, shards, replicas }), true);
  const meta = [{ ...replica, shard: ShardId(0), leader: null }];
  assert.equal(hasCaughtUp({ ...node, replicas: meta }), false);
  assert.equal(hasCaughtUp({ ...node, replicas: meta, isMetaLost: true }), true);
});

test("a node waits for replicas that it has not created yet", () => {
  const fresh = { ...node, hasCaughtUp: false, incomplete: [ShardId(3)] };
  assert.equal(hasCaughtUp(fresh), false);
  assert.deepEqual(failing(readiness(fresh, limits)), ["start"]);
});

test("a node that starts while it is cut off catches up when it is connected again", () => {
  const missingVoters = [NodeId("n4"), NodeId("n5")];
  const shards = node.shards.map((shard) => ({ ...shard, leader: null, missingVoters }));
  const replicas = shards.map(({ shard }) => ({ ...replica, shard, leader: null }));
  const alone = { ...node, hasCaughtUp: false, shards, replicas };
  assert.equal(hasCaughtUp(alone), false);
  assert.deepEqual(failing(readiness(alone, limits)), ["shards"]);
  assert.deepEqual(failing(readiness({ ...alone, isReader: true }, limits)), []);
  const lacking = { ...alone, isReader: true, incomplete: [ShardId(2)] };
  assert.ok(failing(readiness(lacking, limits)).includes("start"));
});

test("a replica may be behind by exactly the limit", () => {
  assert.equal(hasCaughtUp({ ...node, replicas: [{ ...replica, commitIndex: 1500 }] }), true);
});
