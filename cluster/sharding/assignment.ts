import { assert } from "../assert.ts";

/**
 * Input of `assign`. An item is a shard, a place is a node, and a copy is a replica of an item at a
 * place. Items, places and zones are numbered from 0.
 */
export interface AssignmentProblem {
  /** Number of different places that each item needs. At most as many as it may use. */
  readonly copies: readonly number[];
  /** The zone of each place. */
  readonly zones: readonly number[];
  /** The current places of each item. */
  readonly current: readonly ReadonlySet<number>[];
  /** The places that each item may use. Null allows every place. */
  readonly allowed: readonly ReadonlySet<number>[] | null;
}

/**
 * Assigns places to each item. The result meets these goals, most important first:
 * 1. Each item is spread over the zones as evenly as their sizes allow.
 * 2. The sum of the squares of the places' loads is the smallest possible. So loads differ by at
 *    most one where the first goal permits.
 * 3. As few copies as possible move.
 *
 * This is a minimum-cost flow from items over cells (item, zone) to places. It is solved by
 * successive shortest paths: each copy is added along the cheapest path, which may move copies that
 * were added earlier. All costs are convex, so these greedy steps find the best result.
 */
export function assign(problem: AssignmentProblem): readonly ReadonlySet<number>[] {
  const flow = new Flow(problem);
  for (const [item, copies] of problem.copies.entries()) {
    for (let copy = 0; copy < copies; copy++) {
      flow.addCopy(item);
    }
  }
  return flow.places;
}

/**
 * The assignment as a graph, while copies are being added. Its vertices are numbered: first the
 * items, then the cells (item, zone), then the places.
 */
class Flow {
  readonly #problem: AssignmentProblem;
  readonly #zoneCount: number;
  /** The places of each zone. */
  readonly #placesIn: readonly number[][];
  readonly #firstCell: number;
  readonly #firstPlace: number;
  /** Number of copies that the item of each cell has in the zone of the cell. */
  readonly #copiesIn: number[];
  /** Number of copies at each place. */
  readonly #load: number[];
  readonly places: readonly Set<number>[];
  readonly #itemsAt: readonly Set<number>[];
  /**
   * Costs for each copy that a place holds, and for each copy that an item has in a zone. Each cost
   * exceeds everything that a path can save on less important goals. A move costs 1.
   */
  readonly #loadCost: number;
  readonly #zoneCost: number;
  readonly #distance: Float64Array;
  readonly #previous: Int32Array;
  readonly #isQueued: Uint8Array;
  readonly #queue: number[] = [];

  constructor(problem: AssignmentProblem) {
    const items = problem.copies.length;
    this.#problem = problem;
    this.#zoneCount = Math.max(...problem.zones) + 1;
    this.#placesIn = Array.from({ length: this.#zoneCount }, () => []);
    for (const [place, zone] of problem.zones.entries()) {
      this.#placesIn[zone]?.push(place);
    }
    this.#firstCell = items;
    this.#firstPlace = items + items * this.#zoneCount;
    this.#copiesIn = new Array<number>(items * this.#zoneCount).fill(0);
    this.#load = problem.zones.map(() => 0);
    this.places = problem.copies.map(() => new Set<number>());
    this.#itemsAt = problem.zones.map(() => new Set<number>());
    const vertices = this.#firstPlace + problem.zones.length;
    this.#loadCost = vertices + 1;
    this.#zoneCost = this.#loadCost * (items + 2);
    this.#distance = new Float64Array(vertices);
    this.#previous = new Int32Array(vertices);
    this.#isQueued = new Uint8Array(vertices);
  }

  /** Adds one copy of `item` along the cheapest path. */
  addCopy(item: number): void {
    this.#search(item);
    let end = -1;
    let best = Infinity;
    for (const [place, load] of this.#load.entries()) {
      const cost = this.#distanceTo(this.#firstPlace + place) + load * this.#loadCost;
      if (cost < best) {
        best = cost;
        end = place;
      }
    }
    assert(end >= 0, "an item needs more places than it is allowed");
    this.#load[end] = (this.#load[end] ?? 0) + 1;
    this.#follow(item, this.#firstPlace + end);
  }

