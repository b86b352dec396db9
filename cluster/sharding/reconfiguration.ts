import type { NodeId, ShardId } from "../types.ts";
import type { PlannedTransfer } from "./arc-plan.ts";
import type { ArcMove } from "./arcs.ts";
import { circle } from "./tokens.ts";

/**
 * One step of a plan: a change of the voters of one shard. The Raft group makes it in a single
 * joint change, after all new members have caught up as learners.
 *
 * - `from: [c], to: [d]` replaces a replica.
 * - `from: [], to: [b, c]` adds two voters to a group of one voter in a single step.
 * - `from: [d], to: []` removes a voter.
 */
export interface ReplicaMove {
  readonly shard: ShardId;
  /** Voters that leave the group. */
  readonly from: readonly NodeId[];
  /** Nodes that become voters. */
  readonly to: readonly NodeId[];
}

/**
 * Progress of a move:
 *
 * - `planned`: nothing has changed yet.
 * - `moving`: the cluster map contains the new voters, and the leader of the shard changes its
 *   group.
 * - `done`: the leader has reported that its group has the new voters.
 * - `dropped`: the move was cancelled. The group has its old voters, or the map has been changed to
 *   other voters.
 */
export type MoveState = "planned" | "moving" | "done" | "dropped";

/** A planned move with its state. */
export interface TrackedMove extends ReplicaMove {
  readonly state: MoveState;
  /** Why the move is stuck, and what the operator can do. Null if it progresses or has ended. */
  readonly waiting: string | null;
}

/**
 * Purpose of a reconfiguration:
 *
 * - `drain`: moves all replicas away from a node, which stays a member.
 * - `remove`: does the same, then removes the node from the cluster map.
 * - `replace`: moves the replicas of a node that is dead.
 * - `balance`: moves replicas to nodes with less load, for example to a node that has joined.
 * - `repair`: moves a replica that does not recover, although its node is healthy.
 * - `add_shards`: creates shards, and gives them arcs of the others.
 * - `remove_shard`: gives the arcs of a shard to the others.
 * - `resize`: gives every data shard as many voters as a new replication factor says.
 */
export type ReconfigurationKind = (typeof reconfigurationKinds)[number];

/** All kinds of reconfigurations. Their order is part of the stored format. */
export const reconfigurationKinds = [
  "drain",
  "remove",
  "replace",
  "balance",
  "repair",
  "add_shards",
  "remove_shard",
  "resize",
] as const;

/** A transfer in a reconfiguration. It gets its arcs when it begins, to keep the plan small. */
export interface TrackedTransfer extends PlannedTransfer {
  readonly state: MoveState;
}

/** The arc move that carries out the `moving` transfer, and how far it has come. */
export interface MoveAttempt {
  readonly move: ArcMove;
  readonly stage: string;
  /** Whether the move is known to be past its point of no return. */
  readonly isReleased: boolean;
  readonly keys: number;
  readonly bytes: number;
}

/** The plan and the progress of a reconfiguration that adds or removes shards. */
export interface RingWork {
  /** Identifies the request to add shards, so that repeating it starts nothing new. */
  readonly request: string | null;
  /** Number of shards to add. 0 for a removal. */
  readonly count: number;
  /** The shard that leaves, or the new shards, which get their ids when the work begins. */
  readonly shards: readonly ShardId[];
  /** Empty until the reconfiguration begins. */
  readonly transfers: readonly TrackedTransfer[];
  readonly attempt: MoveAttempt | null;
  /** Number and size of the keys that the finished transfers have moved. */
  readonly keys: number;
  readonly bytes: number;
}

/** The old and the new replication factor. */
export interface Resize {
  readonly from: number;
  readonly to: number;
}

/**
 * State of a reconfiguration. `cancelling` means that no further move begins, and that the
 * reconfiguration ends when the moves in progress have ended.
 */
export type ReconfigurationState = "running" | "cancelling" | "done" | "cancelled";

/**
 * A long-running change of the cluster. The meta shard stores it, so any leader of the meta shard
 * can continue it. Every update is a compare-and-set on `step`.
 */
