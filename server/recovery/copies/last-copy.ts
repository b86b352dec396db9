import { isBanned } from "../../../cluster/sharding/ban.ts";
import type { ClusterMap, NodeRecord } from "../../../cluster/sharding/cluster-map.ts";
import { isActive, isOpen, type Job, type JobMove } from "../../../cluster/sharding/jobs.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import type { Census } from "./census.ts";

/** Maximum number of shards that a message names. */
const namedMax = 8;

/**
 * Returns why the recorded data directory of a node must not be replaced, or null. It may be
 * replaced only if other nodes have confirmed a complete replica of each of its shards, or
 * if a recovery has banned it already.
 */
export function lastCopyObjection(
  { id, instanceId }: NodeRecord,
  map: ClusterMap,
  jobs: readonly Job[],
  census: Census,
): string | null {
  if (isBanned({ instanceId })) {
    return null;
  }
  const others = map.nodes.map((node) => node.id).filter((other) => other !== id);
  const moves = openMoves(jobs);
  const needed = map.shards
    .map((shard) => {
      // The map has the voters after a move. Until it has ended, its source may have the only copy.
      const sources = moves.flatMap((move) => (move.shard === shard.id ? move.from : []));
      return { shard: shard.id, holders: [...shard.voters, ...sources] };
    })
    .filter(({ holders }) => holders.includes(id))
    // A replica on any other node has left its group, perhaps without knowing it, and is outdated.
    .filter(
      ({ shard, holders }) =>
        !holders.some((each) => each !== id && census.copyOn(map, each, shard) === "complete"),
    );
  if (needed.length === 0) {
    return null;
  }
  const isAway = (other: NodeId): boolean =>
    needed.some(
      ({ shard, holders }) =>
        holders.includes(other) && census.copyOn(map, other, shard) === "away",
    );
  const away = others.filter(isAway);
  return [
    `the previous data directory of ${id} may have the last copy of ${shardNames(needed.map(({ shard }) => shard))}.`,
    ...(away.length > 0 ? [`Start ${away.join(", ")}, which may have other copies.`] : []),
    `If that directory still exists, stop ${id}, check --data and the mount, and start ${id} with it.`,
    "If it is lost for good, run `flotilla recover plan`;",
    `to admit this empty directory without the data, start ${id} with --abandon-instance=${instanceId}`,
  ].join(" ");
}

/** Returns the moves of replicas that have not ended. */
export function openMoves(jobs: readonly Job[]): readonly JobMove[] {
  return jobs.filter(isActive).flatMap(({ moves }) => moves.filter(isOpen));
}

/** Returns a text such as `shards 1, 4`. */
export function shardNames(shards: readonly ShardId[]): string {
  const more = shards.length > namedMax ? ` and ${shards.length - namedMax} more` : "";
  return `${shards.length === 1 ? "shard" : "shards"} ${shards.slice(0, namedMax).join(", ")}${more}`;
}
