import { loadsSchema, nodeSchema, shardSchema } from "../../../cluster/documents/cluster.ts";
import { jsonOf, type Static } from "../../../cluster/documents/schema.ts";
import type {
  ClusterBody,
  NodeBody,
  ShardBody,
  StandbyBody,
} from "../../../cluster/health/cluster-body.ts";
import { isRestoring, type StandbyProgress } from "../../../storage/commands/restore-commands.ts";
import { placeOf, type Restores } from "./restores.ts";
import { loadBoundsMs, type NodeLoad } from "./node-load.ts";
import type { ClusterView, NodeView, ShardView } from "./service.ts";
import { isAfterPromotion, isClosedForWrites } from "../../../storage/commands/closure.ts";

/** Returns the answer to GET /v1/cluster. */
export function jsonCluster(
  view: ClusterView,
  { mark, closure }: Pick<Restores<unknown>, "mark" | "closure">,
): Omit<ClusterBody, "flotilla_version"> {
  const place = placeOf(mark);
  return {
    cluster_id: view.clusterId,
    node_id: view.nodeId,
    epoch: String(view.epoch),
    feature_level: view.featureLevel,
    nodes: view.nodes.map(jsonNode),
    shards: view.shards.map(jsonShard),
    replication_factor: view.replicationFactor,
    leader_zones: view.leaderZones,
    recommendation: view.recommendation && {
      ...view.recommendation,
      command: `flotilla shards add ${view.recommendation.add}`,
    },
    ...(isRestoring(mark) ? { restoring_backup_id: mark.backupId } : {}),
    ...(place && { standby: jsonStandby(place) }),
    ...(isClosedForWrites(closure) &&
      !isRestoring(mark) && {
        switchover: {
          phase: closure.phase,
          standby_id: closure.standbyId,
          ...(isAfterPromotion(closure) && { after_promotion: true }),
        },
      }),
  };
}

/** Returns the place of a standby as the answers of HTTP have it. */
export function jsonStandby(standby: StandbyProgress): StandbyBody {
  const { target, chain, applied, applying, pointMs, seenMs } = standby;
  const ageOf = (atMs: number): number => Math.max(0, Date.now() - atMs);
  const ages = { lag_ms: ageOf(pointMs), follower_silent_ms: ageOf(seenMs) };
  const place = { target, chain, applied, applying, point_at: new Date(pointMs).toISOString() };
  return { ...place, ...ages, ...(standby.hasDiverged && { has_diverged: true }) };
}

/** Returns the answer to GET /v1/nodes. */
export function jsonLoads(loads: ReadonlyMap<string, NodeLoad | null>): Static<typeof loadsSchema> {
  return jsonOf(loadsSchema, {
    latencyBounds: loadBoundsMs,
    nodes: [...loads].map(([nodeId, load]) => ({ nodeId, load: load && withApiNames(load) })),
  });
}

function withApiNames(load: NodeLoad) {
  const { disk } = load;
  return {
    ...load,
    flotillaVersion: load.version,
    eventLoopBusyMs: load.loopBusyMs,
    majorityMs: load.majorityMs ?? null,
    disk: disk && { ...disk, isLow: disk.isLow, neededBytes: disk.neededBytes },
    reads: { latencyBuckets: load.reads.buckets },
    writes: { latencyBuckets: load.writes.buckets },
    failed: { latencyBuckets: load.failed.buckets },
  };
}

function jsonNode(node: NodeView): NodeBody {
  const { id: nodeId, machine, isBanned, isOldCopy, isLinkUnstable } = node;
  return jsonOf(nodeSchema, { ...node, nodeId, machine, isBanned, isOldCopy, isLinkUnstable });
}

function jsonShard(shard: ShardView): ShardBody {
  const { id, namespace, local, usage } = shard;
  const { usedBytes, quotaBytes, isLoading } = usage ?? {};
  const replica = local && { ...local, lagBytes: local.lagBytes, usedBytes, quotaBytes, isLoading };
  return jsonOf(shardSchema, { ...shard, shard: id, namespace, local: replica });
}
