import { ownersOf, type Sliced } from "../../../../cluster/sharding/arc-plan.ts";
import { hashCount } from "../../../../cluster/sharding/arcs.ts";
import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import type { Reconfiguration } from "../../../../cluster/sharding/reconfiguration.ts";
import type { NodeId, ShardId } from "../../../../cluster/types.ts";
import { inMiB, capacitiesOf } from "../../../data/large/disk-space.ts";
import type { LoadByNode } from "../../../routing/node-loads.ts";

/**
 * Returns why a node lacks the disk space for a planned reconfiguration, or null. `sizes` has the
 * bytes of some shards, and the others count as equally dense. Skips a node that does not answer.
 */
export function* lackOfDiskSpace(
  map: ClusterMap,
  reconfiguration: Reconfiguration,
  sizes: ReadonlyMap<ShardId, number>,
  loads: LoadByNode,
): Sliced<string | null> {
  const hashes = new Map<ShardId, number>();
  let [knownBytes, knownHashes] = [0, 0];
  for (const [shard, arcs] of yield* ownersOf(map.shards)) {
    const count = hashCount(arcs);
    hashes.set(shard, count);
    knownBytes += sizes.get(shard) ?? 0;
    knownHashes += sizes.has(shard) ? count : 0;
    yield;
  }
  const bytesOf = (shard: ShardId): number =>
    sizes.get(shard) ?? (knownBytes * (hashes.get(shard) ?? 0)) / Math.max(1, knownHashes);
  const needs =
    reconfiguration.ring === undefined
      ? needsOfCopies(reconfiguration, bytesOf)
      : needsOfArcs(map, reconfiguration, (from, count) => {
          return (bytesOf(from) * count) / (hashes.get(from) ?? count);
        });
  const room = capacitiesOf(needs, loads).find(({ needed, usable }) => needed >= usable);
  return room === undefined
    ? null
    : `node ${room.name} needs about ${inMiB(room.needed)} of disk space for this job, and can use ${inMiB(room.usable)}: free some space, or give it a larger disk`;
}

function needsOfCopies(
  reconfiguration: Reconfiguration,
  bytesOf: (shard: ShardId) => number,
): Map<NodeId, number> {
  const needs = new Map<NodeId, number>();
  for (const { shard, to } of reconfiguration.moves) {
    to.forEach((node) => needs.set(node, (needs.get(node) ?? 0) + bytesOf(shard)));
  }
  return needs;
}

/**
 * A node needs room for what it gains in the end. During a move, it also holds the rows in the log
 * of the taker, and in the donor until they are purged.
 */
function needsOfArcs(
  map: ClusterMap,
  { moves, ring }: Reconfiguration,
  bytesOf: (from: ShardId, hashes: number) => number,
): Map<NodeId, number> {
  const holders = new Map(map.shards.map(({ id, voters }) => [id, voters]));
  moves.forEach(({ shard, to }) => holders.set(shard, to));
  const gains = new Map<NodeId, number>();
  const needs = new Map<NodeId, number>();
  for (const { from, to, hashes } of ring?.transfers ?? []) {
    const bytes = bytesOf(from, hashes);
    for (const node of holders.get(to) ?? []) {
      const gain = gains.get(node) ?? 0;
      needs.set(node, Math.max(needs.get(node) ?? 0, gain + 2 * bytes));
      gains.set(node, gain + bytes);
    }
    holders.get(from)?.forEach((node) => gains.set(node, (gains.get(node) ?? 0) - bytes));
  }
  return needs;
}
