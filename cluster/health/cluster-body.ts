import type { clusterSchema } from "../documents/cluster.ts";
import type { Static } from "../documents/schema.ts";
import { firstFeatureLevel } from "../feature-level.ts";

/** The answer to GET /v1/cluster. */
export type ClusterBody = Static<typeof clusterSchema>;

/** The progress of a standby in that answer. */
export type StandbyBody = NonNullable<ClusterBody["standby"]>;

/** A node in that answer. */
export type NodeBody = ClusterBody["nodes"][number];

/** A shard in that answer. `local` is the replica of the node that answers. */
export type ShardBody = ClusterBody["shards"][number];

/** A replica in that answer. Only that of a namespace has the optional members. */
export type ReplicaBody = NonNullable<ShardBody["local"]>;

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
