import { jobSchema } from "../../../cluster/documents/operations.ts";
import { resultOf } from "../../../cluster/documents/schema.ts";
import { counted } from "../../../cluster/plural.ts";
import { clusterJobOf, type ClusterJob } from "../../calls/admin/cluster-jobs.ts";
import type { Document } from "../../connection/http/wire.ts";
import { sizeText } from "../base/output.ts";

/** A job with the JSON that `-o json` prints. */
export interface PrintedJob extends ClusterJob {
  readonly document: Document;
}

/** Reads the JSON of a job, and keeps it. */
export function jobOf(document: Document): PrintedJob {
  return { ...clusterJobOf(document), document };
}

/** Says how a job changes the shards or the replication factor. Empty for other jobs. */
export function changeText({ kind, shards, document }: PrintedJob): string {
  const { add = 0, previousReplicationFactor, replicationFactor } = resultOf(jobSchema, document);
  switch (kind) {
    case "add_shards":
      return `add ${counted(add, "shard")}`;
    case "remove_shard":
      return `remove shard ${shards.join()}`;
    case "resize":
      return `replication factor ${previousReplicationFactor} to ${replicationFactor}`;
    default:
      return "";
  }
}

/** Returns how many moves have ended. Dropped arc moves do not count. */
export function movesText(job: PrintedJob): string {
  const moves = movesArcs(job) ? job.arcMoves : job.moves;
  const ends = movesArcs(job) ? ["done"] : ["done", "dropped"];
  return `${moves.filter(({ state }) => ends.includes(state)).length} of ${moves.length}`;
}

/** Returns whether a job adds or removes shards. */
export function movesArcs({ kind }: PrintedJob): boolean {
  return kind === "add_shards" || kind === "remove_shard";
}

/** Says how a job has ended, and what it has moved between shards. */
export function endText(job: PrintedJob): string {
  const end = `job ${job.id} is ${job.state}`;
  return movesArcs(job)
    ? `${end}: ${movesText(job)} arc moves, ${counted(job.movedKeyCount, "key")}, ${sizeText(job.movedBytes)}`
    : end;
}

/** Returns the plan of a dry run as lines. */
export function planLines(job: PrintedJob): readonly string[] {
  const { id, moves, arcMoves, waiting } = job;
  const share = arcMoves.reduce((sum, move) => sum + move.share, 0);
  const replicas = moves.map(({ shard, from, to }) => {
    if (from.length === 0 || to.length === 0) {
      const [verb, nodes] = to.length > 0 ? ["add", to] : ["remove", from];
      return `shard ${shard}: ${verb} ${nodes.length === 1 ? "a replica" : "replicas"} on ${nodes.join(", ")}`;
    }
    return `shard ${shard}: ${from.join()} -> ${to.join()}`;
  });
  const change = changeText(job);
  const summary = movesArcs(job)
    ? `${change}: ${percent(share)} of the ring would move, in ${counted(arcMoves.length, "arc move")}:`
    : change === ""
      ? `${counted(moves.length, "replica")} would move:`
      : `${change}: ${counted(moves.length, "shard")} would change${moves.length > 0 ? ":" : ""}`;
  return [
    ...(id > 0 ? [`Job ${id} makes this change already.`] : []),
    summary,
    ...replicas,
    ...arcMoves.map(
      (move) => `shard ${move.fromShard} -> shard ${move.toShard}: ${percent(move.share)}`,
    ),
    ...(waiting === null ? [] : [`The job would wait: ${waiting}`]),
  ];
}

function percent(share: number): string {
  return `${Number((100 * share).toPrecision(3))} %`;
}
