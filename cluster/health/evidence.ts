import type { Halt } from "../halt.ts";
import type { ClusterBody, StandbyBody } from "./cluster-body.ts";

/** The state of a node, as all nodes together report it. */
export interface ReportedNode {
  readonly id: string;
  readonly address: string;
  readonly isUp: boolean;
  /** `active`, `draining` or `dead`. Replicas leave nodes that are draining or dead. */
  readonly state: string;
  /** Counters since the start of the process. Null if the node does not answer. */
  readonly load: ReportedLoad | null;
  readonly zone?: string;
  /** Absent if the machine has the name of the node. */
  readonly machine?: string;
  /** `voter`, or `reader` for a node that receives every shard and never votes. */
  readonly role?: string;
  /** Whether the node answers, but has no connection to the other nodes. It is not up then. */
  readonly isCutOff?: boolean;
  /** Present if a recovery has banned its data directory. */
  readonly isBanned?: true;
  /** Present while it waits with an old copy of its data directory. */
  readonly isOldCopy?: true;
  /** The reason why the node has not answered, or null. */
  readonly silence?: string | null;
  /** The highest feature level that the node agrees to. Null if no node can tell. */
  readonly featureLevel?: number | null;
}

/** The report of a node that has answered. */
export interface NodeViewState {
  readonly nodeId: string;
  readonly url: string;
  readonly epoch: string;
  /** The nodes that this node does not reach. */
  readonly unreached: readonly string[];
  /** The nodes to which it has an unstable link. Absent instead of empty. */
  readonly unstable?: readonly string[];
  /** Shards that have a leader, which this node has not known for seconds. */
  readonly unknownLeaders: readonly number[];
}

/** Counters of a node since its start, and its current use of memory and disk. */
export interface ReportedLoad {
  readonly uptimeMs: number;
  readonly busyMs: number;
  readonly processorMs: number;
  readonly memoryBytes: number;
  /** Round trip to a majority, in the node's slowest shard. Absent if it is not known. */
  readonly majorityMs?: number;
  readonly freeBytes: number | null;
  readonly sizeBytes: number | null;
  /** Present if the disk is nearly full. */
  readonly isDiskLow?: true;
  /** The free space at which a nearly full disk takes writes again. */
  readonly neededBytes?: number;
  readonly reads: number;
  readonly writes: number;
  readonly failed: number;
}

/** The size and the state of a namespace. */
export interface NamespaceUsage {
  readonly usedBytes: number;
  readonly quotaBytes: number;
  /** Whether a restore or an import has begun, and has not ended. */
  readonly isLoading: boolean;
}

/** The state of a shard, as its leader reports it. */
export interface ShardState {
  readonly id: number;
  /** The name of the namespace, if the shard is one. */
  readonly namespace?: string;
  /** Absent if the shard is no namespace, or if no node with a replica has reported it. */
  readonly usage?: NamespaceUsage;
  readonly leader: string | null;
  readonly voters: readonly string[];
  readonly learners: readonly string[];
  /** Voters that run without a complete replica. */
  readonly emptyVoters: readonly string[];
  /** Number of applied entries. `top` computes the writes per second from it. */
  readonly applied: number;
  /** Number of entries that each follower lacks, by node id. */
  readonly lag: ReadonlyMap<string, number>;
  /** The size of these entries, or null if it is not known. */
  readonly lagBytes?: Readonly<Record<string, number | null>>;
}

/** The state of a cluster. */
export interface ClusterState {
  readonly clusterId: string;
  readonly epoch: string;
  readonly featureLevel?: number;
  /** Voters that each shard should have. */
  readonly replicationFactor?: number;
  /** Zones in which leaders should be, the most preferred first. Absent instead of empty. */
  readonly leaderZones?: readonly string[];
  /** The backup whose restore is not complete, if there is one. */
  readonly restoringBackupId?: string;
  readonly standby?: StandbyBody;
  /** Present while the cluster is closed for writes. */
  readonly switchover?: NonNullable<ClusterBody["switchover"]>;
  /** Empty if the nodes that answer do not know their cluster yet. */
  readonly nodes: readonly ReportedNode[];
  readonly shards: readonly ShardState[];
  readonly views?: readonly NodeViewState[];
  /** Given addresses at which a node answers that is no member of this cluster. */
  readonly strangers?: readonly string[];
  /** The advice of the cluster to add shards. */
  readonly recommendation?: { readonly detail: string; readonly command: string };
}

