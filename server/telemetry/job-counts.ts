import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import {
  isActive,
  isRingJob,
  type Job,
  jobBefore,
  progressOf,
} from "../../cluster/sharding/jobs.ts";
import { machineOf } from "../../cluster/sharding/machines.ts";
import { isReader } from "../../cluster/sharding/readers.ts";
import { hasKeys, isDataShard, isUnfilled } from "../../cluster/sharding/shard-changes.ts";
import { requestSeconds } from "./buckets.ts";
import type { Declarations } from "./declarations.ts";
import type { NodeSnapshot, ShapeSnapshot } from "./metrics-source.ts";

/** Declares the metrics of jobs, of their arc moves, and of the number of shards. */
export function declareJobs(declare: Declarations) {
  return {
    jobs: declare.gauge(
      "jobs",
      "Jobs that change the cluster: active, and those of them that are waiting for something.",
      ["state"],
    ),
    clusterShards: declare.gauge(
      "cluster_shards",
      "Data shards of the cluster: new (no keys yet), serving, or retired (no keys any more).",
      ["state"],
    ),
    clusterMachines: declare.plainGauge("cluster_machines", "Machines with nodes that can vote."),
    replicationFactor: declare.plainGauge(
      "replication_factor",
      "Voters that each data shard should have.",
    ),
    jobArcMoves: declare.gauge(
      "job_arc_moves",
      "Arc moves of the job that adds or removes shards now: done, or open. 0 without such a job.",
      ["state"],
    ),
    jobMovedBytes: declare.plainGauge(
      "job_moved_bytes",
      "Data copied by the job that adds or removes shards now. 0 without such a job.",
    ),
    recommendedShards: declare.plainGauge(
      "recommended_new_shards",
      "Shards that the cluster should add, because they are too large or too few for its nodes. 0 if none.",
    ),
    arcMoves: declare.counter(
      "arc_moves_total",
      "Arc moves that this node has driven to their end, by outcome: done, cancelled, refused.",
      ["outcome"],
    ),
    arcMovedKeys: declare.plainCounter(
      "arc_moved_keys_total",
      "Keys that the done ones of these moves have given to other shards.",
    ),
    arcMovedBytes: declare.plainCounter(
      "arc_moved_bytes_total",
      "Data that the done ones of these moves have copied.",
    ),
    arcMovePauseSeconds: declare.plainHistogram(
      "arc_move_pause_seconds",
      "Time from proposing the release of moving arcs until their new shard serves them.",
      requestSeconds,
    ),
    arcMoveReleased: declare.plainGauge(
      "arc_move_released",
      "1 while a job shows arcs that have left their old shard and are not served by the new one yet.",
    ),
  };
}

/**
 * Counts the jobs that have not ended, and how many of them wait for something. A job that only
 * waits for its turn needs no operator, so it does not count as waiting.
 */
export function countJobs(jobs: readonly Job[]): NodeSnapshot["jobs"] {
  const active = jobs.filter(isActive);
  const waiting = active
    .filter((job) => !isRingJob(job) || jobBefore(jobs, job.id) === undefined)
    .filter((job) => job.waiting !== null || job.moves.some((move) => move.waiting !== null));
  return { active: active.length, waiting: waiting.length };
}

/** Counts the data shards of the cluster, and the work of the job that changes them now. */
export function shapeOf(map: ClusterMap | null, jobs: readonly Job[]): ShapeSnapshot | undefined {
  const job = jobs.filter(isRingJob).find(isActive);
  const progress = job && progressOf(job.ring);
  return map === null
    ? undefined
    : {
        machines: new Set(map.nodes.filter((node) => !isReader(node)).map(machineOf)).size,
        replicationFactor: map.replicationFactor,
        shards: {
          new: map.shards.filter(isDataShard).filter(isUnfilled).length,
          serving: map.shards.filter(hasKeys).length,
          retired: map.shards.filter(({ retired }) => retired === true).length,
        },
        arcMoves: {
          done: progress?.movesDone ?? 0,
          open: (progress?.moves ?? 0) - (progress?.movesDone ?? 0),
        },
        movedBytes: progress?.bytes ?? 0,
        isHandingOver: job?.ring.attempt?.stage === "released",
      };
}
