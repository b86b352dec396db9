import { metaShard, type NodeId, type ShardId } from "../types.ts";
import type { ClusterMap, ShardRecord } from "./cluster-map.ts";
import type { ReplicaMove } from "./jobs.ts";
import { metaVotersMax } from "./placement.ts";
import { votingNodes } from "./readers.ts";

/** The parts of a cluster map on which a plan depends. */
export type PlacedMap = Pick<ClusterMap, "nodes" | "shards" | "replicationFactor">;

/** An active node with the replicas that the plan places on it. */
interface Place {
  readonly id: NodeId;
  readonly zone: number;
  /** Data shards that the plan may move away from this node. */
  readonly items: Set<Item>;
  /** Number of voters of data shards, including shards that the plan does not change. */
  count: number;
  /** Sum of the weights of the voters that `count` includes. */
  weight: number;
  /** Whether no other node can take a replica from this node. */
  isStuck: boolean;
}

/** A shard with its planned voters on active nodes. */
interface Item {
  readonly shard: ShardRecord;
  readonly weight: number;
  readonly places: Set<Place>;
  /** Number of voters in each zone. */
  readonly zones: number[];
  /**
   * Whether the only replica of the shard stays where it is until more nodes join. If the only
   * replicas of several shards were on different nodes, the loss of any of these nodes would lose
   * data.
   */
  isPinned: boolean;
}

/**
 * Two nodes exchange shards if their amounts of data differ by more than this fraction of the
 * average amount.
 */
const toleratedDifference = 0.15;

/** The planned places of all replicas, while `planBalance` improves them step by step. */
export class BalancePlan {
  /** Shards that the plan may change. */
  readonly items: readonly Item[];
  readonly #places: readonly Place[];
  readonly #factor: number;

