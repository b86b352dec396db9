import assert from "node:assert/strict";
import { test } from "node:test";
import type { ClusterMap, ShardRecord } from "../../cluster/sharding/cluster-map.ts";
import { isActive, isOpen, newReconfiguration } from "../../cluster/sharding/reconfiguration.ts";
import { afterMove, planLeaving } from "../../cluster/sharding/replacement.ts";
import { metaShard, NodeId, ShardId } from "../../cluster/types.ts";
import { change, found } from "../support/maps.ts";

const anyNode = (): boolean => true;

function mapOf(count: number, options: Parameters<typeof found>[0] = {}): ClusterMap {
  return found({ zones: new Array<string>(count).fill("a"), ...options });
}

function shardOf(map: ClusterMap, id: number): ShardRecord {
  return map.shards.find((shard) => shard.id === id) ?? assert.fail(`no shard ${id}`);
}

/** Returns the map after all moves of a plan. */
function carryOut(map: ClusterMap, moves: ReturnType<typeof planLeaving>["moves"]): ClusterMap {
  return moves.reduce(
    (current, move) =>
      change(current, {
        type: "setReplicas",
        replicas: [afterMove(current, shardOf(current, move.shard), move)],
      }),
    map,
  );
}

test("every replica of a node that leaves gets a new place, and the others stay", () => {
  const map = mapOf(6, { shardCount: 24 });
  const leaving = NodeId("n2");
  const { moves, stuck } = planLeaving(map, leaving, [], anyNode);
  assert.deepEqual(stuck, []);
  const after = carryOut(map, moves);
  for (const shard of after.shards) {
    const before = shardOf(map, shard.id);
    assert.ok(!shard.voters.includes(leaving));
    const kept = before.voters.filter((id) => id !== leaving);
    assert.ok(kept.every((id) => shard.voters.includes(id)));
    assert.ok(shard.id === metaShard || shard.voters.length === before.voters.length);
  }
  const places = moves.flatMap(({ to }) => to);
  const counts = [...new Set(places)].map((id) => places.filter((place) => place === id).length);
  assert.ok(Math.max(...counts) - Math.min(...counts) <= 1, counts.join());
});

test("a replica goes to the zone that lacks one", () => {
  const map = found({ zones: ["a", "b", "c", "a", "b", "c"], shardCount: 8 });
  const { moves } = planLeaving(map, NodeId("n3"), [], anyNode);
  const zones = new Map(map.nodes.map(({ id, zone }) => [id, zone]));
  for (const shard of carryOut(map, moves).shards.filter(({ id }) => id !== metaShard)) {
    assert.equal(new Set(shard.voters.map((id) => zones.get(id))).size, 3);
  }
});

test("without a free node, a group does not shrink", () => {
  const map = mapOf(3, { shardCount: 2 });
  const { moves, stuck } = planLeaving(map, NodeId("n2"), [], anyNode);
  assert.deepEqual(moves, []);
  assert.deepEqual(
    stuck.map(({ id }) => id),
    [0, 1, 2],
  );
  const apart = mapOf(4, { shardCount: 2 });
  const cutOff = planLeaving(apart, NodeId("n2"), [], () => false);
  assert.deepEqual(
    cutOff.moves.filter(({ to }) => to.length > 0),
    [],
  );
});

test("a shard does not shrink below an even replication factor", () => {
  for (const replicationFactor of [4, 6]) {
    const map = mapOf(replicationFactor, { shardCount: 2, replicationFactor });
    const { moves, stuck } = planLeaving(map, NodeId("n4"), [], anyNode);
    assert.deepEqual(
      moves.filter(({ shard }) => shard !== metaShard),
      [],
    );
    assert.deepEqual(
      stuck.map(({ id }) => id),
      [1, 2],
    );
  }
});

test("the meta shard keeps an odd number of voters", () => {
  const map = mapOf(5, { shardCount: 1 });
  const meta = (current: ClusterMap): number => shardOf(current, 0).voters.length;
  assert.equal(meta(map), 5);
  const after = carryOut(map, planLeaving(map, NodeId("n1"), [], anyNode).moves);
  assert.equal(meta(after), 3);
  assert.equal(shardOf(after, 0).learners.length, 2, "every node still has the map");
  const four = change(map, {
    type: "setReplicas",
    replicas: [{ id: metaShard, voters: ["n1", "n2", "n3", "n4"].map(NodeId), learners: [] }],
  });
  const [move] = planLeaving(four, NodeId("n1"), [], (id) => id !== "n5").moves;
  assert.deepEqual([move?.from, move?.to], [["n1"], []]);
});

test("the meta shard does not keep a node in a cluster without redundancy", () => {
  for (const [count, replicationFactor, left] of [
    [2, 1, 1],
    [3, 1, 1],
    [3, 2, 1],
    [3, 3, 3],
  ] as const) {
    const map = mapOf(count, { shardCount: 1, replicationFactor });
    const { moves } = planLeaving(map, NodeId("n1"), [], anyNode);
    const meta = shardOf(carryOut(map, moves), 0);
    assert.equal(meta.voters.length, left, `${count} nodes, ${replicationFactor} replicas`);
  }
});

test("shards with a move in progress keep their plan", () => {
  const map = mapOf(5, { shardCount: 6 });
  const { moves } = planLeaving(map, NodeId("n1"), [], anyNode);
  assert.deepEqual(planLeaving(map, NodeId("n1"), moves, anyNode).moves, []);
});

test("a move can be taken back, and a group can grow by two", () => {
  const map = mapOf(5, { shardCount: 1 });
  const shard = { id: ShardId(1), voters: ["n1", "n2", "n3"].map(NodeId), learners: [] };
  const [n2, n5] = [NodeId("n2"), NodeId("n5")];
  const moved = afterMove(map, shard, { from: [n2], to: [n5] });
  assert.deepEqual(moved.voters, ["n1", "n5", "n3"]);
  assert.deepEqual(afterMove(map, moved, { from: [n5], to: [n2] }), shard);
  const alone = { ...shard, voters: [NodeId("n1")] };
  assert.deepEqual(afterMove(map, alone, { from: [], to: [n2, n5] }).voters, ["n1", "n2", "n5"]);
});

test("a new job is active, and its moves are open", () => {
  const job = newReconfiguration(1, "drain", NodeId("n1"), [
    { shard: ShardId(1), from: [], to: [] },
  ]);
  assert.ok(isActive(job) && job.moves.every(isOpen));
  assert.ok(!isActive({ state: "done" }) && !isOpen({ state: "dropped" }));
});
