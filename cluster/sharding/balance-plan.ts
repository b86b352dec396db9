import { metaShard, type NodeId, type ShardId } from "../types.ts";
import type { ClusterMap, ShardRecord } from "./cluster-map.ts";
import { fillLanes, wholeLanes } from "./lanes.ts";
import { machineOf, Machines } from "./machines.ts";
import { metaVotersWanted } from "./placement.ts";
import { votingNodes } from "./readers.ts";
import type { ReplicaMove } from "./reconfiguration.ts";

/** The parts of a cluster map on which a plan depends. */
export type PlacedMap = Pick<ClusterMap, "nodes" | "shards" | "replicationFactor">;

/** An active node with the replicas that the plan places on it. */
interface PlannedNode {
  readonly id: NodeId;
  readonly zone: number;
  readonly machine: string;
  /** Index of its lane if the lanes are whole, and otherwise 0. */
  readonly lane: number;
  /** Data shards that the plan may move away from this node. */
  readonly items: Set<PlannedShard>;
  /** Number of voters of data shards, including shards that the plan does not change. */
  count: number;
  /** Sum of the weights of the voters that `count` includes. */
  weight: number;
  /** Whether no other node can take a replica from this node. */
  isStuck: boolean;
}

/** A shard with its planned voters on active nodes. */
interface PlannedShard {
  readonly shard: ShardRecord;
  readonly weight: number;
  readonly places: Set<PlannedNode>;
  /** All planned voters, also those on nodes that are not active. */
  readonly voters: NodeId[];
  /** Number of voters in each zone. */
  readonly zones: number[];
  /**
   * Whether the only replica of the shard stays where it is until more nodes join. If the only
   * replicas of several shards were on different nodes, the loss of any of these nodes would lose
   * data.
   */
  isPinned: boolean;
}

/** Two nodes exchange shards if their data differs by more than this fraction of the average. */
const toleratedDifference = 0.15;

/** The planned places of all replicas, while `planBalance` improves them step by step. */
export class BalancePlan {
  /** Shards that the plan may change. */
  readonly items: readonly PlannedShard[];
  readonly #places: readonly PlannedNode[];
  readonly #factor: number;
  readonly #metaVoters: number;
  readonly #machines: Machines;
  /** The places of each whole lane, by machine. Empty if the lanes are not whole. */
  readonly #lanes: readonly ReadonlyMap<string, PlannedNode>[];

