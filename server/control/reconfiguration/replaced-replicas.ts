import type { MultiRaft } from "../../../cluster/multiraft/multi-raft.ts";
import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import { BackgroundLoop, type LoopOptions } from "./replicas/background-loop.ts";
import { GroupReports } from "./replicas/group-reports.ts";

interface ReplacedReplicasOptions extends LoopOptions {
  readonly nodeId: NodeId;
  readonly multiRaft: MultiRaft;
  /** See `MultiRaftEvents.onContradicted`. */
  readonly onContradicted: (shard: ShardId, leader: NodeId) => void;
}

const askEveryMs = 1000;

/**
 * Finds replicas on this node that their groups have replaced while the node was away. No leader
 * sends entries to such a replica, so it does not learn of its removal. This class asks the leaders
 * and informs the replica, which is then deleted like any other removed replica. It stays if the
 * group lacks its committed entries.
 */
export class ReplacedReplicas {
  readonly #options: ReplacedReplicasOptions;
  readonly #loop: BackgroundLoop;

  constructor(options: ReplacedReplicasOptions) {
    this.#options = options;
    this.#loop = new BackgroundLoop(options, "check old replicas");
  }

  /** Asks about local replicas that the map does not assign to this node. Call periodically. */
  check(): void {
    const { clock, map } = this.#options;
    const current = map();
    if (this.#loop.isDue && current !== null && this.#unwanted(current).length > 0) {
      this.#loop.run(
        () => this.#tell(),
        () => (this.#loop.nextMs = clock() + askEveryMs),
      );
    }
  }

  /**
   * Returns the replicas that the map does not assign to this node, but that may not have learned
   * what has become of their groups.
   */
  #unwanted(map: ClusterMap): readonly Replica[] {
    const { nodeId, multiRaft } = this.#options;
    const wanted = new Set(
      map.shards
        .filter(({ voters, learners }) => voters.includes(nodeId) || learners.includes(nodeId))
        .map(({ id }) => id),
    );
    return [...multiRaft.replicas()].filter(
      ({ shard, needsSuccessors }) => !wanted.has(shard) && needsSuccessors,
    );
  }

  async #tell(): Promise<void> {
    const { ask, map, nodeId, multiRaft } = this.#options;
    const byNode = await ask();
    const current = map();
    if (current === null) {
      return;
    }
    const reports = new GroupReports(current, byNode);
    for (const replica of this.#unwanted(current)) {
      const group = reports.group(replica.shard);
      const members = [...(group?.voters ?? []), ...(group?.learners ?? [])];
      if (group === null || group.isJoint || members.includes(nodeId)) {
        continue;
      }
      const [leader, report] = [...byNode].find(([, { led }]) => led.includes(group)) ?? [];
      const outline = report?.outlines?.[report.led.indexOf(group)];
      if (leader !== undefined && outline !== undefined && replica.terms.wouldLoseTo(outline)) {
        this.#options.onContradicted(replica.shard, leader);
      } else {
        replica.successors = { voters: group.voters, commitIndex: group.commitIndex };
        replica.raft.wake();
        multiRaft.wake(replica.shard);
      }
    }
  }
}
