/**
 * A node stops if the cluster has replaced, removed or banned its data directory, if its release is
 * too old for the cluster, or if its directory belongs to another cluster than its peers. It trusts
 * a peer's map only if that is newer than the last map which recorded this directory. A ban always
 * counts.
 */
import type { Hello, HelloResponse } from "../../../cluster/multiraft/interfaces/transport.ts";
import { bannedId } from "../../../cluster/sharding/ban.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { firstProcessOf } from "../../../cluster/sharding/machines.ts";
import type { NodeId } from "../../../cluster/types.ts";
import { levelObjection } from "./level-check.ts";
import { MembershipRefusal, rejoinText } from "./refusal.ts";

/** The data from which a node decides whether it must stop. */
export interface OwnView {
  readonly own: Hello;
  readonly map: ClusterMap | null;
  /** Number of nodes in `--initial-cluster`. */
  readonly founderCount: number;
  /** Whether this node has no connection to any peer, apart from its further processes. */
  readonly isAlone: boolean;
}

/**
 * Returns why this node must stop and what to do, or null. `responses` are the answers of the peers
 * to which this node is not connected.
 */
export function reasonToStop(
  view: OwnView,
  responses: readonly HelloResponse[],
): MembershipRefusal | null {
  const { clusterId } = view.own;
  const members = responses.filter(({ hello }) => hello.clusterId === clusterId);
  const foreigners = responses.filter(
    ({ hello }) => hello.clusterId !== null && hello.clusterId !== clusterId,
  );
  if (members.length > 0) {
    return lostMembership(view.own, members);
  }
  return view.isAlone
    ? otherCluster(
        view,
        foreigners.map(({ hello }) => hello),
      )
    : null;
}

/** Returns the further processes of a node. They follow it into any cluster, also a wrong one. */
export function furtherIds({ nodeId }: Hello, map: ClusterMap | null): readonly NodeId[] {
  const nodes = map?.nodes ?? [];
  return nodes.filter((node) => firstProcessOf(node, nodes) === nodeId).map(({ id }) => id);
}

/** Returns why the cluster map on this node forbids it to run, or null. */
export function reasonToStopInMap(
  own: Hello,
  admittedEpoch: number,
  map: ClusterMap,
): MembershipRefusal | null {
  const levelReason = levelObjection(own, map.featureLevel);
  if (levelReason !== null) {
    return new MembershipRefusal(levelReason);
  }
  const record = map.nodes.find(({ id }) => id === own.nodeId);
  // A new instance may first receive maps from before its admission, which do not record it yet.
  return map.epoch < admittedEpoch || record?.instanceId === own.instanceId
    ? null
    : notMemberRefusal(own, record?.instanceId ?? null);
}

/**
 * Returns whether the peer that sent this answer is connected to a process with this node's
 * instance id. If this process has no connection to the peer, another process is using a copy of
 * the data directory.
 */
export function isCopyOf(own: Hello, { record }: HelloResponse): boolean {
  return record !== null && record.instanceId === own.instanceId && record.isReachable;
}

/** Returns the message of a node that stops because another process uses a copy of its data. */
export function copyText({ nodeId, clusterId }: Hello): string {
  return (
    `another process runs as ${nodeId} of cluster ${clusterId} with a copy of this data directory: ` +
    "keep only one of them, and never start a node from a copy. To run another node here, move this directory aside"
  );
}

/**
 * Returns why this node has lost its membership, or null. Its program may be too old,
 * another instance may have replaced it, or the node was removed.
 */
function lostMembership(own: Hello, members: readonly HelloResponse[]): MembershipRefusal | null {
  const records = members.flatMap(({ record }) => record ?? []);
  // A ban counts whatever the epochs are: the lost nodes may have continued on their own.
  if (records.some(({ instanceId }) => instanceId === bannedId(own.instanceId))) {
    return new MembershipRefusal(bannedText(own), "wrong_directory");
  }
  const [newest] = records.sort((a, b) => b.epoch - a.epoch);
  const levelReason = newest === undefined ? null : levelObjection(own, newest.featureLevel);
  if (levelReason !== null) {
    return new MembershipRefusal(levelReason);
  }
  const isNewer = newest !== undefined && newest.epoch > own.recordedEpoch;
  return isNewer && newest.instanceId !== own.instanceId
    ? notMemberRefusal(own, newest.instanceId)
    : null;
}

function bannedText({ nodeId, clusterId }: Hello): string {
  return (
    `cluster ${clusterId} was recovered without ${nodeId} (flotilla recover apply), which has banned this data directory. ` +
    `It may hold writes that the cluster has lost, so move it aside. Then start ${nodeId} with an empty directory. ` +
    "To undo a mistaken recovery instead, stop all nodes that took part in it, start the banned nodes as they are, " +
    "and then start the others with empty directories"
  );
}

const keepText =
  "Keep its files until `flotilla status --wait healthy` succeeds: they may be the last copy";

function notMemberRefusal(
  { nodeId, clusterId, instanceId }: Hello,
  present: string | null,
): MembershipRefusal {
  const text =
    present === null
      ? `${nodeId} was removed from cluster ${clusterId}: this data directory must not be used any more. ${keepText}. ${rejoinText}`
      : `another data directory (instance ${present}) has replaced this one (${instanceId}) as ${nodeId} ` +
        `of cluster ${clusterId}: this one must not be used any more. Keep only the process with the new ` +
        `directory, or stop that process, move this directory aside and start again. ${keepText}`;
  return new MembershipRefusal(text, present === null ? "removed" : "wrong_directory");
}

/**
 * Returns the reason to stop if this directory belongs to another cluster than its peers, otherwise
 * null. `foreigners` are the peers that belong to another cluster. One foreigner that this node's
 * map does not list is enough to stop. Otherwise the foreigners must be more than half of the
 * founders, because a single misconfigured peer must not stop a correct node.
 */
function otherCluster(
  { own, map, founderCount }: OwnView,
  foreigners: readonly Hello[],
): MembershipRefusal | null {
  const [first] = foreigners;
  const known = new Set(map?.nodes.map(({ id }) => id) ?? own.founders.keys());
  const isMajority = foreigners.length * 2 > founderCount;
  if (first === undefined || !(isMajority || foreigners.some(({ nodeId }) => !known.has(nodeId)))) {
    return null;
  }
  const what =
    `the data directory of ${own.nodeId} belongs to cluster ${own.clusterId}, but ` +
    `${foreigners.map(({ nodeId }) => nodeId).join(", ")} of --initial-cluster to cluster ${first.clusterId}`;
  const { length } = furtherIds(own, map);
  const move = length > 0 ? "Stop all its processes, and move the whole" : "Move the";
  const text =
    known.size === 1 + length
      ? `${what}: ${own.nodeId} was once started alone. ${move} directory aside to let it join the others; ` +
        "its keys stay in that directory only. Or start it without --initial-cluster to keep it as a cluster of its own"
      : `${what}: correct --initial-cluster, or start with the --data directory of that cluster`;
  return new MembershipRefusal(
    text,
    known.size === 1 && length === 0 ? "wrong_directory" : "other",
  );
}
