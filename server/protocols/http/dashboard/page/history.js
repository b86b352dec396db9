import { ApiError, getJson } from "./api.js";
import { countOf, quantile } from "./rates.js";

/**
 * @import { LoadHistory, Loads, Work } from "./api.js"
 *
 * @typedef {NonNullable<LoadHistory["nodes"][number]["intervals"]>[number]} Interval
 * @typedef {{ ms: number, reads: number, writes: number, failed: number, buckets: number[] }} Tally
 *   The operations of a node in the `ms` of a step about which something is known.
 * @typedef {{ reads: number | null, writes: number | null, failed: number | null,
 *   p50: number | null, p99: number | null, nodes: Map<string, number> }} Point
 *   Operations per second and their duration. Null, or no entry for a node, means unknown.
 */

/** Two readings that are further apart say too little about the time between them. */
const readingsApartMsMax = 10_000;
/** Minimum time between two requests for the history. */
const askEveryMs = 15_000;
/** A larger difference between the browser's two clocks means that one was set, or has slept. */
const clockJumpMs = 2000;
/** @type {Work} */

/** The load of all nodes during the last `spanMs`, in equal steps of the browser's time. */
export class Steps {
  /** @type {Map<number, Map<string, Tally>>} */
  #steps = new Map();

  /**
   * @param {number} spanMs
   * @param {number} stepMs
   */
  constructor(spanMs, stepMs) {
    this.spanMs = spanMs;
    this.stepMs = stepMs;
  }

  /**
   * Spreads intervals over the steps that they touch. Intervals may arrive twice: that raises no
   * rate, because their time then counts twice, too.
   *
   * @param {string} node
   * @param {readonly Interval[]} intervals
   * @param {number} nowMs the time from which their ages count
   */
  add(node, intervals, nowMs) {
    const { stepMs } = this;
    const first = Math.floor((nowMs - this.spanMs) / stepMs);
    for (const { age_ms: ageMs, duration_ms: durationMs, reads, writes, failed } of intervals) {
      const [startMs, endMs] = [nowMs - ageMs - durationMs, nowMs - ageMs];
      const from = Math.max(first, Math.floor(startMs / stepMs));
      for (let step = from; step * stepMs < endMs; step += 1) {
        const ms = Math.min(endMs, (step + 1) * stepMs) - Math.max(startMs, step * stepMs);
        const share = ms / durationMs;
        const tally = this.#tallyOf(step, node);
        tally.ms += ms;
        tally.reads += share * countOf(reads);
        tally.writes += share * countOf(writes);
        tally.failed += share * countOf(failed);
        addTo(tally.buckets, reads.latency_buckets, share);
        addTo(tally.buckets, writes.latency_buckets, share);
      }
    }
    for (const step of this.#steps.keys()) {
      if (step < first) {
        this.#steps.delete(step);
      }
    }
  }

