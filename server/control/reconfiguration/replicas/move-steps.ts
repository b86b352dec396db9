import type {
  ClusterMap,
  MapChange,
  ShardRecord,
  ShardReplicas,
} from "../../../../cluster/sharding/cluster-map.ts";
import { fitsFactor, keepsDeadVoter } from "../../../../cluster/sharding/group-sizes.ts";
import {
  isActive,
  isOpen,
  type Reconfiguration,
  type ReconfigurationKind,
  reconfigurationLimits,
  type TrackedMove,
} from "../../../../cluster/sharding/reconfiguration.ts";
import { Machines } from "../../../../cluster/sharding/machines.ts";
import {
  afterMove,
  capacityAdvice,
  planLeaving,
  spareVoterCount,
} from "../../../../cluster/sharding/replacement.ts";
import { metaShard, type NodeId, type ShardId } from "../../../../cluster/types.ts";
import type { MapCommand } from "../../../../storage/commands/meta-commands.ts";
import {
  healthOf,
  type Obstacle,
  obstacleToBegin,
  obstacleToEnd,
  reasonOf,
  type RunningMove,
  type ObstacleInputs,
} from "./obstacles.ts";

/** Command that stores the next step of a reconfiguration. */
export type ReconfigurationCommand = Extract<MapCommand, { readonly type: "job" }>;

/** Returns the command that stores `job`, and makes `change`, unless the map has changed. */
export function storing(
  job: Reconfiguration,
  { epoch }: ClusterMap,
  change: MapChange | null = null,
): ReconfigurationCommand {
  return { type: "job", job, change, ifEpoch: epoch };
}

/** Everything on which the next step of a reconfiguration depends. */
export interface StepInputs extends ObstacleInputs {
  readonly map: ClusterMap;
  readonly reconfigurations: readonly Reconfiguration[];
  /** Time without a connection to a node after which a move uses another node instead. */
  readonly patienceMs: number;
  /** Returns whether a replica on a connected node has not followed its leader for too long. */
  readonly isLost: (shard: ShardId, id: NodeId) => boolean;
  /** Returns whether no move of a reconfiguration has begun or ended for some seconds. */
  readonly isSlow: (reconfiguration: Reconfiguration) => boolean;
}

/** A step begins no further move when it changes this many shards, so that it stays short. */
const changedShardsMax = 128;

/** Restoring lost replicas comes first, and spreading load comes last. */
const priority: Readonly<Record<ReconfigurationKind, number>> = {
  replace: 0,
  repair: 0,
  drain: 1,
  remove: 1,
  resize: 1,
  add_shards: 2,
  remove_shard: 2,
  balance: 2,
};

/**
 * Returns the next step of the most important reconfiguration that can progress, or null. It
 * depends only on stored state and on the groups' reports, so a new leader can continue.
 */
export function nextStep(inputs: StepInputs): ReconfigurationCommand | null {
  const active = inputs.reconfigurations
    .filter(isActive)
    .sort((a, b) => priority[a.kind] - priority[b.kind]);
  for (const reconfiguration of active.filter(
    (each) => !hasPlanner(each) || each.moves.some(isOpen),
  )) {
    const command = new ReplicaStep(inputs, reconfiguration).run();
    if (command !== null) {
      return command;
    }
  }
  return null;
}

/** Returns whether the code in ../shards plans the moves of a reconfiguration, and ends it. */
function hasPlanner({ ring, resize }: Reconfiguration): boolean {
  return ring !== undefined || resize !== undefined;
}

/** Computes the next step of one reconfiguration. */
class ReplicaStep {
  readonly #inputs: StepInputs;
  readonly #stored: Reconfiguration;
  readonly #machines: Machines;
  readonly #moves: TrackedMove[];
  /** Moves in progress, of all reconfigurations. */
  #running: RunningMove[] = [];
  readonly #shards: ReadonlyMap<ShardId, ShardRecord>;
  /** New voters and learners of shards, which this step's command also puts into the map. */
  readonly #places = new Map<ShardId, ShardReplicas>();

