import { reconfigurationSchema } from "../../../cluster/documents/operations.ts";
import { resultOf } from "../../../cluster/documents/schema.ts";
import { counted } from "../../../cluster/plural.ts";
import { clusterJobOf, type ClusterJob } from "../../calls/admin/cluster-jobs.ts";
import type { Document } from "../../connection/http/wire.ts";
import { sizeText } from "../base/output.ts";

/** A reconfiguration with the JSON that `-o json` prints. */
export interface PrintedReconfiguration extends ClusterJob {
  readonly document: Document;
}

/** Reads the JSON of a reconfiguration, and keeps it. */
export function reconfigurationOf(document: Document): PrintedReconfiguration {
  return { ...clusterJobOf(document), document };
}

/** Says how the shards or the replication factor change. Empty for other kinds. */
export function changeText({ kind, shards, document }: PrintedReconfiguration): string {
  const {
    add = 0,
    previousReplicationFactor,
    replicationFactor,
  } = resultOf(reconfigurationSchema, document);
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
export function movesText(reconfiguration: PrintedReconfiguration): string {
  const moves = movesArcs(reconfiguration) ? reconfiguration.arcMoves : reconfiguration.moves;
  const ends = movesArcs(reconfiguration) ? ["done"] : ["done", "dropped"];
  return `${moves.filter(({ state }) => ends.includes(state)).length} of ${moves.length}`;
}

/** Returns whether a reconfiguration adds or removes shards. */
export function movesArcs({ kind }: PrintedReconfiguration): boolean {
  return kind === "add_shards" || kind === "remove_shard";
}

/** Says how a reconfiguration has ended, and what it has moved between shards. */
export function endText(reconfiguration: PrintedReconfiguration): string {
  const end = `job ${reconfiguration.id} is ${reconfiguration.state}`;
  return movesArcs(reconfiguration)
    ? `${end}: ${movesText(reconfiguration)} arc moves, ${counted(reconfiguration.movedKeyCount, "key")}, ${sizeText(reconfiguration.movedBytes)}`
    : end;
}

/** Returns the plan of a dry run as lines. */
export function planLines(reconfiguration: PrintedReconfiguration): readonly string[] {
  const { id, moves, arcMoves, waiting } = reconfiguration;
  const share = arcMoves.reduce((sum, move) => sum + move.share, 0);
  const replicas = moves.map(({ shard, from, to }) => {
    if (from.length === 0 || to.length === 0) {
      const [verb, nodes] = to.length > 0 ? ["add", to] : ["remove", from];
      return `shard ${shard}: ${verb} ${nodes.length === 1 ? "a replica" : "replicas"} on ${nodes.join(", ")}`;
    }
    return `shard ${shard}: ${from.join()} -> ${to.join()}`;
  });
  const change = changeText(reconfiguration);
  const summary = movesArcs(reconfiguration)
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
