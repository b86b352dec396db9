import { type Static, Type } from "../../../../cluster/documents/schema.ts";
import {
  type Job,
  jobKinds,
  progressOf,
  type RingWork,
} from "../../../../cluster/sharding/jobs.ts";
import { circle } from "../../../../cluster/sharding/tokens.ts";

const nullable = Type.Nullable(Type.String());
const nodeIds = Type.Array(Type.String());
const moveState = Type.String("planned, moving, done or dropped.");
const share = Type.Number("A part of the ring, from 0 to 1.");
const ends = { from_shard: Type.Integer(), to_shard: Type.Integer() };

const ringSchema = Type.Object({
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

/** Schema of a job. */
export const jobSchema = Type.Object({
  job_id: Type.Integer("0 for a dry run."),
  kind: Type.String(`One of ${jobKinds.join(", ")}.`),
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

/** Returns a job as clients see it. */
export function jsonJob({ id, kind, node, state, waiting, moves, ring, resize }: Job) {
  return {
    job_id: id,
    kind,
    node_id: node,
    state,
    waiting,
    moves,
    ...(ring && jsonRing(ring)),
    ...(resize && { replication_factor: resize.to, previous_replication_factor: resize.from }),
  };
}

function jsonRing(ring: RingWork): Static<typeof ringSchema> {
  const { count, shards, transfers, attempt } = ring;
  const progress = progressOf(ring);
  return {
    ...(count > 0 && { add: count }),
    shards: [...shards],
    arc_moves: transfers.map(({ from, to, hashes, state }) => {
      return { from_shard: from, to_shard: to, share: hashes / circle, state };
    }),
    moving: attempt && {
      from_shard: attempt.move.from,
      to_shard: attempt.move.to,
      stage: attempt.stage,
      released: attempt.isReleased,
      arcs: [...attempt.move.arcs],
    },
    progress: progress.share === 0 ? 0 : progress.shareMoved / progress.share,
    arc_moves_done: progress.movesDone,
    arc_moves_total: progress.moves,
    share_moved: progress.shareMoved,
    share_total: progress.share,
    moved_key_count: progress.keys,
    moved_bytes: progress.bytes,
  };
}