  constructor(map: PlacedMap, weightOf: (shard: ShardId) => number, busy: ReadonlySet<ShardId>) {
    const nodes = votingNodes(map);
    const zones = [...new Set(nodes.map(({ zone }) => zone))];
    this.#factor = map.replicationFactor;
    this.#metaVoters = metaVotersWanted(map);
    this.#machines = new Machines(map);
    const lanes = wholeLanes(map);
    this.#places = nodes.map((node) => {
      const lane = Math.max(
        0,
        lanes.findIndex((own) => own.includes(node)),
      );
      const where = { id: node.id, zone: zones.indexOf(node.zone), machine: machineOf(node), lane };
      return { ...where, items: new Set(), count: 0, weight: 0, isStuck: false };
    });
    this.#lanes = lanes.map((_, at) => {
      const own = this.#places.filter(({ lane }) => lane === at);
      return new Map(own.map((place) => [place.machine, place]));
    });
    const byId = new Map(this.#places.map((place) => [place.id, place]));
    const items = map.shards.map((shard): PlannedShard => {
      const weight = Math.max(0, weightOf(shard.id));
      const voters = shard.voters.filter((id) => !byId.has(id));
      const inZones = zones.map(() => 0);
      return { shard, weight, places: new Set(), voters, zones: inZones, isPinned: false };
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
  grow(item: PlannedShard): void {
    const { shard } = item;
    const factor = shard.id === metaShard ? this.#metaVoters : this.#factor;
    const possible = Math.min(factor, this.#places.length);
    // An even number of voters tolerates no more failures than the odd number below it.
    const isTooMany = possible % 2 === 0 && (possible < factor || shard.id === metaShard);
    let size = possible - (isTooMany ? 1 : 0);
    while (size > shard.voters.length && !this.#growTo(item, size)) {
      size -= 1 + (size % 2);
    }
    item.isPinned = item.places.size === 1 && factor > 1;
  }

  /** Moves voters of a shard away from machines that have more of them than they must. */
  spreadOverMachines(item: PlannedShard): void {
    while (this.#machines.areShared) {
      const crowded = this.#machines.crowded(item.voters);
      const givers = [...item.places].filter(({ id }) => crowded.includes(id));
      if (!this.#moveAny(item, givers, (to) => this.#allows(item, null, to))) {
        return;
      }
    }
  }

  /** Moves voters of a shard from crowded zones to zones that have fewer of them. */
  spreadOverZones(item: PlannedShard): void {
    for (;;) {
      const crowded = Math.max(...item.zones);
      const givers = [...item.places].filter(({ zone }) => item.zones[zone] === crowded);
      if (!this.#moveAny(item, givers, ({ zone }) => (item.zones[zone] ?? 0) + 1 < crowded)) {
        return;
      }
    }
  }

  /**
   * Gives each data shard one lane, if the lanes are whole. Its voters move there within their
   * machines, and all later steps keep them there.
   */
  *sortIntoLanes(evensWeights: boolean): Generator<undefined, void, undefined> {
    if (this.#lanes.length === 0) {
      return;
    }
    const data = this.items.filter(({ shard }) => shard.id !== metaShard);
    const choices = data.map((item) => {
      const places = [...item.places];
      const voters = this.#lanes.map((_, at) => places.filter(({ lane }) => lane === at).length);
      return { item, weight: item.weight, voters, leader: places[0]?.machine ?? "" };
    });
    const lanes = yield* fillLanes(choices, this.#lanes.length);
    while (evensWeights && exchangeBetween(lanes)) {
      yield;
    }
    for (const [at, own] of lanes.entries()) {
      for (const { item } of own) {
        for (const from of Array.from(item.places)) {
          const to = this.#lanes[at]?.get(from.machine);
          if (to !== undefined && !item.places.has(to) && !item.isPinned) {
            take(item, from);
            put(item, to);
          }
        }
      }
      yield;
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
      const best = bestExchange(
        [...heavy.items].filter((item) => this.#isMovable(item, heavy, light)),
        [...light.items].filter((item) => this.#isMovable(item, light, heavy)),
        gap,
        tolerated,
      );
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
      // Voters that stay on their machine are paired, so that every order keeps the machine rule.
      for (const id of [...from]) {
        const at = to.findIndex((other) => this.#machines.countOnMachine([other], id) > 0);
        if (at >= 0) {
          const own = from.splice(from.indexOf(id), 1);
          moving.push({ shard: shard.id, from: own, to: to.splice(at, 1) });
        }
      }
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

  /** Adds all voters that a group lacks for this size, or none. Returns whether it did. */
  #growTo(item: PlannedShard, size: number): boolean {
    const added: PlannedNode[] = [];
    while (item.voters.length < size) {
      const place = this.#emptiest(item, (to) => this.#allows(item, null, to, size));
      if (place === undefined) {
        added.forEach((each) => take(item, each));
        return false;
      }
      put(item, place);
      added.push(place);
    }
    return true;
  }

  /** Moves a voter from the fullest of `givers` that can lose it. Returns false if none can. */
  #moveAny(
    item: PlannedShard,
    givers: readonly PlannedNode[],
    isWanted: (to: PlannedNode) => boolean,
  ): boolean {
    for (const from of givers.toSorted((a, b) => b.count - a.count)) {
      const place = this.#emptiest(item, (to) => isWanted(to) && this.#allows(item, from, to));
      if (place !== undefined) {
        take(item, from);
        put(item, place);
        return true;
      }
    }
    return false;
  }

  #allows(
    { voters }: PlannedShard,
    from: PlannedNode | null,
    to: PlannedNode,
    size = voters.length,
  ): boolean {
    return this.#machines.allows(voters, { from: from ? [from.id] : [], to: [to.id] }, size);
  }

  /** Returns whether a move keeps the machine rule, and the zones and the lane of its shard. */
  #isMovable(item: PlannedShard, from: PlannedNode, to: PlannedNode): boolean {
    const { places, zones, isPinned } = item;
    const isEven = from.zone === to.zone || (zones[to.zone] ?? 0) < (zones[from.zone] ?? 0);
    const isFree = !isPinned && !places.has(to);
    return isEven && isFree && from.lane === to.lane && this.#allows(item, from, to);
  }

  /** Returns how many fewer voters of a shard share the lane of a replica after its move. */
  #lostLaneMates({ voters }: PlannedShard, from: PlannedNode, to: PlannedNode): number {
    const others = voters.filter((id) => id !== from.id);
    return this.#machines.countInLane(others, from.id) - this.#machines.countInLane(others, to.id);
  }

  /** Returns the best node for another voter of a shard. */
  #emptiest(
    item: PlannedShard,
    isAllowed: (place: PlannedNode) => boolean,
  ): PlannedNode | undefined {
    const machines = this.#machines;
    const [best] = this.#places
      .filter((place) => !item.places.has(place) && isAllowed(place))
      .map((place) => ({
        place,
        onMachine: machines.countOnMachine(item.voters, place.id),
        inZone: item.zones[place.zone] ?? 0,
        inLane: machines.countInLane(item.voters, place.id),
      }))
      .sort(
        (a, b) =>
          a.onMachine - b.onMachine ||
          a.inZone - b.inZone ||
          b.inLane - a.inLane ||
          a.place.count - b.place.count ||
          (a.place.id < b.place.id ? -1 : 1),
      );
    return best?.place;
  }

  /**
   * Returns the shortest path to a node with at least two fewer replicas, as pairs of nodes. Each
   * pair can move a replica from the first node to the second. Empty if there is no path.
   */
  #pathFrom(giver: PlannedNode): readonly (readonly [PlannedNode, PlannedNode])[] {
    const previous = new Map<PlannedNode, PlannedNode | null>([[giver, null]]);
    const queue = [giver];
    const takers = [...this.#places].sort((a, b) => a.count - b.count);
    for (const from of queue) {
      for (const to of takers) {
        if (previous.has(to) || ![...from.items].some((item) => this.#isMovable(item, from, to))) {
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
   * Moves one replica between two nodes. Prefers a shard that has voters in the lane of the
   * receiving node, then one whose size brings that node closer to its share of the data. Avoids
   * shards that the plan has already changed, and replicas of preferred leaders. Returns false if
   * no replica can move.
   */
  #move(from: PlannedNode, to: PlannedNode): boolean {
    const meanCount = this.#places.reduce((sum, { count }) => sum + count, 0) / this.#places.length;
    const missing = Math.max(1, Math.floor(meanCount) - to.count);
    const wanted = (this.#meanWeight - to.weight) / missing;
    const unit = this.#meanWeight / Math.max(1, meanCount) || 1;
    let best: PlannedShard | null = null;
    let bestCost = Infinity;
    for (const item of from.items) {
      const { voters } = item.shard;
      const cost =
        (this.#machines.areShared ? 8 * this.#lostLaneMates(item, from, to) : 0) +
        Math.abs(item.weight - wanted) / unit +
        (voters.includes(from.id) ? 0 : 4) +
        (voters[0] === from.id ? 0.1 : 0) +
        (voters.every((id) => [...item.places].some((place) => place.id === id)) ? 0 : 2);
      if (cost < bestCost && this.#isMovable(item, from, to)) {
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

/** Returns the two shards whose exchange closes most of a gap in the amount of data, or null. */
function bestExchange<T extends { readonly weight: number }>(
  heavy: readonly T[],
  light: readonly T[],
  gap: number,
  tolerated: number,
): readonly [T, T] | null {
  let best: readonly [T, T] | null = null;
  // An exchange that moves half of the gap makes both sides equal. `error` is the difference from
  // half of the gap. Exchanges that gain too little are not worth the transfers.
  let bestError = gap / 2 - tolerated / 4;
  for (const given of heavy) {
    for (const item of light) {
      const error = Math.abs(given.weight - item.weight - gap / 2);
      if (error < bestError) {
        best = [given, item];
        bestError = error;
      }
    }
  }
  return best;
}

/** Does for whole lanes what `exchange` does for nodes. */
function exchangeBetween<T extends { readonly weight: number }>(lanes: readonly Set<T>[]): boolean {
  const sum = (list: Iterable<{ readonly weight: number }>): number =>
    [...list].reduce((total, { weight }) => total + weight, 0);
  const sorted = lanes.map((items) => ({ items, weight: sum(items) }));
  const tolerated = (toleratedDifference * sum(sorted)) / lanes.length;
  const heavy = sorted.sort((a, b) => a.weight - b.weight).at(-1);
  for (const light of sorted) {
    const gap = (heavy?.weight ?? 0) - light.weight;
    if (heavy === undefined || gap <= tolerated) {
      return false;
    }
    const best = bestExchange([...heavy.items], [...light.items], gap, tolerated);
    if (best !== null) {
      const [given, returned] = best;
      heavy.items.add(returned).delete(given);
      light.items.add(given).delete(returned);
      return true;
    }
  }
  return false;
}

function pathTo(
  end: PlannedNode,
  previous: ReadonlyMap<PlannedNode, PlannedNode | null>,
): readonly (readonly [PlannedNode, PlannedNode])[] {
  const path: (readonly [PlannedNode, PlannedNode])[] = [];
  let to = end;
  for (let from = previous.get(to) ?? null; from !== null; from = previous.get(to) ?? null) {
    path.push([from, to]);
    to = from;
  }
  return path;
}

/** Adds a voter. The voters of the meta shard do not count, because they have hardly any load. */
function put(item: PlannedShard, place: PlannedNode): void {
  item.places.add(place);
  item.voters.push(place.id);
  item.zones[place.zone] = (item.zones[place.zone] ?? 0) + 1;
  if (item.shard.id !== metaShard) {
    place.items.add(item);
    place.count += 1;
    place.weight += item.weight;
  }
}

function take(item: PlannedShard, place: PlannedNode): void {
  item.places.delete(place);
  item.voters.splice(item.voters.indexOf(place.id), 1);
  item.zones[place.zone] = (item.zones[place.zone] ?? 0) - 1;
  if (item.shard.id !== metaShard) {
    place.items.delete(item);
    place.count -= 1;
    place.weight -= item.weight;
  }
}

/** Input of `planBalance` in addition to the cluster map. */
export interface BalanceOptions {
  /** Returns the size of a shard, in any unit. */
  readonly weightOf: (shard: ShardId) => number;
  /** Shards whose replicas are being moved. The plan does not change them. */
  readonly busy: ReadonlySet<ShardId>;
  /**
   * Whether to exchange replicas between nodes that have the same number of replicas, but different
   * amounts of data. The caller should wait until the difference has lasted for some time.
   */
  readonly evensWeights: boolean;
}

/**
 * Plans moves that spread the replicas evenly over the active nodes, for example after a node has
 * joined. The plan meets these goals, most important first:
 *
 * 1. Each group has an odd number of voters, up to the replication factor. A group of one voter
 *    grows by two at once.
 * 2. No machine has more voters of a shard than it must. No move breaks this rule, even for goal 1.
 * 3. The voters of each shard are spread over the zones as evenly as possible.
 * 4. If the lanes are whole, each shard is in one lane, and the lanes have equally many shards.
 * 5. The numbers of voters on the nodes differ by at most one where the goals above permit.
 * 6. As few replicas as possible move.
 * 7. Nodes that receive replicas get their share of the data, even if shards differ in size.
 *
 * The plan for a balanced cluster is empty. So replicas do not move back and forth. Groups never
 * shrink, and replicas on nodes that are not active stay, because other reconfigurations replace
 * them.
 *
 * This is a generator, because planning takes long in a large cluster. It yields after each short
 * step, so that the caller can do other work in between.
 */
export function* planBalance(
  map: PlacedMap,
  { weightOf, busy, evensWeights }: BalanceOptions,
): Generator<undefined, readonly ReplicaMove[], undefined> {
  const plan = new BalancePlan(map, weightOf, busy);
  for (const item of plan.items) {
    plan.grow(item);
    plan.spreadOverMachines(item);
    plan.spreadOverZones(item);
    yield;
  }
  yield* plan.sortIntoLanes(evensWeights);
  while (plan.evenCounts()) {
    yield;
  }
  while (evensWeights && plan.exchange()) {
    yield;
  }
  return plan.moves();
}