export interface Reconfiguration {
  /** Ids grow and are never reused. */
  readonly id: number;
  readonly kind: ReconfigurationKind;
  /** Node that the reconfiguration is about. Null unless it drains, removes or replaces a node. */
  readonly node: NodeId | null;
  readonly state: ReconfigurationState;
  /** Number of updates of this reconfiguration. */
  readonly step: number;
  /** The exact plan. It is stored before the first move begins. */
  readonly moves: readonly TrackedMove[];
  /** Why the whole reconfiguration is stuck, and what the operator can do. Otherwise null. */
  readonly waiting: string | null;
  /** Present if the kind is `add_shards` or `remove_shard`. */
  readonly ring?: RingWork;
  /** Present if the kind is `resize`. */
  readonly resize?: Resize;
}

/** A reconfiguration that adds or removes shards. These run one at a time, in order of id. */
export type RingChange = Reconfiguration & { readonly ring: RingWork };

/** Limits of the table of reconfigurations. */
export const reconfigurationLimits = {
  /** Maximum number of moves in a reconfiguration. */
  moves: 16_384,
  /** Number of ended reconfigurations that the meta shard keeps. */
  ended: 32,
  /** Maximum number of reconfigurations that have not ended. */
  active: 64,
  /** Maximum number of them that add or remove shards, so that repairs can still begin. */
  ring: 48,
} as const;

/** Returns whether a reconfiguration has not ended yet. */
export function isActive({ state }: Pick<Reconfiguration, "state">): boolean {
  return state === "running" || state === "cancelling";
}

/** Returns whether a move has not ended yet. */
export function isOpen({ state }: Pick<TrackedMove, "state">): boolean {
  return state === "planned" || state === "moving";
}

/** Returns whether a reconfiguration adds or removes shards. */
export function isRingChange(reconfiguration: Reconfiguration): reconfiguration is RingChange {
  return reconfiguration.ring !== undefined;
}

/** Cancels a change at once. Only the alignment after a recovery can then end its arc move. */
export function cutOff(change: RingChange): RingChange {
  const dropped = <T extends Pick<TrackedMove, "state">>(it: T): T =>
    isOpen(it) ? { ...it, state: "dropped" } : it;
  const moves = change.moves.map((it) => ({ ...dropped(it), waiting: null }));
  const ring = { ...change.ring, transfers: change.ring.transfers.map(dropped), attempt: null };
  return { ...change, state: "cancelled", waiting: null, moves, ring };
}

/** Returns the last active reconfiguration of the ring whose id is below `id`. */
export function ringChangeBefore(
  reconfigurations: readonly Reconfiguration[],
  id: number,
): Reconfiguration | undefined {
  return reconfigurations.findLast((it) => it.id < id && isActive(it) && isRingChange(it));
}

/** Returns a move as a part of a reconfiguration. */
export function plannedMove({ shard, from, to }: ReplicaMove): TrackedMove {
  return { shard, from, to, state: "planned", waiting: null };
}

/** Returns a transfer as a part of a reconfiguration. */
export function plannedTransfer(transfer: PlannedTransfer): TrackedTransfer {
  return { ...transfer, state: "planned" };
}

/** Returns how far the ring has changed, including what the present attempt has copied. */
export function progressOf({ transfers, attempt, keys, bytes }: RingWork) {
  const done = transfers.filter(({ state }) => state === "done");
  const shareOf = (some: readonly PlannedTransfer[]): number =>
    some.reduce((sum, { hashes }) => sum + hashes, 0) / circle;
  return {
    movesDone: done.length,
    moves: transfers.length,
    shareMoved: shareOf(done),
    share: shareOf(transfers),
    keys: keys + (attempt?.keys ?? 0),
    bytes: bytes + (attempt?.bytes ?? 0),
  };
}

/** Returns the id of the next reconfiguration. */
export function nextId(reconfigurations: readonly Reconfiguration[]): number {
  return (reconfigurations.at(-1)?.id ?? 0) + 1;
}

/** Returns the first state of a reconfiguration, to be stored in the meta shard. */
export function newReconfiguration(
  id: number,
  kind: ReconfigurationKind,
  node: NodeId | null,
  moves: readonly ReplicaMove[],
): Reconfiguration {
  const planned = moves.map(plannedMove);
  return { id, kind, node, state: "running", step: 0, moves: planned, waiting: null };
}

/** Returns the arc move that a reconfiguration has begun, or null. Only one runs at a time. */
export function attemptedMove(reconfigurations: readonly Reconfiguration[]): ArcMove | null {
  return (
    reconfigurations.find((it) => isActive(it) && it.ring?.attempt)?.ring?.attempt?.move ?? null
  );
}
