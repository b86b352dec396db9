import type { ArcMove } from "../../../../cluster/sharding/arcs.ts";
import type { ClusterMap, ShardReplicas } from "../../../../cluster/sharding/cluster-map.ts";
import {
  type Reconfiguration,
  ringChangeBefore,
} from "../../../../cluster/sharding/reconfiguration.ts";
import { votingNodes } from "../../../../cluster/sharding/readers.ts";
import { capacityAdvice } from "../../../../cluster/sharding/replacement.ts";
import type { NodeId, ShardId } from "../../../../cluster/types.ts";

/** Returns the shards that these reconfigurations remove. */
export function leavingShards(reconfigurations: readonly Reconfiguration[]): ReadonlySet<ShardId> {
  const removals = reconfigurations.filter(({ kind }) => kind === "remove_shard");
  return new Set(removals.flatMap(({ ring }) => ring?.shards ?? []));
}

/** Says which change of the ring runs before the one with this `id`. Null if none does. */
export function behindText(
  reconfigurations: readonly Reconfiguration[],
  id: number,
): string | null {
  const before = ringChangeBefore(reconfigurations, id);
  return before === undefined ? null : `job ${before.id} changes the shards first`;
}

/** Says that an arc move has passed its point of no return. */
export function tooLateText({ from, to }: ArcMove): string {
  return `it is too late to cancel the move from shard ${from} to shard ${to}, which finishes first`;
}

/** Says why groups cannot grow to `size` voters. */
export function tooFewNodes(
  { map, silentMs }: { readonly map: ClusterMap; readonly silentMs: (id: NodeId) => number },
  stuck: readonly ShardReplicas[],
  size: number,
): string {
  const which = stuck.length === 1 ? `shard ${stuck[0]?.id} needs` : `${stuck.length} shards need`;
  const away = votingNodes(map).find(({ id }) => silentMs(id) > 0);
  const why = away === undefined ? "too few nodes are active:" : `${away.id} is down: start it,`;
  const remedy = capacityAdvice(map, stuck[0]?.voters ?? [], size);
  return `${which} ${size} voters, but ${why} ${remedy}, or cancel the job`;
}