  constructor(map: PlacedMap, weightOf: (shard: ShardId) => number, busy: ReadonlySet<ShardId>) {
    const nodes = votingNodes(map);
    const zones = [...new Set(nodes.map(({ zone }) => zone))];
    this.#factor = map.replicationFactor;
    this.#places = nodes.map(({ id, zone }) => {
      const zoneIndex = zones.indexOf(zone);
      return { id, zone: zoneIndex, items: new Set(), count: 0, weight: 0, isStuck: false };
    });
    const byId = new Map(this.#places.map((place) => [place.id, place]));
    const items = map.shards.map((shard): Item => {
      const weight = Math.max(0, weightOf(shard.id));
      return { shard, weight, places: new Set(), zones: zones.map(() => 0), isPinned: false };
    });
    for (const item of items) {
      for (const id of item.shard.voters) {
        const place = byId.get(id);
        if (place !== undefined) {
          put(item, place);
        }
      }
      if (busy.has(item.shard.id)) {
        item.places.forEach((place) => place.items.delete(item));
      }
    }
    this.items = items.filter(({ shard }) => !busy.has(shard.id));
  }

  /** Adds voters to a group that is smaller than it should be. */
  grow(item: Item): void {
    const { shard } = item;
    const factor = shard.id === metaShard ? metaVotersMax : this.#factor;
    const possible = Math.min(factor, this.#places.length);
    // An even number of voters tolerates no more failures than the odd number below it.
    const isTooMany = possible % 2 === 0 && (possible < factor || shard.id === metaShard);
    const missing = possible - (isTooMany ? 1 : 0) - shard.voters.length;
    for (let added = 0; added < missing; added++) {
      const place = this.#emptiest(item, () => true);
      if (place !== undefined) {
        put(item, place);
      }
    }
    item.isPinned = item.places.size === 1 && factor > 1;
  }

  /** Moves voters of a shard from crowded zones to zones that have fewer of them. */
  spreadOverZones(item: Item): void {
    for (;;) {
      const crowded = Math.max(...item.zones);
      const place = this.#emptiest(item, ({ zone }) => (item.zones[zone] ?? 0) + 1 < crowded);
      const [fullest] = [...item.places]
        .filter(({ zone }) => item.zones[zone] === crowded)
        .sort((a, b) => b.count - a.count);
      if (place === undefined || fullest === undefined) {
        return;
      }
      take(item, fullest);
      put(item, place);
    }
  }

  /**
   * Takes one replica from a node that has too many. If no node with fewer replicas can take it
   * directly, moves one replica along each step of a chain of nodes. Returns false if nothing can
   * be improved.
   */
  evenCounts(): boolean {
    const [giver] = this.#places
      .filter(({ isStuck }) => !isStuck)
      .sort((a, b) => b.count - a.count);
    const fewest = Math.min(...this.#places.map(({ count }) => count));
    if (giver === undefined || giver.count - fewest < 2) {
      return false;
    }
    const path = this.#pathFrom(giver);
    const areMoved = path.map(([from, to]) => this.#move(from, to));
    giver.isStuck = path.length === 0 || areMoved.includes(false);
    return true;
  }

  /**
   * Exchanges two replicas between the node with the most data and another node. Returns false if
   * both nodes have about the same amount of data, or if no exchange helps.
   */
  exchange(): boolean {
    const sorted = [...this.#places].sort((a, b) => b.weight - a.weight);
    const [heavy] = sorted;
    const tolerated = toleratedDifference * this.#meanWeight;
    for (const light of sorted.reverse()) {
      const gap = heavy === undefined ? 0 : heavy.weight - light.weight;
      if (heavy === undefined || gap <= tolerated) {
        return false;
      }
      let best: readonly [Item, Item] | null = null;
      // An exchange that moves half of the gap makes both nodes equal. `error` is the difference
      // from half of the gap. Exchanges that gain too little are not worth the transfers.
      let bestError = gap / 2 - tolerated / 4;
      const returned = [...light.items].filter((item) => isMovable(item, light, heavy));
      for (const given of heavy.items) {
        for (const item of isMovable(given, heavy, light) ? returned : []) {
          const error = Math.abs(given.weight - item.weight - gap / 2);
          if (error < bestError) {
            best = [given, item];
            bestError = error;
          }
        }
      }
      if (best !== null) {
        const [given, item] = best;
        take(given, heavy);
        put(given, light);
        take(item, light);
        put(item, heavy);
        return true;
      }
    }
    return false;
  }

  /** Returns the moves that lead from the current placement to the planned placement. */
  moves(): readonly ReplicaMove[] {
    const growing: ReplicaMove[] = [];
    const moving: ReplicaMove[] = [];
    const known = new Set(this.#places.map(({ id }) => id));
    for (const { shard, places } of this.items) {
      const planned = [...places].map(({ id }) => id);
      const from = shard.voters.filter((id) => known.has(id) && !planned.includes(id));
      const to = planned.filter((id) => !shard.voters.includes(id));
      if (to.length > from.length) {
        growing.push({ shard: shard.id, from: [], to: to.splice(from.length).sort() });
      }
      from.forEach((id, at) => {
        moving.push({ shard: shard.id, from: [id], to: to.slice(at, at + 1) });
      });
    }
    return [...growing, ...moving];
  }

  get #meanWeight(): number {
    return this.#places.reduce((sum, { weight }) => sum + weight, 0) / this.#places.length;
  }

  /** Returns the best node for another voter of a shard. */
  #emptiest(item: Item, isAllowed: (place: Place) => boolean): Place | undefined {
    const crowd = ({ zone }: Place): number => item.zones[zone] ?? 0;
    const [best] = this.#places
      .filter((place) => !item.places.has(place) && isAllowed(place))
      .sort((a, b) => crowd(a) - crowd(b) || a.count - b.count || (a.id < b.id ? -1 : 1));
    return best;
  }

  /**
   * Returns the shortest path to a node with at least two fewer replicas, as pairs of nodes. Each
   * pair can move a replica from the first node to the second. Empty if there is no path.
   */
  #pathFrom(giver: Place): readonly (readonly [Place, Place])[] {
    const previous = new Map<Place, Place | null>([[giver, null]]);
    const queue = [giver];
    const takers = [...this.#places].sort((a, b) => a.count - b.count);
    for (const from of queue) {
      for (const to of takers) {
        if (previous.has(to) || ![...from.items].some((item) => isMovable(item, from, to))) {
          continue;
        }
        previous.set(to, from);
        queue.push(to);
        if (giver.count - to.count >= 2) {
          return pathTo(to, previous);
        }
      }
    }
    return [];
  }

  /**
   * Moves one replica between two nodes. Prefers a shard whose size brings the receiving node
   * closer to its share of the data. Avoids shards that the plan has already changed, and replicas
   * of preferred leaders. Returns false if no replica can move.
   */
  #move(from: Place, to: Place): boolean {
    const meanCount = this.#places.reduce((sum, { count }) => sum + count, 0) / this.#places.length;
    const missing = Math.max(1, Math.floor(meanCount) - to.count);
    const wanted = (this.#meanWeight - to.weight) / missing;
    const unit = this.#meanWeight / Math.max(1, meanCount) || 1;
    let best: Item | null = null;
    let bestCost = Infinity;
    for (const item of from.items) {
      const { voters } = item.shard;
      const cost =
        Math.abs(item.weight - wanted) / unit +
        (voters.includes(from.id) ? 0 : 4) +
        (voters[0] === from.id ? 0.1 : 0) +
        (voters.every((id) => [...item.places].some((place) => place.id === id)) ? 0 : 2);
      if (cost < bestCost && isMovable(item, from, to)) {
        best = item;
        bestCost = cost;
      }
    }
    if (best === null) {
      return false;
    }
    take(best, from);
    put(best, to);
    return true;
  }
}

/** Returns whether a replica can move without making the zones of its shard less even. */
function isMovable({ places, zones, isPinned }: Item, from: Place, to: Place): boolean {
  const isEven = from.zone === to.zone || (zones[to.zone] ?? 0) < (zones[from.zone] ?? 0);
  return isEven && !isPinned && !places.has(to);
}

function pathTo(
  end: Place,
  previous: ReadonlyMap<Place, Place | null>,
): readonly (readonly [Place, Place])[] {
  const path: (readonly [Place, Place])[] = [];
  let to = end;
  for (let from = previous.get(to) ?? null; from !== null; from = previous.get(to) ?? null) {
    path.push([from, to]);
    to = from;
  }
  return path;
}

/** Adds a voter. The voters of the meta shard do not count, because they have hardly any load. */
function put(item: Item, place: Place): void {
  item.places.add(place);
  item.zones[place.zone] = (item.zones[place.zone] ?? 0) + 1;
  if (item.shard.id !== metaShard) {
    place.items.add(item);
    place.count += 1;
    place.weight += item.weight;
  }
}

function take(item: Item, place: Place): void {
  item.places.delete(place);
  item.zones[place.zone] = (item.zones[place.zone] ?? 0) - 1;
  if (item.shard.id !== metaShard) {
    place.items.delete(item);
    place.count -= 1;
    place.weight -= item.weight;
  }
}
