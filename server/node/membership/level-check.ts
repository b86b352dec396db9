import { type FeatureLevel, featureLevels, hasFeature } from "../../../cluster/feature-level.ts";
import type { Hello } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { NodeRecord } from "../../../cluster/sharding/cluster-map.ts";
import { roleOf } from "../../../cluster/sharding/readers.ts";

/** Returns why a node cannot take part in a cluster of this feature level, or null. */
export function levelObjection(node: Hello, clusterLevel: FeatureLevel): string | null {
  const { nodeId, featureLevel } = node;
  return featureLevel >= clusterLevel
    ? null
    : `the cluster has feature level ${clusterLevel}, but ${nodeId} supports only level ${featureLevel}: ` +
        `start ${nodeId} with the same release as the other nodes and without --feature-level, see docs/upgrade.md`;
}

/** Returns why a node that asks to be a reader cannot join a cluster of this level, or null. */
export function readerObjection({ role }: Hello, clusterLevel: FeatureLevel): string | null {
  return role !== "reader" || hasFeature(clusterLevel, "readers")
    ? null
    : `a reader needs feature level ${featureLevels.readers}, but the cluster has level ${clusterLevel}: ` +
        "upgrade all nodes first, see docs/upgrade.md";
}

/** Returns why a node cannot have the role that it asks for, or null. */
export function roleObjection({ role }: Hello, record: NodeRecord): string | null {
  const recorded = roleOf(record);
  return role === undefined || role === recorded
    ? null
    : `the cluster records ${record.id} as a ${recorded}, and --role=${role} cannot change that: start it with ` +
        `--role=${recorded}. To change the role, run \`flotilla remove ${record.id}\`, and let the node join with an empty data directory`;
}
