import { isBanned } from "../../../../cluster/sharding/ban.ts";
import type { ClusterMap, NodeRecord } from "../../../../cluster/sharding/cluster-map.ts";
import {
  isActive,
  isOpen,
  type Reconfiguration,
  type TrackedMove,
} from "../../../../cluster/sharding/reconfiguration.ts";
import type { NodeId, ShardId } from "../../../../cluster/types.ts";
import type { Census, Copy } from "./census.ts";

/** Number of shards that a message names if two or more remain. */
const namedMax = 8;

/**
 * Returns why the recorded data directory of a node must not be replaced, or null. It may be
 * replaced only if each of its shards has a confirmed majority without it, or if a recovery has
 * banned it already. Otherwise that directory may be all that can save the shard from a recovery.
 */
export function lastCopyObjection(
  { id, instanceId }: NodeRecord,
  map: ClusterMap,
  reconfigurations: readonly Reconfiguration[],
  census: Census,
): string | null {
  if (isBanned({ instanceId })) {
    return null;
  }
  const moves = openMoves(reconfigurations);
  const needed = map.shards.flatMap(({ id: shard, voters }) => {
    // The map has the voters after a move. Until it has ended, the earlier voters may still count.
    const own = moves.filter((move) => move.shard === shard);
    const stayers = voters.filter((each) => !own.some(({ to }) => to.includes(each)));
    const before = [...new Set([...stayers, ...own.flatMap(({ from }) => from)])];
    // A replica on any other node has left its group, perhaps without knowing it, and is outdated.
    const holders = [...new Set([...voters, ...before])];
    const those = (copy: Copy, ids: readonly NodeId[] = holders): readonly NodeId[] =>
      ids.filter((each) => each !== id && census.copyOn(map, each, shard) === copy);
    const works = [voters, before].some((ids) => those("complete", ids).length * 2 > ids.length);
    return holders.includes(id) && !works
      ? { shard, isLast: those("complete").length === 0, away: those("away") }
      : [];
  });
  if (needed.length === 0) {
    return null;
  }
  const last = needed.filter(({ isLast }) => isLast);
  const [role, named] =
    last.length > 0 ? ["may have the last copy", last] : ["is needed for a majority", needed];
  const away = [...new Set(needed.flatMap((each) => each.away))].sort();
  return [
    `the previous data directory of ${id} ${role} of ${shardNames(named.map(({ shard }) => shard))}.`,
    ...(away.length > 0 ? [`Start ${away.join(", ")}, which may have other copies.`] : []),
    `If that directory still exists, stop ${id}, check --data and the mount, and start ${id} with it.`,
    "If it is lost for good, run `flotilla recover plan`;",
    `to admit this empty directory without the data, start ${id} with --abandon-instance=${instanceId}`,
  ].join(" ");
}

/** Returns the moves of replicas that have not ended. */
export function openMoves(reconfigurations: readonly Reconfiguration[]): readonly TrackedMove[] {
  return reconfigurations.filter(isActive).flatMap(({ moves }) => moves.filter(isOpen));
}

/** Returns a text such as `shards 1, 4`. */
export function shardNames(shards: readonly ShardId[]): string {
  const named = shards.length > namedMax + 1 ? shards.slice(0, namedMax) : shards;
  const more = named === shards ? "" : ` and ${shards.length - namedMax} more`;
  return `${shards.length === 1 ? "shard" : "shards"} ${named.join(", ")}${more}`;
}
