import assert from "node:assert/strict";
import { describe, test } from "node:test";
import * as fc from "fast-check";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import {
  chooseArcs,
  idsFrom,
  ownersOf,
  planAdding,
  planRemoving,
  type PlannedTransfer,
} from "../../cluster/sharding/arc-plan.ts";
import { arcsOf, difference, hashCount, intersection, union } from "../../cluster/sharding/arcs.ts";
import type { ClusterMap, MapChange } from "../../cluster/sharding/cluster-map.ts";
import { changeLiveMap } from "../../cluster/sharding/map-change.ts";
import { decodeMap, encodeMap } from "../../cluster/sharding/map-json.ts";
import { Ring } from "../../cluster/sharding/ring.ts";
import { hasKeys, nextShardId } from "../../cluster/sharding/shard-changes.ts";
import { circle } from "../../cluster/sharding/tokens.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";
import { bareShard, change, finish, found, mapOf, node, reasonOf } from "../support/maps.ts";
import { fuzzParameters } from "../support/seed.ts";

const n1 = NodeId("n1");

function founded(shardCount: number, tokensPerShard = 64): ClusterMap {
  return found({ shardCount, tokensPerShard, featureLevel: newestFeatureLevel });
}

/** Carries out transfers, and checks that each changes the owner of its arcs only. */
function carryOut(first: ClusterMap, transfers: readonly PlannedTransfer[], isRemoval: boolean) {
  return transfers.reduce((map, transfer) => {
    const { from, to } = transfer;
    const before = finish(ownersOf(map.shards));
    const arcs = chooseArcs(before, transfer, { ...map, isRemoval });
    const next = change(map, { type: "moveArcs", move: { id: map.epoch, from, to, arcs } });
    const expected = new Map(before)
      .set(from, difference(before.get(from) ?? [], arcs))
      .set(to, union(before.get(to) ?? [], arcs));
    const after = finish(ownersOf(next.shards));
    expected.forEach((own, id) => assert.deepEqual(after.get(id) ?? [], own));
    return next;
  }, first);
}

function add(map: ClusterMap, count: number): ClusterMap {
  const ids = idsFrom(nextShardId(map), count);
  const transfers = finish(planAdding(finish(ownersOf(map.shards)), ids));
  assert.ok(transfers.every(({ from, to }) => ids.includes(to) && !ids.includes(from)));
  assert.ok(transfers.length < map.shards.length + count);
  const replicas = ids.map((id) => ({ id, voters: [n1], learners: [] }));
  const nodes = ids.map(() => n1);
  const born = change(map, { type: "addShards", nodes }, { type: "setReplicas", replicas });
  return carryOut(born, transfers, false);
}

function remove(first: ClusterMap, ids: readonly ShardId[]): ClusterMap {
  return ids.reduce((map, id) => {
    const transfers = finish(planRemoving(finish(ownersOf(map.shards)), id, new Set(ids)));
    assert.ok(transfers.every(({ to }) => !ids.includes(to)));
    const emptied = carryOut(map, transfers, true);
    assert.equal(emptied.shards.find((shard) => shard.id === id)?.retired, true);
    return mapOf(changeLiveMap(emptied, { type: "removeShard", id }));
  }, first);
}

function movedShare(before: ClusterMap, after: ClusterMap): number {
  const kept = before.shards.map(({ id }) =>
    hashCount(intersection(arcsOf(before.shards, id), arcsOf(after.shards, id))),
  );
  return 1 - kept.reduce((sum, count) => sum + count) / circle;
}

function checkEven(map: ClusterMap, tolerance: number): void {
  const shares = [...new Ring(map).shares().values()];
  shares.forEach((share) => assert.ok(Math.abs(share * shares.length - 1) < tolerance, `${share}`));
}

const tokenCount = ({ shards }: ClusterMap) => shards.flatMap(({ tokens }) => tokens).length;

