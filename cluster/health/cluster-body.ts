import { firstFeatureLevel } from "../feature-level.ts";

/** The answer to GET /v1/cluster. The schema of that route explains the members. */
export type ClusterBody = Readonly<{
  /** Empty while the node does not know its cluster. */
  cluster_id: string;
  node_id: string;
  is_shared_port?: boolean;
  epoch: string;
  feature_level: number;
  /** Release 0.1.0 omits it. */
  replication_factor?: number;
  /** Release 0.3.0 and earlier ones omit it. */
  leader_zones?: readonly string[];
  recommendation?: Readonly<{ add: number; detail: string; command: string }> | null;
  restoring_backup_id?: string;
  standby?: StandbyBody;
  nodes: readonly NodeBody[];
  shards: readonly ShardBody[];
}>;

/** The progress of a standby in that answer. */
export type StandbyBody = Readonly<
  Record<"target" | "chain" | "point_at", string> &
    Record<"applied" | "applying" | "lag_ms" | "follower_silent_ms", number>
>;

/** A node in that answer. */
export type NodeBody = Readonly<
  Record<"node_id" | "http_address" | "peer_address" | "zone" | "state" | "role", string> & {
    /** Releases up to 0.3.0 omit it. */
    machine?: string;
    is_connected: boolean;
    is_banned?: boolean;
    suspicion: number;
    round_trip_ms: number | null;
    feature_level: number | null;
  }
>;

/** A shard in that answer. `local` is the replica of the node that answers. */
export type ShardBody = Readonly<
  Record<"voters" | "learners" | "empty_voters", readonly string[]> & {
    shard: number;
    namespace?: string;
    leader: string | null;
    leader_unknown_ms: number;
    local: ReplicaBody | null;
  }
>;

/** A replica in that answer. Only that of a namespace has the optional members. */
export type ReplicaBody = Readonly<
  Record<"role" | "term" | "commit_index" | "applied_index" | "revision" | "digest", string> & {
    lag_entries: Readonly<Record<string, number>>;
    used_bytes?: number;
    quota_bytes?: number;
    is_loading?: boolean;
  }
>;

const anyCluster = { cluster_id: "", node_id: "", epoch: "", feature_level: firstFeatureLevel };
const anyNode = { node_id: "", http_address: "", zone: "", role: "voter", feature_level: null };
const anyShard = { leader: null, voters: [], learners: [], empty_voters: [], local: null };

/** Reads the answer of a node of any release. Members that it lacks get their defaults. */
export function clusterBodyOf(document: Readonly<Record<string, unknown>>): ClusterBody {
  const filled = (list: unknown, defaults: object) =>
    Array.isArray(list) ? list.map((each) => ({ ...defaults, ...each })) : [];
  const nodes = filled(document["nodes"], anyNode);
  return { ...anyCluster, ...document, nodes, shards: filled(document["shards"], anyShard) };
}
