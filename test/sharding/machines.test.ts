import assert from "node:assert/strict";
import * as fc from "fast-check";
import { describe, test } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { planBalance } from "../../cluster/sharding/balance-plan.ts";
import { banLost } from "../../cluster/sharding/ban.ts";
import type { ClusterMap, NodeRecord, NodeState } from "../../cluster/sharding/cluster-map.ts";
import { planResize } from "../../cluster/sharding/group-sizes.ts";
import type { ReplicaMove } from "../../cluster/sharding/reconfiguration.ts";
import { machineOf } from "../../cluster/sharding/machines.ts";
import { changeMap, foundingMap } from "../../cluster/sharding/map-change.ts";
import { decodeMap, encodeMap } from "../../cluster/sharding/map-json.ts";
import { afterMove, NodeChooser, planLeaving } from "../../cluster/sharding/replacement.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";
import { decodeMetaCommand, encodeMetaCommand } from "../../storage/commands/meta-commands.ts";
import { breachesOf, crowdedMachines } from "../support/machine-rule.ts";
import { change, finish, found, mapOf, node, reasonOf } from "../support/maps.ts";
import { Prng } from "../support/prng.ts";
import { fuzzParameters } from "../support/seed.ts";

/** Returns the node `m<machine>` for the first process, and `m<machine>.<process>` for others. */
function processOf(machine: number, process: number, zone = "z0"): NodeRecord {
  const record = node(100 * machine + process, zone);
  return process === 1
    ? { ...record, id: NodeId(`m${machine}`) }
    : { ...record, id: NodeId(`m${machine}.${process}`), machine: `m${machine}` };
}

/** Founds a cluster whose machines have these numbers of nodes. */
function foundOn(sizes: readonly number[], shardCount: number, factor = 3, zones = 1): ClusterMap {
  const nodes = sizes.flatMap((size, at) =>
    Array.from({ length: size }, (_, rank) => processOf(at + 1, rank + 1, `z${at % zones}`)),
  );
  const settings = { clusterId: "test", featureLevel: newestFeatureLevel, tokensPerShard: 1 };
  return mapOf(foundingMap({ ...settings, nodes, shardCount, replicationFactor: factor }));
}

/** Makes moves, and checks the machine rule after each. */
function apply(map: ClusterMap, moves: readonly ReplicaMove[]): ClusterMap {
  return moves.reduce((before, move) => {
    const shard = before.shards.find(({ id }) => id === move.shard) ?? assert.fail();
    const replicas = [afterMove(before, shard, move)];
    const after = change(before, { type: "setReplicas", replicas });
    assert.deepEqual(breachesOf(before, after), [], JSON.stringify([shard.voters, move]));
    return after;
  }, map);
}

function balanceOf(map: ClusterMap, weightOf?: (shard: ShardId) => number): readonly ReplicaMove[] {
  const evensWeights = weightOf !== undefined;
  return finish(
    planBalance(map, { weightOf: weightOf ?? (() => 1), busy: new Set(), evensWeights }),
  );
}

function withState(map: ClusterMap, ids: readonly string[], state: NodeState): ClusterMap {
  const nodes = map.nodes.filter(({ id }) => ids.includes(id));
  return change(map, ...nodes.map((it) => ({ type: "putNode", node: { ...it, state } }) as const));
}

function remove(map: ClusterMap, id: NodeId): ClusterMap {
  const draining = withState(map, [id], "draining");
  const empty = apply(draining, planLeaving(draining, id, [], () => true).moves);
  const meta = empty.shards[0] ?? assert.fail();
  const replicas = [{ ...meta, learners: meta.learners.filter((other) => other !== id) }];
  return change(empty, { type: "setReplicas", replicas }, { type: "removeNode", id });
}

function assertSpread(map: ClusterMap): void {
  map.shards.forEach(({ voters }) => assert.deepEqual(crowdedMachines(map, voters), []));
}

