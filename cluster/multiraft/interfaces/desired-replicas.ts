import type { Status } from "../../raft/status.ts";
import type { NodeId } from "../../types.ts";

/** Nodes that should have a replica of a shard, according to the cluster map. */
export interface DesiredReplicas {
  /**
   * The first voter is the preferred leader. An operator chooses a leader by moving it to the
   * front. Otherwise, the order only decides between equally busy nodes.
   */
  readonly voters: readonly NodeId[];
  readonly learners: readonly NodeId[];
  /** Voters that should not lead, because their nodes are being drained or are lost. */
  readonly leaving?: readonly NodeId[];
  /** All readers of the cluster. No group waits for them. */
  readonly readers?: readonly NodeId[];
  /** The leader zones of the cluster with their nodes, the most preferred first. */
  readonly leaderZones?: readonly { readonly zone: string; readonly nodes: readonly NodeId[] }[];
}

/** Returns whether the group has exactly the members that the cluster map wants. */
export function isSettled({ configuration }: Status, desired: DesiredReplicas): boolean {
  const { voters, votersOutgoing, learners } = configuration;
  return (
    votersOutgoing.length === 0 &&
    sameMembers(desired.voters, voters) &&
    sameMembers(desired.learners, learners)
  );
}

/** Returns whether both lists have the same members, in any order. */
export function sameMembers(left: readonly NodeId[], right: readonly NodeId[]): boolean {
  return left.length === right.length && left.every((id) => right.includes(id));
}
