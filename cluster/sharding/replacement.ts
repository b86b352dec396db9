import { metaShard, type NodeId, type ShardId } from "../types.ts";
import type { ClusterMap, NodeRecord, ShardRecord, ShardReplicas } from "./cluster-map.ts";
import { Machines } from "./machines.ts";
import { votingNodes } from "./readers.ts";
import type { ReplicaMove } from "./reconfiguration.ts";

/** The moves that free a node of its replicas, and the shards that have to wait. */
export interface LeavingPlan {
  readonly moves: readonly ReplicaMove[];
  /** Shards whose replica must stay on the node, because no other node can take it. */
  readonly stuck: readonly ShardRecord[];
}

/**
 * Plans how the voters of a node move to other nodes, one for one.
 *
 * The new node has no replica of the shard yet, and the machine rule allows it. Machines and zones
 * with few replicas of the shard are preferred, then the lane of the shard, then nodes with few
 * voters. `begun` are moves of other plans that have not ended. This plan takes their new voters
 * into account, and skips the replicas that they already move.
 *
 * @param mayTake returns whether a node can take replicas now
 * @param failed moves that were given up. Their new nodes are chosen only if there is no other.
 */
export function planLeaving(
  map: Pick<ClusterMap, "nodes" | "shards" | "replicationFactor">,
  leaving: NodeId,
  begun: readonly ReplicaMove[],
  mayTake: (id: NodeId) => boolean,
  failed: readonly ReplicaMove[] = [],
): LeavingPlan {
  const places = new NodeChooser(map, begun, mayTake, failed);
  const fit = votingNodes(map).filter(({ id }) => mayTake(id));
  const isFit = (id: NodeId): boolean => fit.some((node) => node.id === id);
  const moves: ReplicaMove[] = [];
  const stuck: ShardRecord[] = [];
  const busy = new Set(
    begun.filter(({ from }) => from.includes(leaving)).map(({ shard }) => shard),
  );
  for (const shard of map.shards) {
    if (!shard.voters.includes(leaving) || busy.has(shard.id)) {
      continue;
    }
    const place = places.take(shard, leaving);
    const move =
      place === null
        ? shrink(shard, leaving, map.replicationFactor, isFit, places.machines)
        : { from: [leaving], to: [place] };
    if (move === null) {
      stuck.push(shard);
    } else {
      moves.push({ shard: shard.id, ...move });
    }
  }
  return { moves, stuck };
}

/**
 * Returns a move that makes a group smaller without making the cluster weaker, or null. Four voters
 * tolerate as many failures as three. But a data shard keeps the copies that the factor demands.
 *
 * The meta shard has a voter on every node of a small cluster. It may shrink to three voters. If
 * the data shards have fewer than three replicas, it may shrink to one. The number of remaining
 * voters is always odd. If a second voter must leave for that, one that is not fit is preferred,
 * then one of a crowded machine. The remaining voters must not crowd a machine that was in order.
 */
function shrink(
  shard: ShardRecord,
  leaving: NodeId,
  replicationFactor: number,
  isFit: (id: NodeId) => boolean,
  machines: Machines,
): Omit<ReplicaMove, "shard"> | null {
  const others = shard.voters.filter((id) => id !== leaving);
  const byCrowd = others.toSorted(
    (a, b) => machines.countOnMachine(others, a) - machines.countOnMachine(others, b),
  );
  const second = byCrowd.findLast((id) => !isFit(id)) ?? byCrowd.at(-1) ?? leaving;
  const count = spareVoterCount(shard, replicationFactor);
  const from = [leaving, second].slice(0, count);
  const before = machines.crowded(shard.voters);
  const after = machines.crowded(others.filter((id) => !from.includes(id)));
  return count > 0 && after.every((id) => before.includes(id)) ? { from, to: [] } : null;
}

/** Returns how many voters may leave a group together without a successor. See `shrink`. */
export function spareVoterCount({ id, voters }: ShardReplicas, replicationFactor: number): number {
  const isMeta = id === metaShard;
  const metaVotersMin = replicationFactor < 3 ? 1 : 3;
  const votersMin = isMeta ? metaVotersMin : Math.max(3, replicationFactor);
  if (voters.length <= votersMin) {
    return 0;
  }
  if (voters.length % 2 === 0) {
    return 1;
  }
  return isMeta ? 2 : 0;
}

