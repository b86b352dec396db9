import type { ClusterMap, ShardRecord } from "../../../cluster/sharding/cluster-map.ts";
import {
  isActive,
  isOpen,
  type Reconfiguration,
  reconfigurationLimits,
  newReconfiguration,
  nextId,
} from "../../../cluster/sharding/reconfiguration.ts";
import { NodeChooser } from "../../../cluster/sharding/replacement.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import { type ReconfigurationCommand, storing } from "./replicas/move-steps.ts";
import type { GroupReports } from "./replicas/group-reports.ts";

interface BrokenReplicasOptions {
  readonly clock: () => number;
  readonly isConnected: (id: NodeId) => boolean;
  /** Time after which a replica that does not follow its leader moves to another node. */
  readonly patienceMs: number;
}

/** Maximum number of repairs at a time, which leaves room for other reconfigurations. */
const repairsMax = 8;

/**
 * Finds replicas that do not recover although their node is healthy. For example, a node may be
 * unable to install a snapshot. Leaders keep trying to repair such replicas. After a long time
 * without success, a reconfiguration moves the replica to another node. The time does not run while
 * a copy progresses.
 */
export class BrokenReplicas {
  readonly #options: BrokenReplicasOptions;
  /** Time since which each replica does not follow its leader, by shard and node. */
  #since: ReadonlyMap<string, number> = new Map();

  constructor(options: BrokenReplicasOptions) {
    this.#options = options;
  }

  /** Forgets all replicas. Must be called while this node does not lead the meta shard. */
  clear(): void {
    this.#since = new Map();
  }

  /** Returns whether a replica has not followed its leader for too long. */
  isLost(shard: ShardId, id: NodeId): boolean {
    const { clock, patienceMs } = this.#options;
    return clock() - (this.#since.get(`${shard}/${id}`) ?? Infinity) > patienceMs;
  }

  /** Returns the command that moves one broken replica, or null. Call it for all new reports. */
  nextChange(
    map: ClusterMap,
    reconfigurations: readonly Reconfiguration[],
    reports: GroupReports,
  ): ReconfigurationCommand | null {
    const { clock, isConnected } = this.#options;
    const nowMs = clock();
    const broken = map.shards.flatMap((shard) => {
      const following = reports.group(shard.id)?.following ?? shard.voters;
      return shard.voters
        .filter((id) => !following.includes(id) && isConnected(id))
        .filter((id) => !reports.isCopying(shard.id, id))
        .map((id) => ({ shard, id, place: `${shard.id}/${id}` }));
    });
    const before = this.#since;
    this.#since = new Map(broken.map(({ place }) => [place, before.get(place) ?? nowMs]));
    const active = reconfigurations.filter(isActive);
    const repairs = active.filter(({ kind }) => kind === "repair");
    const lost = broken.filter(({ shard, id }) => this.isLost(shard.id, id));
    const isFull = repairs.length >= repairsMax || active.length >= reconfigurationLimits.active;
    return lost.length === 0 || isFull ? null : this.#move(map, reconfigurations, lost);
  }

  /** Returns the repair of the first of these replicas that can move, and is not moving yet. */
  #move(
    map: ClusterMap,
    reconfigurations: readonly Reconfiguration[],
    lost: readonly { readonly shard: ShardRecord; readonly id: NodeId }[],
  ): ReconfigurationCommand | null {
    const all = reconfigurations.flatMap(({ moves }) => moves);
    const open = reconfigurations.filter(isActive).flatMap(({ moves }) => moves.filter(isOpen));
    const dropped = all.filter(({ state }) => state === "dropped");
    const places = new NodeChooser(map, open, this.#options.isConnected, dropped);
    for (const { shard, id } of lost) {
      const isMoved = open.some(
        (move) => move.shard === shard.id && [...move.from, ...move.to].includes(id),
      );
      const to = isMoved ? null : places.take(shard, id);
      if (to !== null) {
        const moves = [{ shard: shard.id, from: [id], to: [to] }];
        return storing(newReconfiguration(nextId(reconfigurations), "repair", null, moves), map);
      }
    }
    return null;
  }
}
