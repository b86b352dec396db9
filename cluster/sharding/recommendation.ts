import type { ClusterMap } from "./cluster-map.ts";
import { mapLimits } from "./map-check.ts";
import { votingNodes } from "./readers.ts";
import { isActive, isRingChange, type Reconfiguration } from "./reconfiguration.ts";
import { hasKeys, isDataShard } from "./shard-changes.ts";

/** The advice to add shards. */
export interface Recommendation {
  readonly add: number;
  /** The reason, as a sentence. */
  readonly detail: string;
}

/** The sizes of some shards, and the size that a shard should not exceed. */
export interface ShardSizes {
  readonly bytes: readonly number[];
  readonly bytesMax: number;
}

const shardsPerNode = 2;

/**
 * Returns how many shards the cluster should add, or null. It judges the median size, because more
 * shards do not shrink one that a single tag has filled. The advice allows for doubling the data
 * or the nodes. There is none while a reconfiguration changes the ring.
 */
export function recommendShards(
  map: ClusterMap,
  reconfigurations: readonly Reconfiguration[],
  { bytes, bytesMax }: ShardSizes,
): Recommendation | null {
  const count = map.shards.filter(hasKeys).length;
  const nodes = votingNodes(map).length;
  const median = bytes.toSorted((a, b) => a - b)[(bytes.length - 1) >> 1] ?? 0;
  const forSize = median > bytesMax ? Math.floor((2 * count * median) / bytesMax) : 0;
  const forNodes = count < nodes ? shardsPerNode * nodes : 0;
  const addMax = mapLimits.dataShards - map.shards.filter(isDataShard).length;
  const add = Math.min(addMax, Math.max(forSize, forNodes) - count);
  if (add <= 0 || reconfigurations.some((it) => isActive(it) && isRingChange(it))) {
    return null;
  }
  const detail =
    forSize > forNodes
      ? `A typical shard holds ${sizeText(median)}, more than ${sizeText(bytesMax)}, so copying a replica takes long.`
      : `The cluster has ${nodes} voting nodes and only ${count === 1 ? "1 shard" : `${count} shards`}, so some nodes cannot lead any.`;
  return { add, detail };
}

function sizeText(bytes: number): string {
  const [unit, name] = bytes < 2 ** 30 ? [2 ** 20, "MiB"] : [2 ** 30, "GiB"];
  return `${Number((bytes / unit).toFixed(1))} ${name}`;
}
