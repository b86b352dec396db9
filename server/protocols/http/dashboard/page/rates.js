/**
 * @import { Load, Loads, Work } from "./api.js"
 *
 * @typedef {{ reads: number, writes: number, failed: number, p50: number | null,
 *   p99: number | null, busy: number, memory: number }} Rates
 */

/**
 * Returns what each node did per second between two answers of GET /v1/nodes. Leaves out nodes that
 * did not answer or have restarted in between.
 *
 * @param {Loads} before
 * @param {Loads} now
 * @returns {Map<string, Rates>}
 */
export function ratesBetween(before, now) {
  const rates = new Map();
  for (const { node_id: node, load } of now.nodes) {
    const earlier = before.nodes.find(({ node_id }) => node_id === node)?.load;
    if (load && earlier && load.uptime_ms > earlier.uptime_ms) {
      rates.set(node, ratesOf(earlier, load, now.latency_bounds));
    }
  }
  return rates;
}

/**
 * Returns the rates of the whole cluster. The latency is that of all operations together.
 *
 * @param {Loads} before
 * @param {Loads} now
 * @returns {Rates}
 */
export function totalBetween(before, now) {
  const each = [...ratesBetween(before, now).values()];
  /** @param {(rates: Rates) => number} of */
  const sum = (of) => each.reduce((total, rates) => total + of(rates), 0);
  const buckets = now.nodes.map(({ node_id: node, load }) => {
    const earlier = before.nodes.find(({ node_id }) => node_id === node)?.load;
    return load && earlier && load.uptime_ms > earlier.uptime_ms ? newWork(earlier, load) : [];
  });
  const all = addAll(buckets);
  return {
    reads: sum(({ reads }) => reads),
    writes: sum(({ writes }) => writes),
    failed: sum(({ failed }) => failed),
    p50: quantile(0.5, all, now.latency_bounds),
    p99: quantile(0.99, all, now.latency_bounds),
    busy: sum(({ busy }) => busy),
    memory: sum(({ memory }) => memory),
  };
}

/**
 * @param {Load} before
 * @param {Load} now
 * @param {readonly number[]} bounds
 * @returns {Rates}
 */
function ratesOf(before, now, bounds) {
  const ms = now.uptime_ms - before.uptime_ms;
  const work = newWork(before, now);
  return {
    reads: (1000 * (countOf(now.reads) - countOf(before.reads))) / ms,
    writes: (1000 * (countOf(now.writes) - countOf(before.writes))) / ms,
    failed: (1000 * (countOf(now.failed) - countOf(before.failed))) / ms,
    p50: quantile(0.5, work, bounds),
    p99: quantile(0.99, work, bounds),
    busy: Math.min(1, (now.event_loop_busy_ms - before.event_loop_busy_ms) / ms),
    memory: now.memory_bytes,
  };
}

/** @param {Work} work */
export function countOf(work) {
  return work.latency_buckets.at(-1) ?? 0;
}

/**
 * Returns how many operations ended between two answers of GET /v1/nodes, by their duration.
 *
 * @param {Load} before
 * @param {Load} now
 */
function newWork(before, now) {
  const all = addAll([now.reads.latency_buckets, now.writes.latency_buckets]);
  const old = addAll([before.reads.latency_buckets, before.writes.latency_buckets]);
  return all.map((count, at) => count - (old[at] ?? 0));
}

/** @param {readonly (readonly number[])[]} lists */
function addAll(lists) {
  const length = Math.max(0, ...lists.map((list) => list.length));
  return Array.from({ length }, (_, at) => lists.reduce((sum, list) => sum + (list[at] ?? 0), 0));
}

/**
 * Estimates a quantile from the number of operations up to each bound. Returns null if there were
 * no operations.
 *
 * @param {number} share
 * @param {readonly number[]} counts
 * @param {readonly number[]} bounds
 */
export function quantile(share, counts, bounds) {
  const total = counts.at(-1) ?? 0;
  if (total <= 0) {
    return null;
  }
  const rank = share * total;
  const at = counts.findIndex((count) => count >= rank);
  const upper = bounds[at];
  if (upper === undefined) {
    return bounds.at(-1) ?? null;
  }
  const below = counts[at - 1] ?? 0;
  const lower = bounds[at - 1] ?? 0;
  const inBucket = (counts[at] ?? 0) - below;
  return lower + ((upper - lower) * (rank - below)) / inBucket;
}