describe("a plan of arc moves", () => {
  test("goes from 8 to 16 shards and back, and moves the ideal share each time", () => {
    const eight = founded(8);
    const sixteen = add(eight, 8);
    assert.ok(Math.abs(movedShare(eight, sixteen) - 0.5) < 0.001);
    checkEven(sixteen, 0.001);
    assert.ok(sixteen.shards.slice(1).every(({ tokens }) => tokens.length >= 32));
    const back = remove(sixteen, [3, 16, 1, 9, 10, 5, 12, 7].map(ShardId));
    assert.ok(Math.abs(movedShare(sixteen, back) - 0.5) < 0.001);
    checkEven(back, 0.001);
    assert.equal(nextShardId(back), 17);
  });

  test("keeps the shares even and the map valid, whatever is added and removed", async () => {
    const steps = fc.array(fc.integer({ min: -4, max: 5 }), { maxLength: 5 });
    const sizes = fc.integer({ min: 1, max: 6 });
    await fc.assert(
      fc.property(sizes, fc.constantFrom(1, 4, 16), steps, fc.nat(), (size, tokens, all, pick) => {
        // Founded shares are uneven with few tokens, so all keys first go to one shard.
        let map = remove(founded(size, tokens), idsFrom(ShardId(2), size - 1));
        for (const step of all.filter((each) => each !== 0)) {
          const ids = map.shards.filter(hasKeys).map(({ id }) => id);
          const others = ids.toSpliced(pick % ids.length, 1);
          map = step > 0 ? add(map, step) : remove(map, others.slice(0, -step));
          checkEven(map, 0.005);
          assert.deepEqual(mapOf(decodeMap(encodeMap(map))), map);
        }
      }),
      fuzzParameters(40),
    );
  });

  test("does not let the map grow for ever", () => {
    let map = founded(3, 8);
    for (let round = 0; round < 30; round++) {
      const grown = add(map, 2);
      map = remove(
        grown,
        grown.shards.slice(1 + (round % 4), 3 + (round % 4)).map(({ id }) => id),
      );
    }
    assert.ok(tokenCount(map) < 4 * 3 * 8, `${tokenCount(map)} tokens`);
  });

  test("has at most 64 moves for one shard of a large cluster", () => {
    const owners = finish(ownersOf(founded(100, 64).shards));
    assert.ok(finish(planAdding(owners, [ShardId(101)])).length <= 64);
    assert.ok(finish(planRemoving(owners, ShardId(1), new Set())).length <= 64);
  });
});

describe("the map of a running cluster", () => {
  const map = founded(2);
  const [one, two, three] = [ShardId(1), ShardId(2), ShardId(3)];
  const move = { id: 7, from: one, to: two, arcs: arcsOf(map.shards, one).slice(0, 1) };

  test("refuses every change that would lose keys", () => {
    const born = change(map, { type: "addShards", nodes: [n1] });
    const changes: readonly (readonly [MapChange, RegExp])[] = [
      [{ type: "removeShard", id: one }, /only an arc move/],
      [{ type: "putShard", shard: { ...bareShard(9, [5]), voters: [n1] } }, /only an arc move/],
      [{ type: "setRouting", routing: [{ type: "hash", prefix: "a" }] }, /routing rules/],
      [{ type: "moveArcs", move: { ...move, from: two, to: one } }, /does not own/],
      [{ type: "moveArcs", move: { ...move, to: three } }, /being born/],
      [{ type: "moveArcs", move: { ...move, to: ShardId(0) } }, /two data shards/],
    ];
    changes.forEach(([step, reason]) => assert.match(reasonOf(changeLiveMap(born, step)), reason));
    const old = { ...map, featureLevel: 2 };
    assert.match(reasonOf(changeLiveMap(old, { type: "moveArcs", move })), /feature level/);
  });

  test("ignores a late copy of a move, even after the arcs have returned", () => {
    const back = { ...move, id: 8, from: two, to: one };
    const twice = change(map, { type: "moveArcs", move }, { type: "moveArcs", move: back });
    assert.deepEqual(change(twice, { type: "moveArcs", move }).shards, twice.shards);
    assert.deepEqual(arcsOf(twice.shards, one), arcsOf(map.shards, one));
    assert.deepEqual(
      twice.shards.map(({ lastMove }) => lastMove),
      [undefined, 8, 8],
    );
  });

  test("gives a reader its learner of a new shard when the shard is born", () => {
    const reader = { type: "putNode", node: { ...node(4, "far"), role: "reader" } } as const;
    const born = change(map, reader, { type: "addShards", nodes: [n1] });
    assert.deepEqual(born.shards[3]?.learners, []);
    const replicas = [{ id: three, voters: [n1], learners: [] }];
    const { learners, bornOn } = change(born, { type: "setReplicas", replicas }).shards[3] ?? {};
    assert.deepEqual([learners, bornOn], [["n4"], undefined]);
  });
});
