import type { Sliced } from "../../../../cluster/sharding/arc-plan.ts";
import type { ClusterMap, ShardRecord } from "../../../../cluster/sharding/cluster-map.ts";
import { planResize } from "../../../../cluster/sharding/group-sizes.ts";
import {
  isActive,
  isOpen,
  isRingChange,
  type Reconfiguration,
  reconfigurationLimits,
  plannedMove,
  type Resize,
} from "../../../../cluster/sharding/reconfiguration.ts";
import { isUnfilled } from "../../../../cluster/sharding/shard-changes.ts";
import { metaShard, type ShardId } from "../../../../cluster/types.ts";
import type { MapCommand } from "../../../../storage/commands/meta-commands.ts";
import { healthOf } from "../replicas/obstacles.ts";
import { tooFewNodes } from "./wait-reasons.ts";
import { inSlices, type Slicing } from "./time-slices.ts";
import { type ReconfigurationCommand, type StepInputs, storing } from "../replicas/move-steps.ts";
import type { Alignment } from "../arcs/alignment.ts";
import type { ArcRunner } from "./arc-runner.ts";
import { ringStep } from "./ring-steps.ts";

/**
 * Time for which a retired shard stays. It answers the retries of forwarded writes, and watches
 * read the end of its history.
 */
export const retirementMs = 10 * 60_000;

/** Time for which removals wait after the last request for one. */
const gatheringMs = 1500;

interface ShardStepsOptions extends Slicing {
  readonly alignment: Pick<Alignment, "allows" | "awaits">;
}

/** Computes the steps that change shards and the replication factor. Deletes retired shards. */
export class ShardSteps {
  readonly #options: ShardStepsOptions;
  readonly #runner: ArcRunner;
  #leaderlessSince: ReadonlyMap<ShardId, number> = new Map();
  #retiredSince: ReadonlyMap<ShardId, number> = new Map();
  #followedMap: ClusterMap | null = null;
  #lastRemoval = { id: 0, sinceMs: -Infinity };

  constructor(options: ShardStepsOptions, runner: ArcRunner) {
    this.#options = options;
    this.#runner = runner;
  }

  /**
   * Must be called while this node does not lead the meta shard. It counts the time of retired
   * shards even then. Otherwise frequent elections would keep them for ever.
   */
  follow(map: ClusterMap | null): void {
    this.#leaderlessSince = new Map();
    if (map !== null && map !== this.#followedMap) {
      this.#followedMap = map;
      this.#retiredSince = times(this.#retiredSince, retiredIn(map), this.#options.clock());
    }
  }

  /** Returns whether a retired shard is new to this node, or a shard is due to be deleted. */
  hasNews(map: ClusterMap, reconfigurations: readonly Reconfiguration[]): boolean {
    return map.shards.some((shard) =>
      shard.retired === true
        ? !this.#retiredSince.has(shard.id) || this.#isDue(shard.id)
        : isLeftOver(shard, reconfigurations),
    );
  }

