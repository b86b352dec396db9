import {
  chooseArcs,
  idsFrom,
  ownersOf,
  planAdding,
  planRemoving,
  type Sliced,
} from "../../../../cluster/sharding/arc-plan.ts";
import { hashCount } from "../../../../cluster/sharding/arcs.ts";
import type { MapChange, ShardRecord } from "../../../../cluster/sharding/cluster-map.ts";
import {
  newGroupSize,
  planFirstVoters,
  planGrowth,
} from "../../../../cluster/sharding/group-sizes.ts";
import {
  type MoveAttempt,
  isActive,
  isOpen,
  type Reconfiguration,
  type TrackedTransfer,
  plannedMove,
  plannedTransfer,
  type RingChange,
  type RingWork,
} from "../../../../cluster/sharding/reconfiguration.ts";
import { hasKeys, isUnfilled, nextShardId } from "../../../../cluster/sharding/shard-changes.ts";
import type { ShardId } from "../../../../cluster/types.ts";
import { healthOf } from "../replicas/obstacles.ts";
import { type ReconfigurationCommand, type StepInputs, storing } from "../replicas/move-steps.ts";
import type { AttemptStatus } from "./arc-runner.ts";
import { behindText, leavingShards, tooFewNodes, tooLateText } from "./wait-reasons.ts";

/** Everything on which the next step of a reconfiguration that adds or removes shards depends. */
export interface RingStepInputs extends StepInputs {
  /** Returns how far this node has driven the attempt with this id. */
  readonly statusOf: (attempt: number) => AttemptStatus;
  /** Whether the pause after a refused attempt is over. */
  readonly mayAttempt: boolean;
  /** Whether the shards must be aligned after a recovery before the reconfiguration goes on. */
  readonly isHeld: boolean;
  /** Whether a removal was requested a moment ago, so that further ones may follow. */
  readonly expectsRemovals: boolean;
  /** Returns for how long this mover has found no leader of a new shard. */
  readonly leaderlessMs: (shard: ShardId) => number;
}

/** Time without a leader after which a new shard is given up, if none of its nodes is connected. */
const orphanMs = 3000;
/** Time without a leader after which a new shard is given up although a node of it is connected. */
const failedStartMs = 60_000;

/**
 * Returns the next step of a reconfiguration that adds or removes shards, or null. replicas/
 * carries out the replica moves that it plans.
 */
export function* ringStep(
  inputs: RingStepInputs,
  reconfiguration: RingChange,
): Sliced<ReconfigurationCommand | null> {
  return yield* new RingStep(inputs, reconfiguration).run();
}

class RingStep {
  readonly #inputs: RingStepInputs;
  readonly #stored: RingChange;
  readonly #shards: ReadonlyMap<ShardId, ShardRecord>;
  #ring: RingWork;

  constructor(inputs: RingStepInputs, reconfiguration: RingChange) {
    this.#inputs = inputs;
    this.#stored = reconfiguration;
    this.#ring = reconfiguration.ring;
    this.#shards = new Map(inputs.map.shards.map((shard) => [shard.id, shard]));
  }

  *run(): Sliced<ReconfigurationCommand | null> {
    const { attempt } = this.#ring;
    // The alignment waits for a new shard that has failed to start, so that one must be replaced.
    if (
      this.#inputs.isHeld &&
      (attempt !== null || !this.#own().some((it) => this.#hasFailedToStart(it)))
    ) {
      return this.#waitFor("a recovery aligns the keys of the shards, and needs a leader of each");
    }
    if (attempt !== null) {
      const { outcome } = this.#inputs.statusOf(attempt.move.id);
      if (outcome?.type !== "done") {
        return outcome === null ? this.#follow(attempt) : this.#giveUp(outcome.reason);
      }
      this.#complete(attempt);
    }
    const { transfers } = this.#ring;
    if (transfers.length > 0 && !transfers.some(isOpen) && !this.#stored.moves.some(isOpen)) {
      return this.#command({ state: "done" });
    }
    if (this.#stored.state === "cancelling") {
      return this.#cancel();
    }
    const behind = behindText(this.#inputs.reconfigurations, this.#stored.id);
    if (behind !== null) {
      return this.#command({ waiting: behind });
    }
    return this.#stored.kind === "add_shards" ? yield* this.#add() : yield* this.#remove();
  }

  /** Stores the progress of the attempt that runs. */
  #follow(attempt: MoveAttempt): ReconfigurationCommand | null {
    const { progress } = this.#inputs.statusOf(attempt.move.id);
    const stage = progress?.stage ?? attempt.stage;
    const isReleased = attempt.isReleased || progress?.isReleased === true;
    const next = { ...attempt, ...this.#countsOf(attempt), stage, isReleased };
    const isSame = JSON.stringify(next) === JSON.stringify(attempt);
    this.#ring = isSame ? this.#ring : { ...this.#ring, attempt: next };
    const isLate = isReleased && this.#stored.state === "cancelling";
    const own = progress === null ? this.#stored.waiting : progress.waiting;
    return this.#command({ waiting: own ?? (isLate ? tooLateText(attempt.move) : null) });
  }

  /** Returns what an attempt has copied. A new mover may count from 0 again. */
  #countsOf({ move, keys, bytes }: MoveAttempt): Pick<MoveAttempt, "keys" | "bytes"> {
    const { progress } = this.#inputs.statusOf(move.id);
    return {
      keys: Math.max(keys, progress?.keys ?? 0),
      bytes: Math.max(bytes, progress?.bytes ?? 0),
    };
  }

  #complete(attempt: MoveAttempt): void {
    const { keys, bytes } = this.#countsOf(attempt);
    const ring = this.#withMoving("done");
    this.#ring = { ...ring, keys: ring.keys + keys, bytes: ring.bytes + bytes };
  }

