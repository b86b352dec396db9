import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import type { ReplicaMove } from "../../../../cluster/sharding/reconfiguration.ts";
import { metaShard, type NodeId, type ShardId } from "../../../../cluster/types.ts";
import type { GroupReport, NodeReport } from "./node-report.ts";

/**
 * The actual state of all groups, from the reports of all nodes that have answered. The cluster map
 * only says where replicas should be.
 */
export class GroupReports {
  readonly #map: ClusterMap;
  readonly #reports: ReadonlyMap<NodeId, NodeReport>;
  readonly #groups = new Map<ShardId, GroupReport>();

  constructor(map: ClusterMap, reports: ReadonlyMap<NodeId, NodeReport>) {
    this.#map = map;
    this.#reports = reports;
    for (const { epoch, led } of reports.values()) {
      for (const group of led) {
        // Ignore leaders with an older map, because they may not know yet which members their group
        // should have. If two nodes report that they lead a group, the leader with the lower term
        // was replaced.
        const isNewest = group.term > (this.#groups.get(group.shard)?.term ?? -1);
        if (epoch >= map.epoch && isNewest) {
          this.#groups.set(group.shard, group);
        }
      }
    }
  }

  /** Returns the group of a shard, or null if no leader with the current cluster map answered. */
  group(shard: ShardId): GroupReport | null {
    return this.#groups.get(shard) ?? null;
  }

  /** Returns whether any leader has recently received a message from the node. */
  isHeard(id: NodeId): boolean {
    return [...this.#reports.values()].some(({ led }) =>
      led.some(({ alive }) => alive.includes(id)),
    );
  }

  /** Returns whether a group has made a move, whatever has happened to its other members. */
  hasMade({ shard, from, to }: ReplicaMove): boolean {
    const group = this.group(shard);
    return (
      group !== null &&
      !group.isJoint &&
      to.every((id) => group.voters.includes(id)) &&
      !from.some((id) => group.voters.includes(id)) &&
      (shard === metaShard || !from.some((id) => group.learners.includes(id)))
    );
  }

  /** Returns whether the copy of a shard to a node progresses. */
  isCopying(shard: ShardId, id: NodeId): boolean {
    return [...this.#reports.values()].some(({ copies }) =>
      copies.some((copy) => copy.shard === shard && copy.to === id),
    );
  }

  /** Returns whether any node leads this shard, even one with an older cluster map. */
  hasLeader(shard: ShardId): boolean {
    return [...this.#reports.values()].some(({ led }) =>
      led.some((group) => group.shard === shard),
    );
  }

  /** Returns whether the leaders of all shards report that no transaction needs a retired shard. */
  isForgotten(shard: ShardId): boolean {
    return (
      this.#map.shards.every(({ id }) => this.#groups.has(id)) &&
      ![...this.#reports.values()].some(({ needed }) => needed.includes(shard))
    );
  }

  /**
   * Returns a shard that may still need its replica on the node `id`, or null. A shard without a
   * leader may need it, because its members are not known. A learner of the meta shard is not
   * needed, because every node has one.
   */
  neededShard(id: NodeId): ShardId | null {
    const held = this.#reports.get(id)?.held ?? [];
    const needed = this.#map.shards.find((shard) => {
      const group = this.group(shard.id);
      if (group === null || group.isJoint || group.voters.includes(id)) {
        return true;
      }
      return shard.id !== metaShard && (group.learners.includes(id) || held.includes(shard.id));
    });
    return needed?.id ?? null;
  }
}
