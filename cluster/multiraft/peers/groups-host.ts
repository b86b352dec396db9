import type { ShardId } from "../../types.ts";
import type { DesiredReplicas } from "../interfaces/desired-replicas.ts";
import type { MultiRaftOptions } from "../interfaces/options.ts";
import type { Replica } from "../replica/replica.ts";
import type { Peers } from "./peers.ts";
import type { SyncTimes } from "./sync-times.ts";

/** The state that concerns all groups of a node. Only `MultiRaft` changes it. */
export interface GroupsState {
  epoch: number;
  /** The replicas that this map wants. */
  desired: ReadonlyMap<ShardId, DesiredReplicas>;
  /** See `MultiRaft.hold`. */
  isHeld: boolean;
  /** Whether this process has announced that it is about to stop. */
  isStopping: boolean;
  isStopped: boolean;
}

/** The dependencies that the parts of `MultiRaft` have in common. */
export interface GroupsHost {
  readonly options: MultiRaftOptions;
  readonly state: Readonly<GroupsState>;
  readonly peers: Peers;
  readonly syncs: SyncTimes;
  replica(shard: ShardId): Replica | null;
  replicas(): IterableIterator<Replica>;
  /** Returns the members that a group should have, or null if the cluster map lacks its shard. */
  desired(replica: Replica): DesiredReplicas | null;
  /** Makes the next turn handle a replica. */
  mark(replica: Replica): void;
}