  /** Ends an attempt that has moved nothing. The new epoch gives the next attempt a higher id. */
  #giveUp(reason: string | null): ReconfigurationCommand | null {
    this.#ring = this.#withMoving("planned");
    return this.#command({ waiting: reason }, { type: "setReplicas", replicas: [] });
  }

  #withMoving(state: TrackedTransfer["state"]): RingWork {
    const transfers = this.#ring.transfers.map((each) =>
      each.state === "moving" ? { ...each, state } : each,
    );
    return { ...this.#ring, transfers, attempt: null };
  }

  /** Removes the new shards that have received nothing, one in each step, and then ends. */
  #cancel(): ReconfigurationCommand | null {
    const empty = this.#own().find(isUnfilled);
    if (empty !== undefined) {
      return this.#command({}, { type: "removeShard", id: empty.id });
    }
    if (this.#stored.moves.some(isOpen)) {
      return this.#command({});
    }
    const transfers = this.#ring.transfers.map((each): TrackedTransfer => {
      return isOpen(each) ? { ...each, state: "dropped" } : each;
    });
    const shards = this.#own().map(({ id }) => id);
    this.#ring = { ...this.#ring, shards, transfers };
    return this.#command({ state: "cancelled" });
  }

  /** Gives the new shards their first voter, then the other voters, and only then keys. */
  *#add(): Sliced<ReconfigurationCommand | null> {
    const { map, reports } = this.#inputs;
    const own = this.#own();
    if (own.length < this.#ring.count) {
      return yield* this.#createShards(this.#ring.count - own.length);
    }
    const lost = own.find((shard) => this.#hasFailedToStart(shard));
    if (lost !== undefined) {
      return this.#command({}, { type: "removeShard", id: lost.id });
    }
    const unborn = own.filter(({ bornOn }) => bornOn !== undefined);
    if (unborn.length > 0) {
      const replicas = unborn.filter(({ id }) => reports.hasLeader(id));
      const late = `the new shard ${unborn[0]?.id} has not started on ${unborn[0]?.voters[0]} yet`;
      return replicas.length > 0
        ? this.#command({}, { type: "setReplicas", replicas })
        : this.#waitFor(late);
    }
    if (this.#stored.moves.some(isOpen)) {
      return this.#command({});
    }
    const size = newGroupSize(map);
    const { moves, stuck } = yield* planGrowth(map, own, size, healthOf(this.#inputs));
    if (moves.length > 0) {
      const made = this.#stored.moves.filter(({ state, shard }) => {
        return state === "done" && this.#shards.has(shard);
      });
      return this.#command({ moves: [...made, ...moves.map(plannedMove)] });
    }
    return stuck.length > 0
      ? this.#command({ waiting: tooFewNodes(this.#inputs, stuck, size) })
      : yield* this.#begin();
  }

  /**
   * Creates the missing shards. The replacement of one that has failed to start takes its place in
   * the plan, but not its id, because the first group may still exist on a node that is cut off.
   */
  *#createShards(count: number): Sliced<ReconfigurationCommand | null> {
    const { map } = this.#inputs;
    const nodes = yield* planFirstVoters(map, count, healthOf(this.#inputs));
    if (nodes.length === 0) {
      return this.#command({ waiting: "no active node can take a new shard: add a node" });
    }
    const ids = idsFrom(nextShardId(map), count);
    const gone = this.#ring.shards.filter((id) => !this.#shards.has(id));
    const successors = new Map(gone.map((id, at) => [id, ids[at] ?? id]));
    const transfers =
      gone.length === 0
        ? (yield* planAdding(yield* ownersOf(map.shards), ids)).map(plannedTransfer)
        : this.#ring.transfers.map((each) => ({ ...each, to: successors.get(each.to) ?? each.to }));
    const shards = [...this.#own().map(({ id }) => id), ...ids];
    this.#ring = { ...this.#ring, shards, transfers };
    return this.#command({}, { type: "addShards", nodes });
  }

  #hasFailedToStart(shard: ShardRecord): boolean {
    const { leaderlessMs, silentMs } = this.#inputs;
    const isOrphan = shard.voters.every((id) => silentMs(id) > 0);
    return isUnfilled(shard) && leaderlessMs(shard.id) > (isOrphan ? orphanMs : failedStartMs);
  }

  /** Plans a removal when it begins, and again when one of its takers is to be removed too. */
  *#remove(): Sliced<ReconfigurationCommand | null> {
    const { map, reconfigurations } = this.#inputs;
    const [shard] = this.#own();
    if (shard === undefined || !hasKeys(shard)) {
      return this.#command({ state: "done" });
    }
    const leaving = leavingShards(reconfigurations.filter(isActive));
    const open = this.#ring.transfers.filter(isOpen);
    if (open.length === 0 || open.some(({ to }) => leaving.has(to))) {
      const rest = yield* planRemoving(yield* ownersOf(map.shards), shard.id, leaving);
      if (rest.length === 0) {
        return this.#command({ waiting: "no other shard can take the keys: cancel the job" });
      }
      const made = this.#ring.transfers.filter((each) => !isOpen(each));
      this.#ring = { ...this.#ring, transfers: [...made, ...rest.map(plannedTransfer)] };
    }
    // Keys would move twice if they went to a shard that the next request removes.
    return this.#inputs.expectsRemovals ? this.#command({}) : yield* this.#begin();
  }

  /** Begins an attempt for the first planned transfer whose shards both have a leader. */
  *#begin(): Sliced<ReconfigurationCommand | null> {
    const { map, reports, mayAttempt } = this.#inputs;
    const open = this.#ring.transfers.filter(isOpen);
    const next = open.find(({ from, to }) => reports.hasLeader(from) && reports.hasLeader(to));
    if (!mayAttempt) {
      return this.#command({ waiting: this.#stored.waiting });
    }
    if (next === undefined) {
      const shard = open.flatMap(({ from, to }) => [from, to]).find((id) => !reports.hasLeader(id));
      return this.#waitFor(`shard ${shard} has no leader, or its leader does not answer`);
    }
    const how = { ...map, isRemoval: this.#stored.kind === "remove_shard" };
    const arcs = chooseArcs(yield* ownersOf(map.shards), next, how);
    // Every attempt ends with a new epoch, so the epoch is higher than all earlier ids.
    const move = { id: map.epoch, from: next.from, to: next.to, arcs };
    const moving: TrackedTransfer = { ...next, hashes: hashCount(arcs), state: "moving" };
    this.#ring = {
      ...this.#ring,
      transfers: this.#ring.transfers.map((each) => (each === next ? moving : each)),
      attempt: { move, stage: "starting", isReleased: false, keys: 0, bytes: 0 },
    };
    return this.#command({});
  }

  /** Names an obstacle that healthy reconfigurations also meet, if it lasts. */
  #waitFor(reason: string): ReconfigurationCommand | null {
    const isShown = this.#stored.waiting === reason || this.#inputs.isSlow(this.#stored);
    return this.#command({ waiting: isShown ? reason : null });
  }

  #own(): readonly ShardRecord[] {
    return this.#ring.shards.flatMap((id) => this.#shards.get(id) ?? []);
  }

  /** Returns the command that stores these changes, or null if nothing has changed. */
  #command(
    changes: Partial<Reconfiguration>,
    change: MapChange | null = null,
  ): ReconfigurationCommand | null {
    const { state, waiting, moves, ring } = this.#stored;
    // Open replica moves give the reason. Two writers would replace each other's text for ever.
    const kept = moves.some(isOpen) ? { waiting } : {};
    const next = {
      ...this.#stored,
      waiting: null,
      ...changes,
      ...kept,
      ring: this.#ring,
    };
    const isSame =
      next.state === state &&
      next.waiting === waiting &&
      next.moves === moves &&
      next.ring === ring;
    return isSame && change === null ? null : storing(next, this.#inputs.map, change);
  }
}
