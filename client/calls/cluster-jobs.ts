import { type Document, listOf, text } from "../wire.ts";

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
export function clusterJobOf(job: Document): ClusterJob {
  const moves = listOf(job["moves"]);
  const reasons = [job, ...moves].map(({ waiting }) => text(waiting));
  const ended = moves.filter(({ state }) => state === "done" || state === "dropped");
  const progress = Number(job["progress"] ?? ended.length / Math.max(1, moves.length));
  return {
    id: Number(job["job_id"]),
    kind: text(job["kind"]),
    state: text(job["state"]),
    nodeId: text(job["node_id"]) || null,
    shards: itemsOf(job["shards"]).map(Number),
    waiting: reasons.find((reason) => reason !== "") ?? null,
    progress: job["state"] === "done" ? 1 : progress,
    moves: moves.map(({ shard, from, to, state }) => ({
      shard: Number(shard),
      from: itemsOf(from).map(text),
      to: itemsOf(to).map(text),
      state: text(state),
    })),
    arcMoves: listOf(job["arc_moves"]).map((move) => ({
      fromShard: Number(move["from_shard"]),
      toShard: Number(move["to_shard"]),
      share: Number(move["share"]),
      state: text(move["state"]),
    })),
    movedKeyCount: Number(job["moved_key_count"] ?? 0),
    movedBytes: Number(job["moved_bytes"] ?? 0),
  };
}

/** Returns whether a job is done or cancelled. */
export function hasEnded({ state }: ClusterJob): boolean {
  return state !== "running" && state !== "cancelling";
}

function itemsOf(list: unknown): readonly unknown[] {
  return Array.isArray(list) ? list : [];
}
