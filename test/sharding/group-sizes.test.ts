import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { planResize } from "../../cluster/sharding/group-sizes.ts";
import { afterMove } from "../../cluster/sharding/replacement.ts";
import { change, finish, found } from "../support/maps.ts";
import { fuzzParameters } from "../support/seed.ts";

function resized(before: ClusterMap, replicationFactor: number, down: readonly string[] = []) {
  const map = { ...before, replicationFactor };
  const { moves, stuck } = finish(
    planResize(map, replicationFactor < before.replicationFactor, {
      mayTake: (id) => !down.includes(id),
      isDown: (_, id) => down.includes(id),
    }),
  );
  const replicas = moves.map((move) =>
    afterMove(map, map.shards[move.shard] ?? assert.fail(), move),
  );
  return { map: change(map, { type: "setReplicas", replicas }), moves, stuck };
}

const zonesOf = fc.array(fc.constantFrom("a", "b", "c"), { minLength: 1, maxLength: 8 });

test("a resize gives every shard the factor, in as many zones as possible", async () => {
  await fc.assert(
    fc.property(zonesOf, fc.nat(), fc.nat(), (zones, first, second) => {
      const factorOf = (pick: number) => 1 + (pick % Math.min(7, zones.length));
      const [from, to] = [factorOf(first), factorOf(second)];
      const { map, moves } = resized(
        found({ zones, replicationFactor: from, tokensPerShard: 1 }),
        to,
      );
      assert.ok(moves.every((move) => move.from.length === 0 || move.to.length === 0));
      for (const { voters } of map.shards.slice(1)) {
        const used = new Set(map.nodes.filter(({ id }) => voters.includes(id)).map((n) => n.zone));
        assert.deepEqual([voters.length, used.size], [to, Math.min(to, new Set(zones).size)]);
      }
      assert.deepEqual(resized(map, to).moves, []);
    }),
    fuzzParameters(100),
  );
});

test("dead voters leave first, also from the meta shard, even if a zone is lost", () => {
  const five = found({ zones: ["a", "b", "c", "c", "c"], replicationFactor: 5 });
  for (const { voters } of resized(five, 3, ["n1", "n2"]).map.shards) {
    assert.deepEqual(voters.toSorted(), ["n3", "n4", "n5"]);
  }
});

test("the voters that stay are spread evenly over the nodes", () => {
  const { map } = resized(found({ zones: ["a", "a", "a"], shardCount: 9 }), 1);
  const counts = Map.groupBy(map.shards.slice(1), ({ voters }) => voters.join());
  assert.deepEqual(
    [...counts.values()].map(({ length }) => length),
    [3, 3, 3],
  );
  assert.equal(map.shards[0]?.voters.length, 3);
});

test("a group does not grow halfway when nodes are down", () => {
  const { moves, stuck } = resized(found({ replicationFactor: 1 }), 3, ["n2", "n3"]);
  assert.deepEqual([moves.length, stuck.length], [0, 8]);
});
