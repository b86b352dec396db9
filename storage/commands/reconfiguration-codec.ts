import {
  type MoveAttempt,
  type Reconfiguration,
  reconfigurationKinds,
  reconfigurationLimits,
  type TrackedMove,
  type TrackedTransfer,
  type Resize,
  type RingWork,
} from "../../cluster/sharding/reconfiguration.ts";
import { type Arc, type ArcMove, type Arcs, areArcs } from "../../cluster/sharding/arcs.ts";
import type { RoutingRule } from "../../cluster/sharding/routing.ts";
import { isNodeId, NodeId, ShardId } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import type { Field } from "../codec/fields.ts";

/* Encoding of reconfigurations, in commands and in the state of the meta shard. */

const { checked, list, oneOf, optional, refuse, text, uint } = field;

/** The id of a node. */
export const nodeIdField: Field<NodeId> = checked(text, (id) =>
  isNodeId(id) ? NodeId(id) : refuse("malformed", "not a node id"),
);

/** The id of a shard. */
export const shardIdField: Field<ShardId> = checked(uint, (id) =>
  id < 2 ** 31 ? ShardId(id) : refuse("malformed", `shard id out of range: ${id}`),
);

/** A set of hashes. */
export const arcsField: Field<Arcs> = checked(
  list(field.struct<Arc>({ first: uint, last: uint })),
  (arcs) => (areArcs(arcs) ? arcs : refuse("malformed", "arcs overlap or leave the circle")),
);

/** An arc move. */
export const arcMoveField: Field<ArcMove> = field.struct<ArcMove>({
  id: uint,
  from: shardIdField,
  to: shardIdField,
  arcs: arcsField,
});

/** A list of routing rules. It is read whole, so that a command with rules can be refused. */
export const routingField: Field<readonly RoutingRule[]> = list(
  field.union<RoutingRule>(
    "type of routing rule",
    {
      hash: { code: 0, fields: { prefix: text } },
      segments: { code: 1, fields: { prefix: text, count: uint } },
      shard: { code: 2, fields: { prefix: text, shard: shardIdField } },
    },
    "malformed",
  ),
);

const moveState = oneOf("state of a move", ["planned", "moving", "done", "dropped"] as const);
const move = field.struct<TrackedMove>({
  shard: shardIdField,
  from: list(nodeIdField),
  to: list(nodeIdField),
  state: moveState,
  waiting: optional(text),
});

const ring = field.struct<RingWork>({
  request: optional(text),
  count: uint,
  shards: list(shardIdField),
  transfers: list(
    field.struct<TrackedTransfer>({
      from: shardIdField,
      to: shardIdField,
      hashes: uint,
      state: moveState,
    }),
  ),
  attempt: optional(
    field.struct<MoveAttempt>({
      move: arcMoveField,
      stage: text,
      isReleased: field.bool,
      keys: uint,
      bytes: uint,
    }),
  ),
  keys: uint,
  bytes: uint,
});

const resize = field.struct<Resize>({ from: uint, to: uint });

const common = field.struct<Omit<Reconfiguration, "ring" | "resize">>({
  id: uint,
  kind: oneOf("kind of job", reconfigurationKinds),
  node: optional(nodeIdField),
  state: oneOf("state of a job", ["running", "cancelling", "done", "cancelled"]),
  step: uint,
  waiting: optional(text),
  moves: checked(list(move), (moves) =>
    moves.length <= reconfigurationLimits.moves
      ? moves
      : refuse("malformed", `a job has at most ${reconfigurationLimits.moves} moves`),
  ),
});

/** A reconfiguration. Some kinds have a part of their own after the common fields. */
export const reconfigurationField: Field<Reconfiguration> = new field.Field<Reconfiguration>(
  (writer, reconfiguration) => {
    common.write(writer, reconfiguration);
    if (reconfiguration.ring !== undefined) {
      ring.write(writer, reconfiguration.ring);
    } else if (reconfiguration.resize !== undefined) {
      resize.write(writer, reconfiguration.resize);
    }
  },
  (reader) => {
    const reconfiguration = common.read(reader);
    if (reconfiguration.kind === "add_shards" || reconfiguration.kind === "remove_shard") {
      return { ...reconfiguration, ring: ring.read(reader) };
    }
    return reconfiguration.kind === "resize"
      ? { ...reconfiguration, resize: resize.read(reader) }
      : reconfiguration;
  },
);
