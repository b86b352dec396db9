import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import {
  isActive,
  isRingJob,
  type Job,
  jobBefore,
  progressOf,
} from "../../cluster/sharding/jobs.ts";
import { hasKeys, isUnfilled } from "../../cluster/sharding/shard-changes.ts";
import type { NodeSnapshot, ShapeSnapshot } from "./metrics-source.ts";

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
        replicationFactor: map.replicationFactor,
        shards: {
          new: map.shards.filter(isUnfilled).length,
          serving: map.shards.filter(hasKeys).length,
          retired: map.shards.filter(({ retired }) => retired === true).length,
        },
        arcMoves: {
          done: progress?.movesDone ?? 0,
          open: (progress?.moves ?? 0) - (progress?.movesDone ?? 0),
        },
        movedBytes: progress?.bytes ?? 0,
      };
}