  constructor(inputs: StepInputs, reconfiguration: Reconfiguration) {
    this.#inputs = inputs;
    this.#stored = reconfiguration;
    this.#machines = new Machines(inputs.map);
    this.#moves = [...reconfiguration.moves];
    this.#shards = new Map(inputs.map.shards.map((shard) => [shard.id, shard]));
  }

  run(): ReconfigurationCommand | null {
    for (const [index, move] of this.#moves.entries()) {
      if (move.state === "moving") {
        this.#moves[index] = this.#follow(move);
      }
    }
    this.#running = this.#activeReconfigurations().flatMap(({ id, moves }) =>
      moves
        .filter(({ state }) => state === "moving")
        .map((move) => ({ reconfiguration: id, move })),
    );
    for (const [index, move] of this.#moves.entries()) {
      if (move.state === "planned" && this.#places.size < changedShardsMax) {
        this.#moves[index] = this.#begin(move);
      }
    }
    const stuck = this.#stored.state === "running" ? this.#plan() : [];
    if (this.#places.size > 0) {
      const replicas = [...this.#places.values()];
      return this.#command({ waiting: null }, { type: "setReplicas", replicas });
    }
    if (stuck.length > 0) {
      return this.#command({ waiting: noPlaceFor(this.#inputs.map, stuck) }, null);
    }
    if (!this.#moves.some(isOpen)) {
      return hasPlanner(this.#stored) ? this.#command({ waiting: null }, null) : this.#finish();
    }
    return this.#command({ waiting: this.#isStalled ? reasonOf(this.#moves) : null }, null);
  }

  /** Whether nothing has progressed for some seconds, under this leader or an earlier one. */
  get #isStalled(): boolean {
    const { moves, waiting } = this.#stored;
    const isUnchanged = this.#moves.every(({ state }, index) => state === moves[index]?.state);
    return isUnchanged && (waiting !== null || this.#inputs.isSlow(this.#stored));
  }

  /** Returns the command that stores these changes, or null if nothing has changed. */
  #command(
    changes: Partial<Reconfiguration>,
    change: MapChange | null,
  ): ReconfigurationCommand | null {
    const next = { ...this.#stored, moves: this.#moves, ...changes };
    const isSame =
      change === null &&
      next.state === this.#stored.state &&
      next.waiting === this.#stored.waiting &&
      next.moves.length === this.#stored.moves.length &&
      next.moves.every((move, index) => isSameMove(move, this.#stored.moves[index]));
    return isSame ? null : storing(next, this.#inputs.map, change);
  }

  /** Checks whether a move in progress has ended, or must be taken back. */
  #follow(move: TrackedMove): TrackedMove {
    const { reports, silentMs, patienceMs, isLost } = this.#inputs;
    const shard = this.#shard(move.shard);
    if (shard === null || !isPlaced(shard, move)) {
      return { ...move, state: "dropped", waiting: null };
    }
    if (reports.hasMade(move)) {
      return { ...move, state: "done", waiting: null };
    }
    const group = reports.group(move.shard);
    const votes = (id: NodeId): boolean => group?.voters.includes(id) === true;
    // The old voters can stay beside the new ones, while the group lacks another voter.
    const isIntact = move.from.length > 0 && move.from.every(votes);
    const hasBegun = group === null || group.isJoint || (move.to.some(votes) && !isIntact);
    const silent = move.to.find((id) => silentMs(id) > patienceMs || isLost(shard.id, id));
    if (!hasBegun && (silent !== undefined || !this.#isWanted(shard, move, shard.voters.length))) {
      const { to: from, from: to } = move;
      this.#places.set(shard.id, afterMove(this.#inputs.map, shard, { from, to }));
      return { ...move, state: "dropped", waiting: null };
    }
    return this.#waiting(move, obstacleToEnd(this.#inputs, shard, move));
  }

  /** Begins a planned move, or says why it has to wait. */
  #begin(move: TrackedMove): TrackedMove {
    const { map, silentMs, patienceMs } = this.#inputs;
    const shard = this.#shard(move.shard);
    const isPossible =
      shard !== null &&
      move.from.every((id) => shard.voters.includes(id)) &&
      move.to.every((id) => !shard.voters.includes(id)) &&
      move.to.every((id) => map.nodes.some((node) => node.id === id && node.state === "active")) &&
      move.to.every((id) => silentMs(id) <= patienceMs) &&
      this.#machines.allows(shard.voters, move) &&
      // Another reconfiguration may have made the group smaller since this move was planned.
      (this.#stored.node === null ||
        move.to.length > 0 ||
        move.from.length === spareVoterCount(shard, map.replicationFactor));
    const size = (shard?.voters.length ?? 0) + move.to.length - move.from.length;
    if (!isPossible || !this.#isWanted(shard, move, size)) {
      return { ...move, state: "dropped", waiting: null };
    }
    if (this.#places.has(shard.id)) {
      // The reports do not show yet what this step changes in the group.
      return move;
    }
    const obstacle = obstacleToBegin(this.#inputs, shard, move, this.#stored.id, this.#running);
    if (obstacle !== null) {
      return this.#waiting(move, obstacle);
    }
    const begun: TrackedMove = { ...move, state: "moving", waiting: null };
    this.#places.set(shard.id, afterMove(map, shard, move));
    this.#running.push({ reconfiguration: this.#stored.id, move: begun });
    return begun;
  }

  /** Returns whether a move is still wanted, after which the group has `size` voters. */
  #isWanted(shard: ShardRecord, move: TrackedMove, size: number): boolean {
    const { map } = this.#inputs;
    const isCancelling = this.#stored.state === "cancelling";
    if (this.#stored.kind !== "resize") {
      // The replication factor may have fallen since the move was planned.
      const grows = shard.id !== metaShard && move.to.length > move.from.length;
      return !isCancelling && !(grows && size > map.replicationFactor);
    }
    // A cancelled resize shrinks the groups that it has enlarged.
    return (
      (!isCancelling || (move.to.length === 0 && shard.id !== metaShard)) &&
      fitsFactor(map, shard, size) &&
      !keepsDeadVoter(shard, move, healthOf(this.#inputs))
    );
  }

  /** Returns the move with the reason that users see. */
  #waiting(move: TrackedMove, obstacle: Obstacle | null): TrackedMove {
    const isKnown = move.waiting === obstacle?.text;
    const isShown = obstacle?.isBrief === false || isKnown || this.#inputs.isSlow(this.#stored);
    return { ...move, waiting: isShown ? (obstacle?.text ?? null) : null };
  }

  /**
   * Plans moves for replicas that are still on the node that this reconfiguration frees. Returns
   * the shards for which no other node can take the replica.
   */
  #plan(): readonly ShardRecord[] {
    const { node } = this.#stored;
    const { map, silentMs } = this.#inputs;
    if (node === null || this.#places.size > 0) {
      return [];
    }
    const open = this.#activeReconfigurations().flatMap(({ moves }) => moves.filter(isOpen));
    const dropped = this.#moves.filter(({ state }) => state === "dropped");
    const { moves, stuck } = planLeaving(map, node, open, (id) => silentMs(id) === 0, dropped);
    if (moves.length > 0) {
      // Dropped moves record which nodes were tried for a shard. To bound the list, they are
      // forgotten when one of these nodes is tried again, or when the list grows large.
      const isLarge = this.#moves.length + moves.length > reconfigurationLimits.moves / 2;
      const tried = new Set(dropped.map(({ shard, to }) => `${shard} ${to.join()}`));
      const again = moves.filter(({ shard, to }) => isLarge || tried.has(`${shard} ${to.join()}`));
      const forgotten = new Set(again.map(({ shard }) => shard));
      const kept = this.#moves.filter(
        ({ state, shard }) => state !== "dropped" || !forgotten.has(shard),
      );
      const added = moves.map((move): TrackedMove => ({
        ...move,
        state: "planned",
        waiting: null,
      }));
      this.#moves.splice(0, Infinity, ...kept, ...added);
    }
    return stuck;
  }

  /**
   * Returns the command that ends the reconfiguration, or records what it still waits for. Null if
   * nothing has to change yet. No move may be open.
   */
  #finish(): ReconfigurationCommand | null {
    const { node, kind, state } = this.#stored;
    const { map, reports, silentMs } = this.#inputs;
    if (state === "cancelling") {
      return this.#command({ state: "cancelled", waiting: null }, null);
    }
    if (node === null || !map.nodes.some(({ id }) => id === node)) {
      return this.#command({ state: "done", waiting: null }, null);
    }
    // If the move of another reconfiguration is taken back, the node has a replica again.
    const other = this.#running.find(({ move }) => move.from.includes(node));
    if (other !== undefined) {
      const waiting = `job ${other.reconfiguration} moves the replica of shard ${other.move.shard}`;
      return this.#command({ waiting }, null);
    }
    const needed = reports.neededShard(node);
    if (needed !== null) {
      return this.#command({ waiting: `shard ${needed} still needs ${node}` }, null);
    }
    if (kind !== "remove") {
      return this.#command({ state: "done", waiting: null }, null);
    }
    if (silentMs(node) === 0) {
      // Clients may still use the node. It finishes their requests and stops.
      return this.#command(
        { waiting: `${node} finishes its requests and stops; if it does not, stop its process` },
        null,
      );
    }
    const meta = this.#shard(metaShard);
    if (meta?.learners.includes(node) === true) {
      const learners = meta.learners.filter((id) => id !== node);
      const replicas = [{ id: metaShard, voters: meta.voters, learners }];
      return this.#command({ waiting: null }, { type: "setReplicas", replicas });
    }
    if (reports.group(metaShard)?.learners.includes(node) === false) {
      return this.#command({ state: "done", waiting: null }, { type: "removeNode", id: node });
    }
    const waiting = `shard ${metaShard} still has ${node} as a learner`;
    return this.#isStalled ? this.#command({ waiting }, null) : null;
  }

