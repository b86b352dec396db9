import type { NodeId, ShardId } from "../../../cluster/types.ts";

/** An event in the cluster that an operator may want to know about. */
export interface ClusterEvent {
  readonly kind: ClusterEventKind;
  readonly detail: string;
  /** The node that the event is about, for example the new leader. */
  readonly nodeId?: NodeId;
  readonly shard?: ShardId;
  /** Duration of the event. For a new leader, the time for which the shard had no leader. */
  readonly durationMs?: number;
  /** Set if only this node sees the event, and should tell the others. */
  readonly isShared?: boolean;
  /** Set if another node has told of the event. Readers get copies only on request. */
  readonly isCopy?: boolean;
  /** For a deletion or a restore by prefix: who has changed how many keys. */
  readonly keys?: {
    readonly user: string | null;
    readonly prefix: Uint8Array;
    readonly count: number;
    /** Set if more keys may be gone, because the outcome of a part is unknown. */
    readonly isAtLeast?: boolean;
  };
}

/** The kinds of events. */
export type ClusterEventKind =
  /** This node has started and knows its cluster. */
  | "node_started"
  /** The connection to a node has ended, because its process has ended or does not answer. */
  | "node_lost"
  /** The connection to a node that is drained or removed has ended, as planned. */
  | "node_left"
  /** This node has converted the data directory of an earlier release at its start. */
  | "directory_converted"
  /** All nodes support a higher feature level, and the cluster has begun to use it. */
  | "feature_level_raised"
  /** A node is connected, for the first time or again. */
  | "node_connected"
  /** The cluster map records a new node, or a new data directory of a node. */
  | "node_joined"
  /** The data directory of this node is an old copy, so the node does not vote for now. */
  | "old_copy_found"
  /** Shards cannot elect a leader, because too many of their voters run without their data. */
  | "majority_lost"
  /** Nodes have kept a majority despite their ban, so two sides run with different data. */
  | "cluster_split"
  /** A client has deleted the keys with a prefix through the node `nodeId`. */
  | "prefix_deleted"
  /** Clients have deleted ranges of a namespace through the node `nodeId`. */
  | "range_deleted"
  /** The node `nodeId` has seen too many deletions and restores to tell of each. */
  | "events_omitted"
  /** A shard has another leader than before. */
  | "leader_changed"
  /** A leader has begun to hand its shard over to another node, on purpose. */
  | "leadership_handed_over"
  /** This node hands over shards because of zones, distances or loads. */
  | "leaderships_moved"
  /** An operator has set or cleared the zones in which leaders should be. */
  | "leader_zones_changed"
  /** A replica has received the whole state of its shard from the leader. */
  | "snapshot_received"
  /** A reconfiguration has started, by an operator or because a node is dead. */
  | "job_started"
  /** A scheduled backup was verified, or a client has reported a backup. */
  | "backup_complete"
  /** A scheduled backup has failed, or old backups could not be deleted. */
  | "backup_failed"
  /** A scheduled backup that this node has taken leaves out a namespace. */
  | "backup_lacks_namespace"
  /** Continuous backup has lost changes, and begins anew. `detail` has the reason. */
  | "backup_gap"
  /** The target has the record of a standby's promotion. `detail` says what follows from it. */
  | "standby_promoted"
  /** A reconfiguration cannot continue. `detail` says what is missing. */
  | "job_waiting"
  /** An operator has revived shards that had lost their majority. Writes may have been lost. */
  | "recovered"
  /** This node has ended transactions in place of their coordinators. `detail` counts them. */
  | "transactions_resolved"
  /** A reconfiguration has ended or was cancelled. */
  | "job_ended"
  /** An attempt to restore a backup into the whole cluster has begun. */
  | "restore_started"
  /** Such a restore is complete, was abandoned, or has found that the cluster is not empty. */
  | "restore_ended"
  /** The node `nodeId` has brought keys with a prefix back from a backup. */
  | "prefix_restored"
  /** This node has read all records of a backup. Whoever asked for it may still be storing them. */
  | "backup_read"
  /** This node has given up reading a backup. `detail` has the reason. */
  | "backup_aborted"
  /** A new namespace is open. */
  | "namespace_created"
  /** A namespace has another quota or history. */
  | "namespace_changed"
  /** A namespace was deleted with all its keys. */
  | "namespace_deleted"
  /** A group has the members that a reconfiguration has planned. */
  | "replica_moved"
  /** A shard has given arcs to another shard, with all their keys. */
  | "arcs_moved";

/** An event in the list of events, with its id and time. */
export interface RecordedEvent extends ClusterEvent {
  /** Identifies the event, so that a reader can continue after it. */
  readonly id: string;
  readonly at: Date;
}