/** What only a node itself knows about its condition. */
export interface NodeFacts {
  /** The version and the commit of its program. */
  readonly release: string;
  /** Time until its first certificate expires. Null without certificates. */
  readonly certificateMs: number | null;
  /** Replicas that it has found damaged at its start. */
  readonly damagedReplicas: number;
  /** Damaged files whose repair has not begun. */
  readonly damagedFiles: number;
  /** How often it has found replicas with different contents since its start. */
  readonly digestMismatches: number;
  /** Its replicas whose rows do not match their digests. */
  readonly wrongReplicas?: readonly { readonly shard: number; readonly difference: string }[];
  /** Its replicas that have halted. */
  readonly haltedReplicas?: readonly HaltedReplica[];
  /** The shards whose periodic work throws on it. */
  readonly dueFailures?: readonly FailingShard[];
  /** Lines that its audit log has lost since its start. */
  readonly lostAuditLines?: number;
  /** Duration of a sync while its disk is slow, and otherwise 0. */
  readonly slowSyncMs?: number;
  /** Users that it has limited during the last minute. */
  readonly limitedUsers?: readonly string[];
  /** The limits at which its clients keep being refused. */
  readonly reachedLimits?: readonly ReachedLimit[];
  /** Shards of which it should have a replica, and has no complete one. */
  readonly incompleteShards: readonly number[];
  /** Ids of the processes of its `--processes` that have yet to join. */
  readonly newProcesses?: readonly string[];
  /** The nodes that run on the other side of a split. */
  readonly splitFrom: readonly string[];
  /** The issuers whose JWTs it accepts. */
  readonly issuers?: readonly IssuerFacts[];
  /** Whether it refuses clients because of `--revocation-delay-max`. */
  readonly isAccessLapsed?: boolean;
}

/** A limit that all clients share, and at which requests keep being refused. */
export interface ReachedLimit {
  /** A name of `sharedLimits`, or one that only a newer release knows. */
  readonly limit: string;
  /** The shard that has refused last. Absent if the node itself has refused. */
  readonly shard?: number | undefined;
}

/** A replica whose log entry has thrown an exception. */
export interface HaltedReplica extends Halt {
  readonly shard: number;
  /** Whether it leads, and no other voter can go on instead. */
  readonly haltsShard: boolean;
}

/** A shard whose leader meets an exception when it looks for due expirations. */
export interface FailingShard {
  readonly shard: number;
  /** Class of the exception. */
  readonly error: string;
}

/** The state of an issuer of JWTs on one node. */
export interface IssuerFacts {
  readonly name: string;
  /** Its name, address and audience, which all nodes must share. Nodes send it under this name. */
  readonly terms: string;
  /** The reason why the last fetch of its keys failed. Empty if it did not. */
  readonly failure: string;
  readonly hasKeys: boolean;
}

/** A reconfiguration that has not ended. */
export interface ActiveReconfiguration {
  readonly id: number;
  readonly kind: string;
  readonly nodeId: string | null;
  readonly waiting: string | null;
  /** The part of the work that is done, from 0 to 1. */
  readonly progress: number;
}

/** The state of backups. */
export interface BackupState {
  readonly schedule: { readonly intervalMs: number; readonly waiting: string | null } | null;
  readonly lastBackup: { readonly ageMs: number } | null;
  readonly lastVerified: { readonly ageMs: number } | null;
  readonly lastFailure: {
    readonly nodeId: string;
    readonly ageMs: number;
    readonly reason: string;
  } | null;
  readonly failuresInRow: number;
  /** `ageMs` is that of the newest moment that can be restored. */
  readonly continuous?: {
    readonly ageMs: number;
    readonly intervalMs: number;
    readonly waiting: string | null;
    readonly promotedStandbyId?: string | null | undefined;
  };
}

/** Everything from which the findings follow. */
export interface HealthEvidence {
  readonly state: ClusterState;
  /** The facts of each node that has sent them. */
  readonly facts: ReadonlyMap<string, NodeFacts>;
  /** Nodes that run, but about which nothing else is known. */
  readonly unexamined: readonly string[];
  readonly reconfigurations: readonly ActiveReconfiguration[];
  /** The nodes of `--initial-cluster` that have not answered a node which is founding a cluster. */
  readonly absentFounders?: readonly string[];
  /** Null if no node tells it. */
  readonly backups: BackupState | null;
}

/** Returns whether a drain has ended. Like every member, the node still follows the meta shard. */
export function isDrained({ id, state }: ReportedNode, { shards }: ClusterState): boolean {
  const holds = (shard: ShardState): boolean =>
    shard.voters.includes(id) || (shard.id !== 0 && shard.learners.includes(id));
  return state === "draining" && !shards.some(holds);
}

/** Returns whether a member of the cluster is not up. */
export function isDown(id: string, nodes: readonly ReportedNode[]): boolean {
  return nodes.some((node) => node.id === id && !node.isUp);
}

/** Returns the number of voters that are up and have their newest data. */
export function copiesOf(
  { voters, emptyVoters }: ShardState,
  nodes: readonly ReportedNode[],
): number {
  const isOld = (id: string): boolean => nodes.some((node) => node.id === id && node.isOldCopy);
  return voters.filter((id) => !isDown(id, nodes) && !isOld(id) && !emptyVoters.includes(id))
    .length;
}
