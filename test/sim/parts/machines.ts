import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { recoveryJump, type ShardId } from "../../../cluster/types.ts";
import { breachesOf, crowdedMachines } from "../../support/machine-rule.ts";
import { Prng } from "../../support/prng.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import type { Scenario } from "../node/scenario.ts";
import { check } from "../violation.ts";
import { Harms } from "./harms.ts";
import { Loops } from "./loops.ts";

const names = ["a", "b", "c", "d"];

/** Puts the nodes of some seeds on shared machines, also the nodes that may join. */
export function drawMachines(scenario: Scenario): Scenario {
  const random = new Prng(scenario.seed ^ 0x3ac);
  if (!random.chance(scenario.nodes > 3 ? 0.5 : 0.2)) {
    return scenario;
  }
  const own = names.slice(0, random.pick([1, 2, 2, 3, 3, 3, 4]));
  const ids = [...Array.from({ length: scenario.nodes + 1 }, (_, at) => `n${at + 1}`), "r1"];
  const machines = Object.fromEntries(ids.map((id, at) => [id, own[at] ?? random.pick(own)]));
  // The fault `move` writes any placement into the map.
  return { ...scenario, machines, weights: { ...scenario.weights, move: 0 } };
}

/** Kills all nodes of a machine, moves one to another machine, and checks every new map. */
export function sharedMachines(stage: Stage): Part {
  const random = new Prng(stage.scenario.seed ^ 0x3ad);
  const [harms, loops] = [new Harms(stage, random), new Loops(stage, random)];
  /** Groups that were crowded once. Taking back the move that repairs one is no breach. */
  const crowded = new Set<string>();
  const groupOf = ({ shards }: ClusterMap, shard: ShardId): string =>
    `${shard}: ${shards
      .find(({ id }) => id === shard)
      ?.voters.toSorted()
      .join()}`;
  /** Earlier voters of the groups. A move that is taken back restores those that are not dead. */
  const earlier = new Map<string, readonly string[]>();
  const isTakenBack = (map: ClusterMap, shard: ShardId): boolean =>
    [...earlier].some(([group, voters]) => {
      const alive = voters.filter((id) => map.nodes.find((it) => it.id === id)?.state !== "dead");
      const isSame = `${shard}: ${alive.toSorted().join()}` === groupOf(map, shard);
      return group.startsWith(`${shard}:`) && alive.length < voters.length && isSame;
    });
  const compare = (before: ClusterMap, after: ClusterMap): void => {
    for (const { id, voters } of before.shards) {
      earlier.set(groupOf(before, id), voters);
      if ([before, after].some((map) => crowdedMachines(map, voters).length > 0)) {
        crowded.add(groupOf(before, id));
      }
    }
    for (const shard of breachesOf(before, after)) {
      const change = () => `shard ${groupOf(before, shard)} became ${groupOf(after, shard)}`;
      const isAllowed = crowded.has(groupOf(after, shard)) || isTakenBack(after, shard);
      check(isAllowed, "machine rule", change);
    }
    stage.count("checked", "maps with machines");
  };
  const kill = (): void => {
    const machineOf = (id: string) => stage.scenario.machines?.[id];
    const name = machineOf(random.pick(stage.machines).id);
    const own = stage.machines.filter(({ id }) => machineOf(id) === name);
    stage.count("faults", "dead machine");
    own.forEach((node) => harms.harm(node, "killed"));
    if (random.chance(0.3)) {
      stage.count("faults", "other machine");
      random.pick(own).configure({ machine: random.pick(names) });
    }
  };
  return {
    onStarted: ({ process }) => {
      const reconciler = process?.node.reconciler;
      if (reconciler === undefined) {
        return;
      }
      const follow = reconciler.follow.bind(reconciler);
      reconciler.follow = (map) => {
        const before = reconciler.map;
        if (before && map && [1, recoveryJump].includes(map.epoch - before.epoch)) {
          stage.guard(() => compare(before, map));
        }
        follow(map);
      };
    },
    disturb: () => {
      if (random.chance(0.5)) {
        loops.once(random.next() * stage.scenario.faultMs * 0.8, kill);
      }
    },
    heal: () => void (loops.stop(), harms.heal()),
  };
}
