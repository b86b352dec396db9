import { planBalance } from "../../../cluster/sharding/balance-plan.ts";
import type { ClusterMap, ShardRecord } from "../../../cluster/sharding/cluster-map.ts";
import {
  isActive,
  type Reconfiguration,
  reconfigurationLimits,
  newReconfiguration,
  nextId,
  type ReplicaMove,
} from "../../../cluster/sharding/reconfiguration.ts";
import { machineOf } from "../../../cluster/sharding/machines.ts";
import { isReader, votingNodes } from "../../../cluster/sharding/readers.ts";
import { isInUse } from "../../../cluster/sharding/shard-changes.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import { type LeaderLoopOptions, BackgroundLoop } from "./replicas/background-loop.ts";
import { idleCost } from "./shard-costs.ts";
import { inSlices } from "./shards/time-slices.ts";
import { GroupReports } from "./replicas/group-reports.ts";
import { storing } from "./replicas/move-steps.ts";

interface BalancerOptions extends LeaderLoopOptions {
  readonly reconfigurations: () => readonly Reconfiguration[];
  readonly isConnected: (id: NodeId) => boolean;
}

/**
 * Time for which the nodes must stay the same before replicas move. So nodes that join together
 * share one plan, and the restart of a node moves nothing.
 */
const settleMs = 3_000;
/** Interval between two comparisons of the nodes' data and load. */
const compareEveryMs = 60_000;
/**
 * Time for which the nodes must differ in data or load before they exchange replicas. It is also
 * the shortest time between two such exchanges.
 */
const unevenMs = 10 * 60_000;

/**
 * Starts a `balance` reconfiguration when the replicas are not spread evenly over the nodes, for
 * example after a node has joined. If the nodes have equally many replicas, but one has much more
 * data or load for a long time, the nodes exchange replicas.
 *
 * The balancer runs on every node, and works only on the leader of the meta shard. The plan for a
 * balanced cluster is empty, so reconfigurations do not follow each other for ever.
 */
export class Balancer {
  readonly #options: BalancerOptions;
  readonly #loop: BackgroundLoop;
  /**
   * Ids, machines and zones of the active nodes, and the time since which they are unchanged. Empty
   * while no reconfiguration may start.
   */
  #nodes = "";
  #sinceMs = 0;
  /** The last map in which the nodes had equally many replicas. */
  #balanced: ClusterMap | null = null;
  /** Time of the next comparison of data and load. */
  #compareMs = 0;
  /** Time since which the nodes differ in data or load, or null. */
  #unevenSinceMs: number | null = null;
  /** Sum of the costs of each shard in all comparisons since that time. */
  #sums: ReadonlyMap<ShardId, number> = new Map();

  constructor(options: BalancerOptions) {
    this.#options = options;
    this.#loop = new BackgroundLoop(options, "balance the replicas");
  }

  /** Starts a reconfiguration if one is needed. Call this periodically. */
  check(): void {
    const { map, clock } = this.#options;
    const current = map();
    const isEven = current === this.#balanced && clock() < this.#compareMs;
    if (this.#loop.isDue && current !== null && !isEven && this.#mayBalance(current)) {
      this.#loop.run(() => this.#balance(current));
    }
  }

  /**
   * Returns whether this leader may balance now. All nodes must be connected, and no other
   * reconfiguration may run, or the same replicas could move twice. Readers do not count.
   */
  #mayBalance({ nodes }: ClusterMap): boolean {
    const { clock, reconfigurations, leadsMeta, isConnected } = this.#options;
    const active = votingNodes({ nodes });
    const isOfReader = (reconfiguration: Reconfiguration): boolean =>
      nodes.some((node) => node.id === reconfiguration.node && isReader(node));
    const mayStart =
      leadsMeta() &&
      reconfigurations().filter(isActive).every(isOfReader) &&
      active.every(({ id }) => isConnected(id));
    const present = mayStart
      ? active.map((it) => `${it.id} ${machineOf(it)} ${it.zone}`).join()
      : "";
    if (present !== this.#nodes) {
      this.#nodes = present;
      this.#sinceMs = clock();
      this.#unevenSinceMs = null;
    }
    return mayStart && clock() - this.#sinceMs >= settleMs;
  }

  async #balance(map: ClusterMap): Promise<void> {
    const { ask, clock } = this.#options;
    const reports = new GroupReports(map, await ask());
    const costs = new Map(map.shards.map(({ id }) => [id, reports.group(id)?.cost ?? idleCost]));
    const moves = await this.#plan(map, costs, false);
    if (moves.length > 0) {
      return this.#start(map, moves);
    }
    this.#balanced = map;
    this.#compareMs = clock() + compareEveryMs;
    const before = this.#unevenSinceMs === null ? null : this.#sums;
    this.#sums = new Map(Array.from(costs, ([id, cost]) => [id, cost + (before?.get(id) ?? 0)]));
    // If the load moves between the shards, the nodes differ in each comparison, but not in the
    // sums. Exchanges would then follow each other for ever.
    const isUneven = (await this.#plan(map, costs, true)).length > 0;
    const exchanges = isUneven ? await this.#plan(map, this.#sums, true) : [];
    if (exchanges.length === 0) {
      this.#unevenSinceMs = null;
      return;
    }
    this.#unevenSinceMs ??= clock();
    if (clock() - this.#unevenSinceMs >= unevenMs) {
      this.#unevenSinceMs = null;
      await this.#start(map, exchanges);
    }
  }

  async #start(map: ClusterMap, moves: readonly ReplicaMove[]): Promise<void> {
    const { reconfigurations, propose, log } = this.#options;
    const balance = newReconfiguration(nextId(reconfigurations()), "balance", null, moves);
    const outcome = await propose(storing(balance, map));
    if (outcome.type === "changed") {
      log.info({ job: balance.id, moves: moves.length }, "moving replicas, to spread them evenly");
    }
  }

  /** Makes the plan in slices, so that requests are served in between. */
  async #plan(
    map: ClusterMap,
    costs: ReadonlyMap<ShardId, number>,
    evensWeights: boolean,
  ): Promise<readonly ReplicaMove[]> {
    const weightOf = (id: ShardId): number => costs.get(id) ?? idleCost;
    // Backups and transactions need a retired shard, so it grows again after a recovery.
    const isShort = ({ retired, voters }: ShardRecord): boolean =>
      retired === true && voters.length < map.replicationFactor;
    const placed = { ...map, shards: map.shards.filter((it) => isInUse(it) || isShort(it)) };
    const steps = planBalance(placed, { weightOf, busy: new Set(), evensWeights });
    // A reconfiguration has a limited number of moves. The next one makes the rest.
    return (await inSlices(steps, this.#options)).slice(0, reconfigurationLimits.moves);
  }
}
