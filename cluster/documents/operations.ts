/** The documents of jobs, health and compactions. */
import { Type } from "./schema.ts";

const nullable = Type.Nullable(Type.String());
const nodeIds = Type.Array(Type.String());
const moveState = Type.String("planned, moving, done or dropped.");
const share = Type.Number("A part of the ring, from 0 to 1.");
const ends = { from_shard: Type.Integer(), to_shard: Type.Integer() };

/** The progress of a job that adds or removes shards. */
export const ringSchema = Type.Object({
  add: Type.Optional(Type.Integer("The number of shards that the job adds.")),
  shards: Type.Array(
    Type.Integer(),
    "The shard that leaves, or the new shards. These get ids when the job begins.",
  ),
  arc_moves: Type.Array(
    Type.Object({ ...ends, share, state: moveState }),
    "The plan. Empty until the job begins.",
  ),
  moving: Type.Nullable(
    Type.Object({
      ...ends,
      stage: Type.String(),
      released: Type.Boolean("Whether it is too late to cancel this move."),
      arcs: Type.Array(Type.Object({ first: Type.Integer(), last: Type.Integer() })),
    }),
  ),
  progress: Type.Number("`share_moved` as a part of `share_total`."),
  arc_moves_done: Type.Integer(),
  arc_moves_total: Type.Integer(),
  share_moved: share,
  share_total: share,
  moved_key_count: Type.Integer(),
  moved_bytes: Type.Integer(),
});

/** A job. Only one that adds or removes shards has the members of `ringSchema`. */
export const jobSchema = Type.Object({
  job_id: Type.Integer("0 for a dry run."),
  kind: Type.String(
    "One of drain, remove, replace, balance, repair, add_shards, remove_shard, resize.",
  ),
  node_id: nullable,
  state: Type.String("running, cancelling, done or cancelled."),
  waiting: Type.Nullable(
    Type.String(),
    "Why the job makes no progress, and what an operator can do.",
  ),
  moves: Type.Array(
    Type.Object({
      shard: Type.Integer(),
      from: nodeIds,
      to: nodeIds,
      state: moveState,
      waiting: nullable,
    }),
  ),
  ...Type.Partial(ringSchema).properties,
  replication_factor: Type.Optional(Type.Integer("The factor after a resize.")),
  previous_replication_factor: Type.Optional(Type.Integer()),
});