  /** Returns a shard with the changes of this step. */
  #shard(id: ShardId): ShardRecord | null {
    const shard = this.#shards.get(id);
    return shard === undefined ? null : { ...shard, ...this.#places.get(id) };
  }

  /** Returns all reconfigurations that have not ended, with the changes of this step. */
  #activeReconfigurations(): readonly Reconfiguration[] {
    const others = this.#inputs.reconfigurations
      .filter(({ id }) => id !== this.#stored.id)
      .filter(isActive);
    return [...others, { ...this.#stored, moves: this.#moves }];
  }
}

/** Returns whether the map has the new voters of a move. */
function isPlaced({ voters }: ShardRecord, { from, to }: TrackedMove): boolean {
  return to.every((id) => voters.includes(id)) && !from.some((id) => voters.includes(id));
}

function isSameMove(move: TrackedMove, other: TrackedMove | undefined): boolean {
  return (
    move === other ||
    (move.shard === other?.shard &&
      move.state === other.state &&
      move.waiting === other.waiting &&
      move.from.join() === other.from.join() &&
      move.to.join() === other.to.join())
  );
}

/** Returns the reason for waiting if no other node can take the replicas of these shards. */
export function noPlaceFor(map: ClusterMap, shards: readonly ShardRecord[]): string {
  const [first] = shards;
  const remedy = capacityAdvice(map, first?.voters ?? [], first?.voters.length ?? 0);
  const which = shards.length === 1 ? `shard ${first?.id}` : `${shards.length} shards`;
  return `no other active node can take the replicas of ${which}: ${remedy}, or cancel the job`;
}
