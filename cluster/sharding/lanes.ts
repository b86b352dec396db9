import type { ClusterMap, NodeRecord } from "./cluster-map.ts";
import { machineOf, Machines } from "./machines.ts";
import { votingNodes } from "./readers.ts";

/** A data shard, as the choice of its lane sees it. */
export interface LaneItem {
  readonly weight: number;
  /** The number of its voters in each lane. */
  readonly voters: readonly number[];
  /** The machine of its preferred leader. */
  readonly leader: string;
}

/**
 * Returns the active nodes of each lane, if every lane can hold whole shards and as many as the
 * others. For that, all machines must be in the same lanes, and be enough for the replication
 * factor. Otherwise, or with only one lane, returns an empty list. A first placement copies
 * nothing, so it can take the ranks of any nodes as their lanes.
 */
export function wholeLanes(
  map: Pick<ClusterMap, "nodes" | "replicationFactor">,
  by: "laneOf" | "rankOf" = "laneOf",
): readonly (readonly NodeRecord[])[] {
  const [nodes, machines] = [votingNodes(map), new Machines(map)];
  const lanes = [...Map.groupBy(nodes, ({ id }) => machines[by](id)).values()];
  // A voter that changes its lane must stay in its zone.
  const { size } = new Set(nodes.map((node) => `${machineOf(node)} ${node.zone}`));
  const isWhole = (lane: readonly NodeRecord[]): boolean =>
    lane.length === size && new Set(lane.map(machineOf)).size === size;
  return lanes.length > 1 && size >= map.replicationFactor && lanes.every(isWhole) ? lanes : [];
}

/**
 * Divides shards among `count` lanes, whose numbers of shards then differ by at most one. A shard
 * goes where most of its voters are, unless that lane is full.
 */
export function* fillLanes<T extends LaneItem>(
  items: readonly T[],
  count: number,
): Generator<undefined, readonly Set<T>[], undefined> {
  const lanes = Array.from({ length: count }, () => {
    return { items: new Set<T>(), weight: 0, leaders: new Map<string, number>() };
  });
  type Lane = (typeof lanes)[number];
  const share = Math.floor(items.length / count);
  let extras = items.length % count;
  const rest = new Set(items);
  const canTakeShard = ({ items: { size } }: Lane): boolean => size < share + Math.min(1, extras);
  const put = (item: T, lane: Lane): void => {
    extras -= Number(lane.items.size === share);
    lane.items.add(item);
    lane.weight += item.weight;
    lane.leaders.set(item.leader, (lane.leaders.get(item.leader) ?? 0) + 1);
    rest.delete(item);
  };
  const most = Math.max(0, ...items.map(({ voters }) => Math.max(...voters)));
  for (let present = most; present > 0; present--) {
    for (const item of rest) {
      const lane = lanes.find((each, at) => item.voters[at] === present && canTakeShard(each));
      if (lane !== undefined) {
        put(item, lane);
      }
    }
    yield;
  }
  for (const item of [...rest].sort((a, b) => b.weight - a.weight)) {
    const led = ({ leaders }: Lane): number => leaders.get(item.leader) ?? 0;
    const isBetter = (a: Lane, b: Lane): boolean => (a.weight - b.weight || led(a) - led(b)) < 0;
    const best = lanes.filter(canTakeShard).reduce((a, b) => (isBetter(b, a) ? b : a));
    put(item, best);
  }
  return lanes.map((lane) => lane.items);
}
