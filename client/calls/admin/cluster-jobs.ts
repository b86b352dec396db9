import { reconfigurationSchema } from "../../../cluster/documents/operations.ts";
import { resultOf } from "../../../cluster/documents/schema.ts";
import type { Document } from "../../connection/http/wire.ts";

/** A change of the cluster that runs in the background, such as draining a node. */
export interface ClusterJob {
  /** 0 for a dry run. */
  readonly id: number;
  /** For example `drain`, `add_shards`, `remove_shard` or `resize`. */
  readonly kind: string;
  /** `running`, `cancelling`, `done` or `cancelled`. */
  readonly state: string;
  /** The node that the job drains, removes or replaces. */
  readonly nodeId: string | null;
  /** The shard that leaves, or the new shards. These get their ids when the job begins. */
  readonly shards: readonly number[];
  /** The reason why the job, or one of its moves, makes no progress. */
  readonly waiting: string | null;
  /** The part of the work that is done, from 0 to 1. */
  readonly progress: number;
  /** The voters that shards lose and gain. */
  readonly moves: readonly {
    readonly shard: number;
    readonly from: readonly string[];
    readonly to: readonly string[];
    readonly state: string;
  }[];
  /** The parts of the ring that change their shard. A `share` of 1 is the whole ring. */
  readonly arcMoves: readonly {
    readonly fromShard: number;
    readonly toShard: number;
    readonly share: number;
    readonly state: string;
  }[];
  /** Number and size of the keys that the job has copied to other shards. */
  readonly movedKeyCount: number;
  readonly movedBytes: number;
}

/** Reads the JSON of a job. */
export function clusterJobOf(document: Document): ClusterJob {
  const job = resultOf(reconfigurationSchema, document);
  const { kind, state, nodeId, moves, shards = [], arcMoves = [] } = job;
  const ended = moves.filter((move) => move.state === "done" || move.state === "dropped");
  return {
    id: job.jobId,
    kind,
    state,
    nodeId,
    shards,
    waiting: [job, ...moves].find(({ waiting }) => waiting)?.waiting ?? null,
    progress: state === "done" ? 1 : (job.progress ?? ended.length / Math.max(1, moves.length)),
    moves: moves.map(({ waiting: _waiting, ...move }) => move),
    arcMoves,
    movedKeyCount: job.movedKeyCount ?? 0,
    movedBytes: job.movedBytes ?? 0,
  };
}

/** Returns whether a job is done or cancelled. */
export function hasEnded({ state }: ClusterJob): boolean {
  return state !== "running" && state !== "cancelling";
}
