import { metaShard, type NodeId, type ShardId } from "../types.ts";
import type { Sliced } from "./arc-plan.ts";
import type { PlacedMap } from "./balance-plan.ts";
import type { ShardRecord, ShardReplicas } from "./cluster-map.ts";
import { Machines } from "./machines.ts";
import { metaVotersMax } from "./placement.ts";
import { votingNodes } from "./readers.ts";
import type { ReplicaMove } from "./reconfiguration.ts";
import { NodeChooser } from "./replacement.ts";
import { hasKeys, isUnfilled } from "./shard-changes.ts";

/* Plans the moves that make groups larger or smaller. Each group changes in one move. */

/** Moves, and the shards that cannot grow because too few nodes can take a replica. */
export interface SizePlan {
  readonly moves: readonly ReplicaMove[];
  readonly stuck: readonly ShardReplicas[];
}

/** The state of the nodes, as a plan sees it. */
export interface PlacementHealth {
  /** Returns whether a node can take replicas now. */
  readonly mayTake: (id: NodeId) => boolean;
  /** Returns whether a voter does not take part in its group. */
  readonly isDown: (shard: ShardId, id: NodeId) => boolean;
}

/**
 * Returns the number of voters that a new shard needs before it gets keys. It is as many as the
 * other shards have, even if nodes are down now, so that no key loses a copy by moving.
 */
export function newGroupSize(map: PlacedMap): number {
  const sizes = map.shards.filter(hasKeys).map(({ voters }) => voters.length);
  return Math.min(map.replicationFactor, Math.max(...sizes));
}

/** Chooses the first voter of each of `count` new shards. Empty if no node can take one. */
export function* planFirstVoters(
  map: PlacedMap,
  count: number,
  { mayTake }: Pick<PlacementHealth, "mayTake">,
): Sliced<readonly NodeId[]> {
  // Taking turns spreads the preferred leaders. The other voters then go to the emptiest nodes.
  const firsts = Map.groupBy(map.shards.slice(1), ({ voters }) => voters[0]);
  const places = votingNodes(map)
    .filter(({ id }) => mayTake(id))
    .map(({ id }) => ({ id, count: firsts.get(id)?.length ?? 0 }));
  const chosen: NodeId[] = [];
  while (chosen.length < count && places.length > 0) {
    const emptiest = places.reduce((a, b) => (b.count < a.count ? b : a));
    emptiest.count += 1;
    chosen.push(emptiest.id);
    yield;
  }
  return chosen;
}

/** Plans the moves that give each of `shards` at least `size` voters, spread over the zones. */
export function* planGrowth(
  map: PlacedMap,
  shards: readonly ShardReplicas[],
  size: number,
  { mayTake }: Pick<PlacementHealth, "mayTake">,
): Sliced<SizePlan> {
  yield;
  const places = new NodeChooser(map, [], mayTake);
  yield;
  const moves: ReplicaMove[] = [];
  const stuck: ShardReplicas[] = [];
  for (const shard of shards.filter(({ voters }) => voters.length < size)) {
    const to: NodeId[] = [];
    for (let count = shard.voters.length; count < size; count++) {
      const place = places.take({ ...shard, voters: [...shard.voters, ...to] }, null, size);
      if (place !== null) {
        to.push(place);
      }
    }
    if (shard.voters.length + to.length === size) {
      moves.push({ shard: shard.id, from: [], to });
    } else {
      stuck.push(shard);
    }
    yield;
  }
  return { moves, stuck };
}

/**
 * Plans the moves that give every data shard as many voters as the replication factor says.
 *
 * The meta shard has up to seven voters at any factor. It grows if it has fewer than the factor.
 * If `isLowering`, it loses its dead voters in pairs, down to the factor or to three.
 */
