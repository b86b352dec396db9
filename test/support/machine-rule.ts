import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import type { ShardId } from "../../cluster/types.ts";

/* The machine rule, computed without the code that it checks. */

function machinesOf({ nodes }: ClusterMap, ids: readonly string[]): readonly string[] {
  return ids.map((id) => nodes.find((node) => node.id === id)?.machine ?? id);
}

function countOf(list: readonly string[], item: string): number {
  return list.filter((each) => each === item).length;
}

/** Returns the machines that have more of `voters` than the most even placement has on any. */
export function crowdedMachines(map: ClusterMap, voters: readonly string[]): readonly string[] {
  const all = map.nodes.filter(({ role }) => role !== "reader").map((it) => it.machine ?? it.id);
  const roomWith = (limit: number): number =>
    [...new Set(all)].reduce((sum, name) => sum + Math.min(limit, countOf(all, name)), 0);
  const limit = [1, 2, 3, 4, 5, 6].find((each) => roomWith(each) >= voters.length) ?? Infinity;
  const own = machinesOf(map, voters);
  return [...new Set(own)].filter((name) => countOf(own, name) > limit);
}

/** Returns the shards in which a crowded machine has gained a voter from one map to the next. */
export function breachesOf(before: ClusterMap, after: ClusterMap): readonly ShardId[] {
  return after.shards.flatMap(({ id, voters }) => {
    const old = before.shards.find((shard) => shard.id === id)?.voters ?? [];
    const [had, has] = [machinesOf(after, old), machinesOf(after, voters)];
    const gains = (name: string): boolean => countOf(has, name) > countOf(had, name);
    return crowdedMachines(after, voters).some(gains) ? [id] : [];
  });
}