  async next(inputs: StepInputs): Promise<MapCommand | null> {
    const { map, reconfigurations, reports } = inputs;
    const { alignment, clock } = this.#options;
    const nowMs = clock();
    const leaderless = map.shards.filter(
      (each) => isUnfilled(each) && !reports.hasLeader(each.id) && !alignment.awaits(each.id),
    );
    const retired = retiredIn(map);
    this.#leaderlessSince = times(this.#leaderlessSince, leaderless, nowMs);
    this.#retiredSince = times(this.#retiredSince, retired, nowMs);
    const id = reconfigurations.findLast(({ kind }) => kind === "remove_shard")?.id ?? 0;
    this.#lastRemoval = id > this.#lastRemoval.id ? { id, sinceMs: nowMs } : this.#lastRemoval;
    for (const reconfiguration of reconfigurations.filter(isActive)) {
      const steps = isRingChange(reconfiguration)
        ? ringStep(
            {
              ...inputs,
              statusOf: (id) => this.#runner.statusOf(id),
              mayAttempt: this.#runner.mayAttempt(reconfiguration),
              isHeld: !alignment.allows(reconfiguration.ring.attempt?.move.id ?? null),
              expectsRemovals: nowMs - this.#lastRemoval.sinceMs < gatheringMs,
              leaderlessMs: (id) => nowMs - (this.#leaderlessSince.get(id) ?? nowMs),
            },
            reconfiguration,
          )
        : reconfiguration.resize && resizeStep(inputs, reconfiguration, reconfiguration.resize);
      const command = steps === undefined ? null : await inSlices(steps, this.#options);
      if (command !== null) {
        return command;
      }
    }
    const purging = reconfigurations.map(({ ring }) => ring?.attempt?.move.from);
    const old =
      retired.find(
        ({ id }) => this.#isDue(id) && !purging.includes(id) && reports.isForgotten(id),
      ) ?? map.shards.find((shard) => isLeftOver(shard, reconfigurations));
    // After a recovery, a retired shard may have the only rows of its arcs.
    return old === undefined || !alignment.allows(null)
      ? null
      : { type: "change", change: { type: "removeShard", id: old.id }, ifEpoch: map.epoch };
  }

  #isDue(id: ShardId): boolean {
    return this.#options.clock() - (this.#retiredSince.get(id) ?? Infinity) >= retirementMs;
  }
}

function retiredIn(map: ClusterMap): readonly ShardRecord[] {
  return map.shards.filter((shard) => shard.retired === true);
}

/** Returns for each of the shards its time in `before`, or `nowMs` if it has none. */
function times(
  before: ReadonlyMap<ShardId, number>,
  shards: readonly ShardRecord[],
  nowMs: number,
): ReadonlyMap<ShardId, number> {
  return new Map(shards.map(({ id }) => [id, before.get(id) ?? nowMs]));
}

/** Returns whether a reconfiguration that was cut off has left a new shard without keys. */
function isLeftOver(shard: ShardRecord, reconfigurations: readonly Reconfiguration[]): boolean {
  const isOf = ({ state, ring }: Reconfiguration) =>
    state === "cancelled" && ring?.shards.includes(shard.id);
  return isUnfilled(shard) && reconfigurations.some(isOf);
}

/**
 * Returns the next step of a reconfiguration that changes the replication factor, or null. It plans
 * moves until all groups have the size that the map wants. replicas/ carries them out.
 *
 * Cancelling has restored the old factor in the map. The reconfiguration then shrinks the groups
 * that have grown. The balancer enlarges those that have shrunk.
 */
function* resizeStep(
  inputs: StepInputs,
  reconfiguration: Reconfiguration,
  resize: Resize,
): Sliced<ReconfigurationCommand | null> {
  if (reconfiguration.moves.some(isOpen)) {
    return null;
  }
  const { map } = inputs;
  const store = (changes: Partial<Reconfiguration>): ReconfigurationCommand => {
    const next = { ...reconfiguration, waiting: null, ...changes };
    return storing(next, map);
  };
  const isCancelling = reconfiguration.state === "cancelling";
  const plan = yield* planResize(map, resize.to < resize.from, healthOf(inputs));
  const moves = plan.moves.filter(({ shard, to }) => {
    return !isCancelling || (to.length === 0 && shard !== metaShard);
  });
  if (moves.length > 0) {
    const made = reconfiguration.moves.filter(({ state }) => state === "done");
    return store({
      moves: [...made, ...moves.map(plannedMove)].slice(-reconfigurationLimits.moves),
    });
  }
  if (isCancelling || plan.stuck.length === 0) {
    return store({ state: isCancelling ? "cancelled" : "done" });
  }
  const waiting = tooFewNodes(inputs, plan.stuck, map.replicationFactor);
  return waiting === reconfiguration.waiting ? null : store({ waiting });
}