export function* planResize(
  map: PlacedMap,
  isLowering: boolean,
  health: PlacementHealth,
): Sliced<SizePlan> {
  const factor = map.replicationFactor;
  const data = map.shards.filter(({ id }) => id !== metaShard);
  // Backups and transactions still need a retired shard. The reconfiguration of a new shard
  // enlarges that one.
  const used = data.filter((shard) => !isUnfilled(shard));
  const growth = yield* planGrowth(map, used, factor, health);
  const moves = [...growth.moves];
  const leaving = new LeavingVoterChooser(map, health);
  for (const shard of data.filter(({ voters }) => voters.length > factor)) {
    moves.push(leaving.choose(shard, shard.voters.length - factor));
    yield;
  }
  for (const meta of map.shards.filter(({ id }) => id === metaShard)) {
    const { moves: growing } = yield* planGrowth(map, [meta], factor - 1 + (factor % 2), health);
    const down = meta.voters.filter((id) => health.isDown(metaShard, id)).length;
    const pairs = Math.floor(Math.min(down, meta.voters.length - Math.max(3, factor)) / 2);
    moves.unshift(...(isLowering && pairs > 0 ? [leaving.choose(meta, 2 * pairs)] : growing));
  }
  return { moves, stuck: growth.stuck };
}

/** Returns whether a move leaves a group with the size that `planResize` wants now. */
export function fitsFactor(map: PlacedMap, shard: ShardReplicas, size: number): boolean {
  return shard.id === metaShard
    ? size % 2 === 1 && size >= 3 && size <= metaVotersMax
    : size === map.replicationFactor;
}

/** Returns whether a move removes a live voter and keeps one that is down. */
export function keepsDeadVoter(
  { id: shard, voters }: ShardReplicas,
  { from, to }: ReplicaMove,
  { isDown }: Pick<PlacementHealth, "isDown">,
): boolean {
  return (
    to.length === 0 &&
    from.some((id) => !isDown(shard, id)) &&
    voters.some((id) => !from.includes(id) && isDown(shard, id))
  );
}

/** Chooses the voters that leave groups, and counts the voters that remain on each node. */
class LeavingVoterChooser {
  readonly #health: PlacementHealth;
  readonly #machines: Machines;
  readonly #zones: ReadonlyMap<NodeId, string>;
  readonly #active: ReadonlySet<NodeId>;
  readonly #counts = new Map<NodeId, number>();

  constructor(map: PlacedMap, health: PlacementHealth) {
    this.#health = health;
    this.#machines = new Machines(map);
    this.#zones = new Map(map.nodes.map(({ id, zone }) => [id, zone]));
    this.#active = new Set(votingNodes(map).map(({ id }) => id));
    map.shards.forEach(({ voters }) => voters.forEach((id) => this.#count(id, 1)));
  }

  /**
   * Dead voters leave first, then those of crowded machines, of draining nodes, of crowded zones
   * and of full nodes.
   */
  choose({ id: shard, voters }: ShardRecord, count: number): ReplicaMove {
    const staying = [...voters];
    const urgency = (id: NodeId): number =>
      this.#health.isDown(shard, id)
        ? 2 * voters.length + 2
        : 2 * this.#machines.countOnMachine(staying, id) + Number(!this.#active.has(id));
    const crowd = (id: NodeId): number =>
      staying.filter((other) => this.#zones.get(other) === this.#zones.get(id)).length;
    const lead = (a: NodeId, b: NodeId): number =>
      urgency(a) - urgency(b) || crowd(a) - crowd(b) || this.#count(a, 0) - this.#count(b, 0);
    while (staying.length > voters.length - count) {
      const next = staying.reduce((a, b) => (lead(a, b) > 0 ? a : b));
      staying.splice(staying.indexOf(next), 1);
      this.#count(next, -1);
    }
    return { shard, from: voters.filter((id) => !staying.includes(id)), to: [] };
  }

  #count(id: NodeId, change: number): number {
    const count = (this.#counts.get(id) ?? 0) + change;
    this.#counts.set(id, count);
    return count;
  }
}
