import { metaShard, type NodeId } from "../types.ts";
import { assign } from "./assignment.ts";
import type { ClusterMap, NodeRecord, ShardRecord, ShardReplicas } from "./cluster-map.ts";
import { wholeLanes } from "./lanes.ts";
import { machineOf, Machines } from "./machines.ts";
import { votingNodes } from "./readers.ts";

/**
 * Maximum number of voters of the meta shard. All other nodes have learners of it, so that every
 * node can read the cluster map locally.
 */
export const metaVotersMax = 7;

/**
 * Returns how many voters the meta shard may get. Beyond three and the replication factor, further
 * voters help only if they are on further machines.
 */
export function metaVotersWanted(map: Pick<ClusterMap, "nodes" | "replicationFactor">): number {
  const machines = new Set(votingNodes(map).map(machineOf));
  return Math.min(metaVotersMax, Math.max(3, machines.size, map.replicationFactor));
}

/**
 * Plans the places of all replicas on the `active` nodes of a valid map. It has these goals, most
 * important first:
 * - Each shard has as many voters as the replication factor requires. With fewer nodes, each node
 *   has a voter. A node never has two replicas of a shard.
 * - No machine has more voters of a shard than it must. With whole lanes, the shards are dealt out
 *   to them. Otherwise only the first nodes of each machine get voters, and the balancer goes on.
 * - The voters of a shard are spread over the zones as evenly as possible.
 * - The nodes hold equally many voters, as far as the zones allow.
 * - As few voters as possible move. A map that meets the other goals is not changed.
 * - Preferred leaders (the first voter of each shard) are spread evenly too, with the fewest
 *   changes.
 *
 * Learners of data shards stay in place, unless their node is no longer active or becomes a voter.
 * If no node is active, nothing moves.
 *
 * Use it for new clusters only. In a running cluster, a shard would get fewer voters when few nodes
 * are active. Reconfigurations move replicas one for one instead (replacement.ts).
 *
 * @param metaVoters maximum number of voters of the meta shard
 */
export function planPlacement(
  map: Pick<ClusterMap, "nodes" | "shards" | "replicationFactor">,
  metaVoters = metaVotersMax,
): readonly ShardReplicas[] {
  const nodes = votingNodes(map);
  if (nodes.length === 0) {
    return map.shards.map(({ id, voters, learners }) => ({ id, voters, learners }));
  }
  const meta = map.shards.filter((shard) => shard.id === metaShard);
  const data = map.shards.filter((shard) => shard.id !== metaShard);
  const ids = nodes.map((node) => node.id);
  const [machines, lanes] = [new Machines(map), wholeLanes(map, "rankOf")];
  const firstNodes = (size: number): readonly NodeRecord[] =>
    nodes.filter(({ id }) => machines.rankOf(id) < machines.limit(size));
  const groups = lanes.length > 0 ? lanes : [firstNodes(map.replicationFactor)];
  const placed = groups.flatMap((group, lane) => {
    const own = data.filter((_, at) => at % groups.length === lane);
    return place(own, group, map.replicationFactor);
  });
  return [
    ...place(meta, firstNodes(metaVoters), metaVoters).map((shard) => {
      return { ...shard, learners: ids.filter((id) => !shard.voters.includes(id)) };
    }),
    ...placed.sort((a, b) => a.id - b.id),
  ];
}

/**
 * Chooses the voters of each shard and its preferred leader. A shard gets `copies` voters, or one
 * per node if there are fewer nodes.
 */
function place(
  shards: readonly ShardRecord[],
  nodes: readonly NodeRecord[],
  copies: number,
): readonly ShardReplicas[] {
  const indexOf = new Map(nodes.map((node, index) => [node.id, index]));
  const zoneNames = [...new Set(nodes.map((node) => node.zone))];
  const voters = assign({
    copies: shards.map(() => Math.min(copies, nodes.length)),
    zones: nodes.map((node) => zoneNames.indexOf(node.zone)),
    current: shards.map((shard) => indexesOf(shard.voters, indexOf)),
    allowed: null,
  });
  const leaders = assign({
    copies: shards.map(() => 1),
    zones: nodes.map(() => 0),
    current: shards.map((shard) => indexesOf(shard.voters.slice(0, 1), indexOf)),
    allowed: voters,
  });
  return shards.map((shard, index) => {
    const places = voters[index] ?? new Set();
    const chosen = nodes.filter((_, node) => places.has(node)).map((node) => node.id);
    const first = nodes.find((_, node) => leaders[index]?.has(node))?.id;
    const learners = shard.learners.filter((id) => indexOf.has(id) && !chosen.includes(id));
    const rest = chosen.filter((id) => id !== first);
    return { id: shard.id, voters: first === undefined ? rest : [first, ...rest], learners };
  });
}

function indexesOf(
  ids: readonly NodeId[],
  indexOf: ReadonlyMap<NodeId, number>,
): ReadonlySet<number> {
  return new Set(ids.flatMap((id) => indexOf.get(id) ?? []));
}
