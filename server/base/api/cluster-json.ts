import type {
  ClusterBody,
  NodeBody,
  ShardBody,
  StandbyBody,
} from "../../../cluster/health/cluster-body.ts";
import { isRestoring, type StandbyPlace } from "../../../storage/commands/restore-commands.ts";
import { placeOf } from "./restores.ts";
import { loadBoundsMs, type NodeLoad } from "./node-load.ts";
import type { ClusterView, NodeView, ShardView } from "./service.ts";

/** Returns the answer to GET /v1/cluster. */
export function jsonCluster(
  view: ClusterView,
  mark: Parameters<typeof isRestoring>[0],
): ClusterBody {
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
  };
}

/** Returns the place of a standby as the answers of HTTP have it. */
export function jsonStandby(standby: StandbyPlace): StandbyBody {
  const { target, chain, applied, applying, pointMs, seenMs } = standby;
  const ageOf = (atMs: number): number => Math.max(0, Date.now() - atMs);
  const ages = { lag_ms: ageOf(pointMs), follower_silent_ms: ageOf(seenMs) };
  return { target, chain, applied, applying, point_at: new Date(pointMs).toISOString(), ...ages };
}

/** Returns the answer to GET /v1/nodes. */
export function jsonLoads(loads: ReadonlyMap<string, NodeLoad | null>) {
  return {
    latency_bounds: loadBoundsMs,
    nodes: [...loads].map(([node, load]) => ({ node_id: node, load: load && jsonLoad(load) })),
  };
}

function jsonNode(node: NodeView): NodeBody {
  return {
    node_id: node.id,
    http_address: node.httpAddress,
    peer_address: node.peerAddress,
    zone: node.zone,
    machine: node.machine,
    state: node.state,
    role: node.role,
    is_connected: node.isConnected,
    ...(node.isBanned && { is_banned: true }),
    suspicion: node.suspicion,
    round_trip_ms: node.roundTripMs,
    feature_level: node.featureLevel,
  };
}

function jsonLoad(load: NodeLoad) {
  const { disk, reads, writes } = load;
  return {
    ...(load.version !== undefined && { flotilla_version: load.version }),
    uptime_ms: load.uptimeMs,
    event_loop_busy_ms: load.loopBusyMs,
    processor_ms: load.processorMs,
    machine_idle_ms: load.machineIdleMs,
    machine_processors: load.machineProcessors,
    majority_ms: load.majorityMs ?? null,
    memory_bytes: load.memoryBytes,
    disk: disk && {
      size_bytes: disk.sizeBytes,
      free_bytes: disk.freeBytes,
      is_low: disk.isLow,
      needed_bytes: disk.neededBytes,
    },
    reads: { latency_buckets: reads.buckets },
    writes: { latency_buckets: writes.buckets },
  };
}

function jsonShard(shard: ShardView): ShardBody {
  const { local, usage } = shard;
  return {
    shard: shard.id,
    ...(shard.namespace !== undefined && { namespace: shard.namespace }),
    leader: shard.leader,
    leader_unknown_ms: shard.leaderUnknownMs,
    voters: shard.voters,
    learners: shard.learners,
    empty_voters: shard.emptyVoters,
    local:
      local === null
        ? null
        : {
            role: local.role,
            term: String(local.term),
            commit_index: String(local.commitIndex),
            applied_index: String(local.appliedIndex),
            revision: String(local.revision),
            digest: local.digest,
            lag_entries: local.lagEntries,
            ...(usage && {
              used_bytes: usage.usedBytes,
              quota_bytes: usage.quotaBytes,
              is_loading: usage.isLoading,
            }),
          },
  };
}