describe("the machine rule", () => {
  /** Changes a cluster at random. A job makes only some of its moves, as if it were cancelled. */
  function disturb(map: ClusterMap, random: Prng, step: number): ClusterMap {
    const some = (moves: readonly ReplicaMove[]) => {
      if (random.chance(0.6)) {
        return moves;
      }
      const chosen = random.sample(moves, random.between(0, moves.length));
      // A larger group has room for more voters on a machine, and its other moves count on that.
      // Without the growth, a job would drop them.
      const growths = moves.filter(
        ({ shard, from }) => from.length === 0 && chosen.some((move) => move.shard === shard),
      );
      return [...new Set([...growths, ...chosen])];
    };
    const victim = random.pick(map.nodes);
    const kind = random.pick(["join", "die", "machine", "return", "move", "factor", "balance"]);
    if (kind === "join") {
      return change(map, {
        type: "putNode",
        node: processOf(random.between(1, 6), 10 + step, random.pick(["z0", "z1"])),
      });
    } else if (kind === "move") {
      const machine = `m${random.between(1, 5)}`;
      return change(map, { type: "putNode", node: { ...victim, machine } });
    } else if (kind === "return") {
      return withState(map, [victim.id], "active");
    } else if (kind === "balance") {
      return apply(map, some(balanceOf(map, (id) => id ** 2)));
    } else if (kind === "factor") {
      const replicationFactor = random.between(1, 5);
      const next = change(map, { type: "setReplicationFactor", replicationFactor });
      const health = { mayTake: () => true, isDown: () => false };
      return apply(next, some(finish(planResize(next, true, health)).moves));
    }
    const mates = map.nodes.filter((each) => machineOf(each) === machineOf(victim));
    const ids = (kind === "machine" ? mates : [victim]).map(({ id }) => id);
    return ids.reduce(
      (now, id) => apply(now, some(planLeaving(now, id, [], () => true).moves)),
      withState(map, ids, random.pick(["dead", "draining"])),
    );
  }

  test("holds after every change of a cluster with uneven machines, and breaches end", async () => {
    const sizes = fc.array(fc.integer({ min: 1, max: 4 }), { minLength: 1, maxLength: 5 });
    const property = fc.property(sizes, fc.nat(), (machines, seed) => {
      const random = new Prng(seed);
      let map = foundOn(machines, random.between(1, 9), random.between(1, 5), random.between(1, 3));
      assertSpread(map);
      for (let step = 0; step < 12; step++) {
        map = disturb(map, random, step);
      }
      const ids = map.nodes.map(({ id }) => id);
      map = withState(map, ids, "active");
      // The moves of one job can make room for those of the next. Nearly always, one job is enough.
      for (let job = 0; job < 8; job++) {
        map = apply(map, balanceOf(map));
      }
      assert.deepEqual(balanceOf(map), []);
      assertSpread(map);
    });
    await fc.assert(property, fuzzParameters(100));
  });

  test("keeps the replicas of a dead machine off the other two", () => {
    const map = withState(foundOn([2, 2, 2], 9), ["m3", "m3.2"], "dead");
    for (const id of [NodeId("m3"), NodeId("m3.2")]) {
      const { moves, stuck } = planLeaving(map, id, [], () => true);
      assert.deepEqual(moves, []);
      assert.ok(stuck.length > 0);
    }
  });

  test("keeps the room of a voter whose move may be taken back", () => {
    const map = foundOn([2, 1, 1, 1], 1);
    const [shard, voters] = [ShardId(1), ["m2", "m3", "m4"].map(NodeId)];
    const begun = [{ shard, from: [NodeId("m1")], to: [NodeId("m4")] }];
    const places = new NodeChooser(map, begun, (id) => id === "m1.2");
    assert.equal(places.take({ id: shard, voters, learners: [] }, NodeId("m2")), null);
  });

  test("gives shard 0 three voters on machines with 4, 1 and 1 nodes", () => {
    const map = foundOn([4, 1, 1], 4);
    assert.equal(apply(map, balanceOf(map)).shards[0]?.voters.length, 3);
  });

  test("lets a single machine drain a node", () => {
    const map = foundOn([4], 8);
    assert.equal(remove(apply(map, balanceOf(map)), NodeId("m1.4")).nodes.length, 3);
  });

  test("holds if a recovery revives a shard on a node that was losing its vote", () => {
    const map = foundOn([2, 2, 2], 1);
    const alive = map.nodes.filter((it) => machineOf(it) === "m1").map((it) => it.instanceId);
    const shards = [{ shard: ShardId(1), node: NodeId("m1.2") }];
    assert.deepEqual(mapOf(banLost(map, { alive, shards })).shards[1]?.voters, ["m1.2"]);
  });
});

