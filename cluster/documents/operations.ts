/** The documents of reconfigurations, health and compactions. */
import { Type } from "./schema.ts";

const moveState = Type.String("planned, moving, done or dropped.");
const share = Type.Number("A part of the ring, from 0 to 1.");
const ends = { from_shard: Type.Integer(), to_shard: Type.Integer() };

/** The progress of a reconfiguration that adds or removes shards. */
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

/** A reconfiguration. Only one that adds or removes shards has the members of `ringSchema`. */
export const reconfigurationSchema = Type.Object({
  job_id: Type.Integer("0 for a dry run."),
  kind: Type.String(
    "One of drain, remove, replace, balance, repair, add_shards, remove_shard, resize.",
  ),
  node_id: Type.Nullable(Type.String(), "The node that the job is about."),
  state: Type.String("running, cancelling, done or cancelled."),
  waiting: Type.Nullable(
    Type.String(),
    "Why the job makes no progress, and what an operator can do.",
  ),
  moves: Type.Array(
    Type.Object({
      shard: Type.Integer(),
      from: Type.Array(Type.String(), "The nodes that lose a replica."),
      to: Type.Array(Type.String(), "The nodes that get a replica."),
      state: moveState,
      waiting: Type.Nullable(Type.String(), "Why the move makes no progress."),
    }),
  ),
  ...Type.Partial(ringSchema).properties,
  replication_factor: Type.Optional(Type.Integer("The factor after a resize.")),
  previous_replication_factor: Type.Optional(Type.Integer()),
});

/** The answer to GET /v1/health. */
export const healthSchema = Type.Object({
  node_id: Type.String("The node that answers."),
  health: Type.String("bad if keys cannot be used, warning with any other problem, or good."),
  is_healthy: Type.Boolean("There is no problem, and no notice other than that of a standby."),
  summary: Type.String(),
  findings: Type.Array(
    Type.Object({
      code: Type.String("A stable name, such as replicas_missing."),
      severity: Type.String("problem, notice or risk."),
      detail: Type.String("One sentence with the figures."),
      next: Type.String("The next step. Commands stand in backticks."),
    }),
  ),
  unreported: Type.Array(
    Type.String(),
    "Running nodes that have sent no report, such as very busy ones. Faults that only they know are missing.",
  ),
});

/** The answer to GET /v1/nodes/can-stop. */
export const canStopSchema = Type.Object({
  can_stop: Type.Boolean(),
  can_stop_alone: Type.Array(Type.String()),
  objections: Type.Array(Type.Object({ shard: Type.Integer(), detail: Type.String() })),
});

/** The last compaction that was asked of a node. */
export const compactionSchema = Type.Object({
  node_id: Type.String(),
  state: Type.String("none (since the node started), running, done or failed."),
  progress: Type.Number({ minimum: 0, maximum: 1 }),
  before_bytes: Type.Nullable(Type.Integer(), "Size of the data directory before the compaction."),
  after_bytes: Type.Nullable(Type.Integer(), "Size of the data directory after the compaction."),
  detail: Type.Nullable(Type.String(), "The reason of a failure."),
});
