import type { Sliced } from "../../../../cluster/sharding/arc-plan.ts";
import type { ClusterMap, MapChange } from "../../../../cluster/sharding/cluster-map.ts";
import {
  newGroupSize,
  planFirstVoters,
  planGrowth,
} from "../../../../cluster/sharding/group-sizes.ts";
import type { NamespaceShardRecord } from "../../../../cluster/sharding/namespace-changes.ts";
import { votingNodes } from "../../../../cluster/sharding/readers.ts";
import { afterMove } from "../../../../cluster/sharding/replacement.ts";
import type { NodeId } from "../../../../cluster/types.ts";
import type { GroupReports } from "../replicas/group-reports.ts";

/** Everything on which the next step of a namespace that is not open depends. */
export interface OpeningStepInputs {
  readonly map: ClusterMap;
  readonly reports: Pick<GroupReports, "group" | "hasLeader">;
  /** Returns whether a node is connected, and has the disk space for a new replica. */
  readonly mayTake: (id: NodeId) => boolean;
  /** Time for which this leader has seen the namespace with its present voters. */
  readonly waitedMs: number;
}

/** Time for which a new namespace waits for a node that cannot take it. */
export const absenceMs = 2000;
/** Time after which a namespace's group counts as failed, although all its nodes are usable. */
export const failedStartMs = 20_000;

/**
 * Returns the next change for a namespace that is not open, or null. It gets as many voters as the
 * data shards have. While nodes are down or nearly full, a majority of that number is enough: each
 * write then has as many copies as in any other shard, and the balancer adds the others later.
 */
export function* openingStep(
  inputs: OpeningStepInputs,
  shard: NamespaceShardRecord,
): Sliced<MapChange | null> {
  const { map, reports, mayTake, waitedMs } = inputs;
  const { id, voters, bornOn } = shard;
  const group = reports.group(id);
  const isComplete =
    group?.isJoint === false && voters.every((node) => group.voters.includes(node));
  if (bornOn === undefined ? !isComplete : !reports.hasLeader(id)) {
    const limitMs = voters.every(mayTake) ? failedStartMs : absenceMs;
    return waitedMs > limitMs ? yield* successorOf(inputs, shard) : null;
  }
  const usual = newGroupSize(map);
  const free = votingNodes(map).filter((node) => mayTake(node.id) && !voters.includes(node.id));
  let size = Math.min(usual, voters.length + free.length);
  // The machine rule may forbid some of the free nodes.
  while ((yield* planGrowth(map, [shard], size, { mayTake })).stuck.length > 0) {
    size -= 1;
  }
  if (size < usual && (size * 2 <= usual || (bornOn !== undefined && waitedMs < absenceMs))) {
    return null;
  }
  const [move] = (yield* planGrowth(map, [shard], size, { mayTake })).moves;
  if (move !== undefined || bornOn !== undefined) {
    const replicas = [move === undefined ? shard : afterMove(map, shard, move)];
    return { type: "setReplicas", replicas };
  }
  return voters.length >= size ? { type: "openNamespace", id } : null;
}

/** Replaces a namespace, if possible on another node. It has never taken a request. */
function* successorOf(
  { map, mayTake }: OpeningStepInputs,
  { namespace, voters }: NamespaceShardRecord,
): Sliced<MapChange | null> {
  const isOther = (id: NodeId): boolean => mayTake(id) && id !== voters[0];
  const [node] = [
    ...(yield* planFirstVoters(map, 1, { mayTake: isOther })),
    ...(yield* planFirstVoters(map, 1, { mayTake })),
  ];
  return node === undefined
    ? null
    : { type: "addNamespace", name: namespace.name, settings: namespace, node };
}
