import { type Arc, type ArcMove, areArcs } from "../../cluster/sharding/arcs.ts";
import { type Job, jobLimits, type JobMove } from "../../cluster/sharding/jobs.ts";
import { isNodeId, NodeId, ShardId } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import type { Field } from "../codec/fields.ts";

/* Encoding of jobs, in commands and in the state of the meta shard. */

const { checked, list, oneOf, optional, refuse, text, uint } = field;

/** The id of a node. */
export const nodeIdField: Field<NodeId> = checked(text, (id) =>
  isNodeId(id) ? NodeId(id) : refuse("malformed", "not a node id"),
);

/** The id of a shard. */
export const shardIdField: Field<ShardId> = checked(uint, (id) =>
  id < 2 ** 31 ? ShardId(id) : refuse("malformed", `shard id out of range: ${id}`),
);

/** An arc move. */
export const arcMoveField: Field<ArcMove> = field.struct<ArcMove>({
  id: uint,
  from: shardIdField,
  to: shardIdField,
  arcs: checked(list(field.struct<Arc>({ first: uint, last: uint }), 2), (arcs) =>
    areArcs(arcs) ? arcs : refuse("malformed", "arcs overlap or are not sorted"),
  ),
});

const move = field.struct<JobMove>({
  shard: shardIdField,
  from: list(nodeIdField),
  to: list(nodeIdField),
  state: oneOf("state of a move", ["planned", "moving", "done", "dropped"]),
  waiting: optional(text),
});

/** A job. */
export const jobField: Field<Job> = field.struct<Job>({
  id: uint,
  kind: oneOf("kind of job", ["drain", "remove", "replace", "balance", "repair"]),
  node: optional(nodeIdField),
  state: oneOf("state of a job", ["running", "cancelling", "done", "cancelled"]),
  step: uint,
  waiting: optional(text),
  moves: checked(list(move, 5), (moves) =>
    moves.length <= jobLimits.moves
      ? moves
      : refuse("malformed", `a job has at most ${jobLimits.moves} moves`),
  ),
});