/** Says what an operator must add so that a group of `size` voters can place another voter. */
export function capacityAdvice(
  map: Pick<ClusterMap, "nodes">,
  voters: readonly NodeId[],
  size: number,
): "add a node" | "add a machine" {
  const machines = new Machines(map);
  const active = votingNodes(map).map(({ id }) => id);
  const isFull = (id: NodeId): boolean =>
    machines.countOnMachine(active, id) > machines.limit(size);
  return active.some((id) => !voters.includes(id) && isFull(id)) ? "add a machine" : "add a node";
}

/** Chooses nodes for replicas, and counts the replicas that it has placed. */
export class NodeChooser {
  readonly machines: Machines;
  readonly #begun: ReadonlyMap<ShardId, readonly ReplicaMove[]>;
  readonly #nodes: readonly NodeRecord[];
  readonly #zones: ReadonlyMap<NodeId, string>;
  readonly #counts = new Map<NodeId, number>();
  readonly #failed: ReadonlyMap<ShardId, readonly ReplicaMove[]>;

  /** The parameters are those of `planLeaving`. */
  constructor(
    map: Pick<ClusterMap, "nodes" | "shards">,
    begun: readonly ReplicaMove[],
    mayTake: (id: NodeId) => boolean,
    failed: readonly ReplicaMove[] = [],
  ) {
    this.machines = new Machines(map);
    this.#begun = Map.groupBy(begun, ({ shard }) => shard);
    this.#failed = Map.groupBy(failed, ({ shard }) => shard);
    this.#nodes = votingNodes(map).filter(({ id }) => mayTake(id));
    this.#zones = new Map(map.nodes.map(({ id, zone }) => [id, zone]));
    const placed = map.shards.flatMap(({ voters }) => voters);
    for (const id of [...placed, ...begun.flatMap(({ to }) => to)]) {
      this.#counts.set(id, this.#countOf(id) + 1);
    }
  }

  /**
   * Returns the best node for the replica on `leaving` or for a new one, or null. `size` is the
   * number of voters that the group has in the end.
   */
  take(shard: ShardReplicas, leaving: NodeId | null, size = shard.voters.length): NodeId | null {
    const { machines } = this;
    const from = leaving === null ? [] : [leaving];
    // A move that has begun may be taken back, so its old voters still count.
    const old = this.#begun.get(shard.id)?.flatMap((move) => move.from) ?? [];
    const present = [...new Set([...shard.voters, ...old])];
    const staying = shard.voters.filter((id) => id !== leaving);
    const crowd = (zone: string): number =>
      staying.filter((id) => this.#zones.get(id) === zone).length;
    const failures = (id: NodeId): number =>
      this.#failed.get(shard.id)?.filter(({ to }) => to.includes(id)).length ?? 0;
    const [best] = this.#nodes
      .filter(({ id }) => !shard.voters.includes(id))
      .filter(({ id }) => machines.allows(present, { from, to: [id] }, size))
      .map(({ id, zone }) => {
        const onMachine = machines.countOnMachine(staying, id);
        const inLane = machines.countInLane(staying, id);
        return { id, onMachine, inZone: crowd(zone), inLane };
      })
      .sort(
        (a, b) =>
          failures(a.id) - failures(b.id) ||
          a.onMachine - b.onMachine ||
          a.inZone - b.inZone ||
          b.inLane - a.inLane ||
          this.#countOf(a.id) - this.#countOf(b.id) ||
          (a.id < b.id ? -1 : 1),
      );
    if (best === undefined) {
      return null;
    }
    this.#counts.set(best.id, this.#countOf(best.id) + 1);
    return best.id;
  }

  #countOf(id: NodeId): number {
    return this.#counts.get(id) ?? 0;
  }
}

/**
 * Returns the nodes that should have the replicas of a shard after a move. A new voter takes the
 * position of the old voter in the list, so the preferred leaders stay spread. Every node without a
 * voter of the meta shard has a learner of it.
 */
export function afterMove(
  map: Pick<ClusterMap, "nodes">,
  { id, voters, learners }: ShardReplicas,
  { from, to }: Pick<ReplicaMove, "from" | "to">,
): ShardReplicas {
  const replaced = voters.flatMap((voter) => {
    const at = from.indexOf(voter);
    return at < 0 ? [voter] : to.slice(at, at + 1);
  });
  const next = [...replaced, ...to.slice(from.length)];
  const others = id === metaShard ? map.nodes.map((node) => node.id) : learners;
  return { id, voters: next, learners: others.filter((other) => !next.includes(other)) };
}
