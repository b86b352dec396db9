import type { clusterSchema } from "../documents/cluster.ts";
import type { Static } from "../documents/schema.ts";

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

/** Reads that answer. Any other JSON, as from a proxy, gives a node that knows no cluster. */
export function clusterBodyOf(document: Readonly<Record<string, unknown>>): ClusterBody {
  const listOf = (list: unknown) => (Array.isArray(list) ? list : []);
  const lists: Partial<ClusterBody> = {
    nodes: listOf(document["nodes"]),
    shards: listOf(document["shards"]),
  };
  return { cluster_id: "", node_id: "", epoch: "", ...document, ...lists } as ClusterBody;
}