  /**
   * @param {number} step
   * @param {string} node
   */
  #tallyOf(step, node) {
    const nodes = this.#steps.get(step) ?? /** @type {Map<string, Tally>} */ (new Map());
    const tally = nodes.get(node) ?? { ms: 0, reads: 0, writes: 0, failed: 0, buckets: [] };
    this.#steps.set(step, nodes.set(node, tally));
    return tally;
  }

  clear() {
    this.#steps.clear();
  }

  /**
   * Returns the steps up to `nowMs`, and their times in seconds.
   *
   * @param {number} nowMs
   * @param {readonly number[]} bounds the bounds of the buckets
   */
  points(nowMs, bounds) {
    const { stepMs } = this;
    const length = this.spanMs / stepMs + 1;
    const last = Math.floor(nowMs / stepMs);
    const steps = Array.from({ length }, (_, at) => last - length + 1 + at);
    return {
      times: steps.map((step) => Math.min(nowMs, (step + 0.5) * stepMs) / 1000),
      points: steps.map((step) => pointOf(this.#steps.get(step) ?? new Map(), bounds)),
    };
  }
}

/**
 * @param {number[]} sums
 * @param {readonly number[]} counts
 * @param {number} factor
 */
function addTo(sums, counts, factor) {
  counts.forEach((count, at) => (sums[at] = (sums[at] ?? 0) + factor * count));
}

/**
 * @param {ReadonlyMap<string, Tally>} tallies
 * @param {readonly number[]} bounds
 * @returns {Point}
 */
function pointOf(tallies, bounds) {
  /** @type {number[]} */
  const buckets = [];
  /** @type {Point} */
  const point = { reads: null, writes: null, failed: null, p50: null, p99: null, nodes: new Map() };
  for (const [node, tally] of tallies) {
    const perSecond = 1000 / tally.ms;
    point.reads = (point.reads ?? 0) + perSecond * tally.reads;
    point.writes = (point.writes ?? 0) + perSecond * tally.writes;
    point.failed = (point.failed ?? 0) + perSecond * tally.failed;
    point.nodes.set(node, perSecond * (tally.reads + tally.writes));
    addTo(buckets, tally.buckets, perSecond);
  }
  return { ...point, p50: quantile(0.5, buckets, bounds), p99: quantile(0.99, buckets, bounds) };
}

/** The past that the nodes have told, continued with the readings of the page. */
export const history = {
  hour: new Steps(3_600_000, 20_000),
  minutes: new Steps(300_000, 4000),
  /** @type {"asking" | "told" | "failed" | "refused"} */
  state: "asking",
  /** The browser's time minus that of the node, which dates the events. */
  aheadMs: 0,
};

/** @type {Loads | null} */
let last = null;
let isIncomplete = true;
let askedMs = -Infinity;
let clockOffsetMs = Date.now() - performance.now();

/**
 * Adds a reading of GET /v1/nodes, once. Asks the nodes for the time that the page has missed:
 * before it was opened, while it was hidden, or while a node did not answer.
 *
 * @param {Loads | null} loads
 * @param {() => void} onTold
 */
export function record(loads, onTold) {
  if (loads === null || loads === last) {
    return;
  }
  const offsetMs = Date.now() - performance.now();
  if (Math.abs(offsetMs - clockOffsetMs) > clockJumpMs) {
    history.hour.clear();
    history.minutes.clear();
    [isIncomplete, askedMs] = [true, -Infinity];
  }
  clockOffsetMs = offsetMs;
  for (const { node_id: node, load } of loads.nodes) {
    const before = last?.nodes.find(({ node_id }) => node_id === node)?.load;
    const ms = load && before ? load.uptime_ms - before.uptime_ms : -1;
    if (load && before && ms > 0 && ms <= readingsApartMsMax) {
      const reads = between(before.reads, load.reads);
      const writes = between(before.writes, load.writes);
      const failed = between(before.failed, load.failed);
      // Counts fall if the node has restarted.
      if ([reads, writes, failed].every((work) => work.latency_buckets.every((it) => it >= 0))) {
        add(node, [{ age_ms: 0, duration_ms: ms, reads, writes, failed }]);
      }
    } else if (load && ms !== 0) {
      isIncomplete = true;
    }
  }
  last = loads;
  if (isIncomplete && history.state !== "refused" && performance.now() - askedMs >= askEveryMs) {
    void ask().then(onTold);
  }
}

/**
 * @param {Work} before
 * @param {Work} now
 * @returns {Work}
 */
function between({ latency_buckets: before }, { latency_buckets: now }) {
  return { latency_buckets: now.map((count, at) => count - (before[at] ?? 0)) };
}

/**
 * @param {string} node
 * @param {readonly Interval[]} intervals
 */
function add(node, intervals) {
  history.hour.add(node, intervals, Date.now());
  history.minutes.add(node, intervals, Date.now());
}

async function ask() {
  [isIncomplete, askedMs] = [false, performance.now()];
  try {
    /** @type {LoadHistory} */
    const { at, nodes } = await getJson("/v1/nodes/history");
    nodes.forEach(({ node_id: node, intervals }) => add(node, intervals ?? []));
    history.aheadMs = Date.now() - Date.parse(at);
    history.state = "told";
  } catch (error) {
    // Behind a load balancer, the next request may reach a node that has the route.
    isIncomplete = true;
    const isRefused = error instanceof ApiError && [401, 403].includes(error.status);
    history.state = isRefused ? "refused" : history.state === "told" ? "told" : "failed";
  }
}
