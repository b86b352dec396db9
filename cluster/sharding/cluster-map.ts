import type { FeatureLevel } from "../feature-level.ts";
import type { NodeId, ShardId } from "../types.ts";
import type { ArcMove } from "./arcs.ts";
import type { NamespaceRecord, NamespaceSettings } from "./namespaces.ts";
import type { RoutingRule } from "./routing.ts";
import type { TokenOwner } from "./tokens.ts";

/**
 * The versioned description of a cluster: its nodes, its shards, the nodes that should have the
 * replicas of each shard, and the keys of each shard. Shard 0 replicates the map. A map is
 * immutable: every change creates a new map with the next epoch. Lists are sorted by id,
 * so that equal maps have equal bytes (map-json.ts).
 */
export interface ClusterMap {
  /** Version of the map. It is 1 in a new cluster, and every change adds one. */
  readonly epoch: number;
  readonly clusterId: string;
  /**
   * Feature level of the cluster. Every node understands it, and it never falls. The JSON of a map
   * omits level 1.
   */
  readonly featureLevel: FeatureLevel;
  /** Number of voters of each data shard. In a cluster with fewer nodes, every node has a voter. */
  readonly replicationFactor: number;
  /** Tokens of a shard with weight 1. More tokens give a finer balance and a larger map. */
  readonly tokensPerShard: number;
  readonly nodes: readonly NodeRecord[];
  /** All shards. The first is the meta shard, and the namespaces come last. */
  readonly shards: readonly ShardRecord[];
  /**
   * The highest id that a data shard has ever had. Absent while that shard exists. Ids are never
   * reused; see `nextShardId`.
   */
  readonly lastShardId?: number;
  /** The highest id that a namespace has ever had. Absent if there never was one. */
  readonly lastNamespaceId?: number;
  /** Zones in which leaders should be, the most preferred first. Absent instead of empty. */
  readonly leaderZones?: readonly string[];
  /** Continuous backup is on while any node has the setting. Absent instead of empty. */
  readonly archivers?: readonly ArchiverRecord[];
  /**
   * Only in the map that the founders agree on: the cluster begins closed, with the mark of the
   * restore `awaitedBackupId`.
   */
  readonly awaitsRestore?: true;
}

/** Stands for the id of the backup that a cluster awaits since its founding. */
export const awaitedBackupId = "(awaited)";

/** A node with `--backup-continuous`, and the settings that nodes without it adopt. */
export interface ArchiverRecord {
  readonly id: NodeId;
  readonly keepMs: number;
  readonly intervalMs: number;
  readonly feedBytes: number;
  readonly isEncrypted: boolean;
}

/** One member of the cluster. */
export interface NodeRecord {
  readonly id: NodeId;
  /** Address of the node's gRPC listener, as `host:port`. */
  readonly peerAddress: string;
  /** Address of the node's HTTP listener, as clients reach it: `host:port`. */
  readonly httpAddress: string;
  /** Nodes of one zone may fail together, so the replicas of a shard are spread over zones. */
  readonly zone: string;
  /** Machine of the node. Absent if it has the name of the node; see `machineOf`. */
  readonly machine?: string;
  /** Random id of the node's data directory. With a new directory, it counts as a new member. */
  readonly instanceId: string;
  readonly state: NodeState;
  /** Present if the node is a reader (readers.ts). Absent if the node can hold votes. */
  readonly role?: "reader";
}

/**
 * State of a node. `active` nodes hold replicas. Placement moves replicas away from `draining`
 * nodes, which are alive, and from `dead` nodes, which are declared lost.
 */
export type NodeState = "active" | "draining" | "dead";

/**
 * One shard: its tokens on the ring, and the nodes that should have its replicas. The configuration
 * of its Raft group contains the nodes that have them now.
 */