  /**
   * Computes the cheapest path from `item` to every vertex (Bellman-Ford with a queue). A path may
   * undo an earlier choice and save its cost.
   */
  #search(item: number): void {
    this.#distance.fill(Infinity);
    this.#distance[item] = 0;
    this.#queue.push(item);
    for (let vertex = this.#queue.shift(); vertex !== undefined; vertex = this.#queue.shift()) {
      this.#isQueued[vertex] = 0;
      if (vertex < this.#firstCell) {
        this.#leaveItem(vertex);
      } else if (vertex < this.#firstPlace) {
        this.#leaveCell(vertex);
      } else {
        this.#leavePlace(vertex);
      }
    }
  }

  /**
   * Extends the path from an item to its cells, which adds a copy to a zone. The cost grows with
   * the number of copies that the item already has in the zone.
   */
  #leaveItem(item: number): void {
    for (let zone = 0; zone < this.#zoneCount; zone++) {
      const cell = this.#cellOf(item, zone);
      this.#relax(item, cell, this.#zoneCost * this.#copiesAt(cell));
    }
  }

  /**
   * Extends the path from a cell to the places that its item can use in this zone. Also extends it
   * back to the item, which removes a copy from the zone.
   */
  #leaveCell(cell: number): void {
    const [item, zone] = this.#itemAndZone(cell);
    const allowed = this.#problem.allowed?.[item];
    for (const place of this.#placesIn[zone] ?? []) {
      if (this.places[item]?.has(place) === false && allowed?.has(place) !== false) {
        this.#relax(cell, this.#firstPlace + place, this.#moveCost(item, place));
      }
    }
    const copies = this.#copiesAt(cell);
    if (copies > 0) {
      this.#relax(cell, item, -this.#zoneCost * (copies - 1));
    }
  }

  /**
   * Extends the path from a place to the cells of the items that it holds: such an item leaves the
   * place and needs a new one.
   */
  #leavePlace(vertex: number): void {
    const place = vertex - this.#firstPlace;
    const zone = this.#problem.zones[place] ?? 0;
    for (const item of this.#itemsAt[place] ?? []) {
      this.#relax(vertex, this.#cellOf(item, zone), -this.#moveCost(item, place));
    }
  }

  #relax(from: number, to: number, cost: number): void {
    const distance = this.#distanceTo(from) + cost;
    if (distance < this.#distanceTo(to)) {
      this.#distance[to] = distance;
      this.#previous[to] = from;
      if (this.#isQueued[to] === 0) {
        this.#isQueued[to] = 1;
        this.#queue.push(to);
      }
    }
  }

  /** Adds and removes copies along the path from `start` to `end`. */
  #follow(start: number, end: number): void {
    for (let to = end; to !== start;) {
      const from = this.#previous[to] ?? start;
      if (to >= this.#firstPlace) {
        const [item] = this.#itemAndZone(from);
        this.places[item]?.add(to - this.#firstPlace);
        this.#itemsAt[to - this.#firstPlace]?.add(item);
      } else if (from >= this.#firstPlace) {
        const [item] = this.#itemAndZone(to);
        this.places[item]?.delete(from - this.#firstPlace);
        this.#itemsAt[from - this.#firstPlace]?.delete(item);
      } else {
        const isEntering = from < this.#firstCell;
        const cell = isEntering ? to : from;
        this.#copiesIn[cell - this.#firstCell] = this.#copiesAt(cell) + (isEntering ? 1 : -1);
      }
      to = from;
    }
  }

  #moveCost(item: number, place: number): number {
    return this.#problem.current[item]?.has(place) === true ? 0 : 1;
  }

  #cellOf(item: number, zone: number): number {
    return this.#firstCell + item * this.#zoneCount + zone;
  }

  #itemAndZone(cell: number): readonly [number, number] {
    const offset = cell - this.#firstCell;
    return [Math.floor(offset / this.#zoneCount), offset % this.#zoneCount];
  }

  #copiesAt(cell: number): number {
    return this.#copiesIn[cell - this.#firstCell] ?? 0;
  }

  #distanceTo(vertex: number): number {
    return this.#distance[vertex] ?? Infinity;
  }
}
