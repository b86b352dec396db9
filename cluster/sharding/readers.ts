import { metaShard } from "../types.ts";
import type { ClusterMap, NodeRecord, ShardRecord } from "./cluster-map.ts";

/** The role of a node. A `voter` can hold votes. A `reader` has a learner of every shard. */
export type NodeRole = "voter" | "reader";

/** Returns whether a node is a reader: it receives every shard and never votes. */
export function isReader({ role }: Pick<NodeRecord, "role">): boolean {
  return role === "reader";
}

/** Returns the role of a node. */
export function roleOf(node: Pick<NodeRecord, "role">): NodeRole {
  return node.role ?? "voter";
}

/** Returns the nodes that can take voters: the active nodes that are not readers. */
export function votingNodes({ nodes }: Pick<ClusterMap, "nodes">): readonly NodeRecord[] {
  return nodes.filter((node) => node.state === "active" && !isReader(node));
}

/**
 * Returns the shards with the learners that the readers of the map must have. `changeMap` calls it
 * after every change, so no other code places these learners.
 *
 * An active reader has a learner of every shard. A draining reader has no learner of a data shard.
 * A shard gets its learners when it is born. A dead reader keeps its learners,
 * so that it continues with its data when it returns.
 */
export function withReaders(map: Pick<ClusterMap, "nodes" | "shards">): readonly ShardRecord[] {
  const readers = map.nodes.filter(isReader);
  if (readers.length === 0) {
    return map.shards;
  }
  const active = readers.filter(({ state }) => state === "active").map(({ id }) => id);
  const drained = readers.filter(({ state }) => state === "draining").map(({ id }) => id);
  return map.shards.map((shard) => {
    if (shard.bornOn !== undefined) {
      return shard;
    }
    const kept = shard.learners.filter((id) => shard.id === metaShard || !drained.includes(id));
    const added = active.filter((id) => !kept.includes(id) && !shard.voters.includes(id));
    const isSame = added.length === 0 && kept.length === shard.learners.length;
    return isSame ? shard : { ...shard, learners: [...kept, ...added] };
  });
}