export interface ShardRecord extends TokenOwner, ShardReplicas {
  /** Id of the last arc move that has changed the arcs of the shard. Absent means 0. */
  readonly lastMove?: number;
  /**
   * Present if the shard has given away all its arcs. It still answers retries and questions about
   * transactions, until it is deleted.
   */
  readonly retired?: true;
  /**
   * Instance id of the only voter of a new shard, which creates the group. Present until the
   * replicas of the shard change for the first time.
   */
  readonly bornOn?: string;
  /** Present exactly if the shard is a namespace. It has no tokens then. */
  readonly namespace?: NamespaceRecord;
}

/** The nodes that should have the replicas of a shard. */
export interface ShardReplicas {
  readonly id: ShardId;
  /** Never empty. The first voter is the preferred leader; see `DesiredReplicas`. */
  readonly voters: readonly NodeId[];
  readonly learners: readonly NodeId[];
}

/** A valid map, or the reason why there is none. */
export type MapResult =
  | { readonly type: "ok"; readonly map: ClusterMap }
  | { readonly type: "refused"; readonly reason: string };

/** The settings of a new cluster. Its nodes start as `active`. */
export interface FoundingSettings {
  readonly clusterId: string;
  /** Highest feature level that all founding nodes understand. */
  readonly featureLevel: FeatureLevel;
  readonly nodes: readonly Omit<NodeRecord, "state">[];
  /** Number of data shards. Their ids start at 1. */
  readonly shardCount: number;
  readonly replicationFactor: number;
  readonly tokensPerShard: number;
}

/** One change of a cluster map. */
export type MapChange =
  /** Adds a node, or replaces the node with the same id. */
  | { readonly type: "putNode"; readonly node: NodeRecord }
  /** Removes a node. Refused while a shard has a replica on the node. */
  | { readonly type: "removeNode"; readonly id: NodeId }
  /** Sets the replicas of the listed shards, usually to the result of `planPlacement`. */
  | { readonly type: "setReplicas"; readonly replicas: readonly ShardReplicas[] }
  /** Adds a shard, or replaces the one with the same id. `changeLiveMap` refuses it. */
  | { readonly type: "putShard"; readonly shard: ShardRecord }
  /** Adds shards without tokens, with the next ids. Each is born on one of these nodes. */
  | { readonly type: "addShards"; readonly nodes: readonly NodeId[] }
  /** Gives arcs to another shard. A shard that gives away its last arc is retired. */
  | { readonly type: "moveArcs"; readonly move: ArcMove }
  /**
   * Adds a namespace with the next id, which is born on `node`. It replaces a namespace of the same
   * name that is not open yet.
   */
  | {
      readonly type: "addNamespace";
      readonly name: string;
      readonly settings: NamespaceSettings;
      readonly node: NodeId;
    }
  | { readonly type: "setNamespace"; readonly id: ShardId; readonly settings: NamespaceSettings }
  /** Lets a namespace take requests, for ever. */
  | { readonly type: "openNamespace"; readonly id: ShardId }
  /** Records that a restore or an import begins to fill a namespace. */
  | { readonly type: "noteLoad"; readonly id: ShardId }
  /** Removes a data shard or a namespace. The meta shard refuses it while the shard has tokens. */
  | { readonly type: "removeShard"; readonly id: ShardId }
  /** Always refused; see `RoutingRule`. */
  | { readonly type: "setRouting"; readonly routing: readonly RoutingRule[] }
  | { readonly type: "setReplicationFactor"; readonly replicationFactor: number }
  /** Replaces the zones in which leaders should be. An empty list ends the preference. */
  | { readonly type: "setLeaderZones"; readonly zones: readonly string[] }
  /** Adds an archiver, or replaces the one with the same id. It goes when its node is removed. */
  | { readonly type: "putArchiver"; readonly archiver: ArchiverRecord }
  | { readonly type: "removeArchiver"; readonly id: NodeId }
  /** Raises the feature level. Propose it only when every node of the map understands the level. */
  | { readonly type: "raiseFeatureLevel"; readonly featureLevel: FeatureLevel };