describe("lanes", () => {
  const laneOf = (id: string): string => id.split(".")[1] ?? "1";
  const spreadOf = (list: readonly number[]): number => Math.max(...list) - Math.min(...list);

  function assertLanes(map: ClusterMap): void {
    const data = map.shards.slice(1);
    data.forEach(({ voters }) => assert.equal(new Set(voters.map(laneOf)).size, 1, voters.join()));
    const lanes = Map.groupBy(map.nodes, ({ id }) => laneOf(id));
    const countOf = (own: readonly NodeRecord[]): number =>
      data.filter(({ voters }) => own.some(({ id }) => voters.includes(id))).length;
    assert.ok(spreadOf([...lanes.values()].map(countOf)) <= 1);
    lanes.forEach((own) => assert.ok(spreadOf(own.map((each) => countOf([each]))) <= 1));
    assert.deepEqual(balanceOf(map), []);
  }

  test("are whole and even after founding, growing and shrinking, with few moves", async () => {
    const range = (min: number, max: number) => fc.integer({ min, max });
    const shapes = [range(3, 5), range(2, 5), range(1, 24), fc.boolean()] as const;
    const property = fc.property(...shapes, (count, size, shards, isAtOnce) => {
      assertLanes(foundOn(Array(count).fill(size), shards));
      let [map, moved] = [foundOn(Array(count).fill(1), shards), 0];
      const balance = (): void => {
        const moves = balanceOf(map);
        [map, moved] = [apply(map, moves), moved + moves.length];
      };
      for (let machine = 1; machine <= count; machine++) {
        for (let process = 2; process <= size; process++) {
          map = change(map, { type: "putNode", node: processOf(machine, process) });
        }
        if (!isAtOnce || machine === count) {
          balance();
        }
      }
      assertLanes(map);
      // With more machines than replicas, the first larger machine also takes from the others.
      const needed = 3 * (shards - Math.floor(shards / size));
      assert.ok(moved <= (count === 3 ? needed : 2 * needed + 3), `${moved} for ${needed}`);
      for (let process = size; process > 1; process--) {
        for (let machine = 1; machine <= count; machine++) {
          map = remove(map, processOf(machine, process).id);
        }
        balance();
        assertLanes(map);
      }
    });
    await fc.assert(property, fuzzParameters(40));
  });

  test("move no shards of nodes that are not processes of one command", () => {
    // The second node of m1 now comes first by its id, as a pod may after it was rescheduled.
    const six = foundOn([2, 2, 2], 12);
    const renamed = JSON.stringify(six)
      .replaceAll('"m1.2"', '"a"')
      .replaceAll(/"m(.)\.2"/g, '"pod$1"');
    assert.deepEqual(balanceOf(JSON.parse(renamed)), []);
  });

  test("exchange whole shards if one lane has much more data", () => {
    const weightOf = (id: ShardId): number => (id % 2 === 0 ? 10 : 1);
    const founded = foundOn([2, 2, 2], 8);
    const moves = balanceOf(founded, weightOf);
    const map = apply(founded, moves);
    assert.equal(moves.length, 12);
    assertLanes(map);
    assert.deepEqual(balanceOf(map, weightOf), []);
  });
});

test("machines and leader zones are stored from feature level 5 on, and are checked", () => {
  const machine = "m".repeat(253);
  const changes = [
    { type: "putNode", node: { ...node(4, "a"), machine } },
    { type: "putNode", node: { ...node(5, "a"), machine, role: "reader" } },
    { type: "setLeaderZones", zones: ["b", "a"] },
  ] as const;
  for (const step of changes) {
    const command = { type: "change", change: step, ifEpoch: null } as const;
    assert.deepEqual(decodeMetaCommand(encodeMetaCommand(command)), command);
    assert.match(reasonOf(changeMap(found({ featureLevel: 4 }), step)), /feature level 5/);
  }
  const map = change(found({ featureLevel: 5 }), ...changes);
  assert.deepEqual(mapOf(decodeMap(encodeMap(map))), map);
  assert.ok(!("leaderZones" in change(map, { type: "setLeaderZones", zones: [] })));
  assert.match(reasonOf(changeMap(map, { type: "setLeaderZones", zones: ["a", "a"] })), /twice/);
  const tooLong = { ...node(4, "a"), machine: `${machine}m` };
  assert.match(reasonOf(changeMap(map, { type: "putNode", node: tooLong })), /malformed/);
});
