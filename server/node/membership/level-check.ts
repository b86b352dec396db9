import { type FeatureLevel, lowestServedLevel } from "../../../cluster/feature-level.ts";
import type { Hello } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { NodeRecord } from "../../../cluster/sharding/cluster-map.ts";
import { roleOf } from "../../../cluster/sharding/readers.ts";
import { MembershipRefusal } from "./refusal.ts";

/** Returns why a node cannot take part in a cluster of this feature level, or null. */
export function levelObjection(node: Hello, clusterLevel: FeatureLevel): string | null {
  const { nodeId, featureLevel } = node;
  return featureLevel >= clusterLevel
    ? null
    : `the cluster has feature level ${clusterLevel}, but ${nodeId} supports only level ${featureLevel}: ` +
        `start ${nodeId} with the same release as the other nodes and without --feature-level, see docs/upgrade.md`;
}

/** Returns why this node cannot run beside a peer, whatever their cluster's level is, or null. */
export function olderPeerObjection({ nodeId, featureLevel }: Hello): string | null {
  return featureLevel >= lowestServedLevel
    ? null
    : `${nodeId} runs at feature level ${featureLevel}, and this release needs level ${lowestServedLevel}: ` +
        "stop all nodes and then start them with this release, or first upgrade node by node to 0.8.0 without --feature-level; see docs/upgrade.md";
}

/** Throws a `MembershipRefusal` if one of these peers is too old for this node. */
export function refuseOlderPeers(peers: readonly Hello[]): void {
  const [objection] = peers.flatMap((peer) => olderPeerObjection(peer) ?? []);
  if (objection !== undefined) {
    throw new MembershipRefusal(objection);
  }
}

/** Returns why a node cannot have the role that it asks for, or null. */
export function roleObjection({ role }: Hello, record: NodeRecord): string | null {
  const recorded = roleOf(record);
  return role === undefined || role === recorded
    ? null
    : `the cluster records ${record.id} as a ${recorded}, and --role=${role} cannot change that: start it with ` +
        `--role=${recorded}. To change the role, run \`flotilla remove ${record.id}\`, and let the node join with an empty data directory`;
}
