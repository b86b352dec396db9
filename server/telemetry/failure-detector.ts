import { assert } from "../../cluster/assert.ts";
import type { NodeId } from "../../cluster/types.ts";

/** Settings of the failure detector, in milliseconds. */
export interface FailureDetectorOptions {
  /**
   * Minimum interval between heartbeats. Shorter intervals between frames count as this interval,
   * so that a busy connection does not make a normal pause look suspicious.
   */
  readonly heartbeatMs: number;
  /** Maximum number of intervals that are remembered for each peer. */
  readonly samplesMax: number;
  /**
   * Minimum standard deviation of the intervals. Without it, a single late heartbeat on a very
   * regular network would look like a failure.
   */
  readonly deviationMinMs: number;
  /** Additional silence that is not suspicious. It is added to the mean interval. */
  readonly acceptablePauseMs: number;
}

/** Maximum suspicion. Larger values tell a reader nothing, and JSON has no infinity. */
export const suspicionMax = 30;

/**
 * Phi-accrual failure detector (Hayashibara et al., 2004). Instead of "dead" or "alive", it returns
 * a suspicion for each peer: a number that grows while the peer is silent for longer than usual. A
 * suspicion of phi means that a living peer would be silent for so long with a probability of
 * 10^-phi. The suspicion is only displayed. Raft has its own timeouts.
 *
 * The detector has no clock. Callers pass the time as monotonic milliseconds.
 */
export class FailureDetector {
  readonly #options: FailureDetectorOptions;
  readonly #peers = new Map<NodeId, Arrivals>();

  constructor(options: FailureDetectorOptions) {
    assert(options.heartbeatMs > 0, "heartbeatMs must be positive");
    assert(options.samplesMax >= 2, "samplesMax must be at least 2");
    assert(options.deviationMinMs > 0, "deviationMinMs must be positive");
    assert(options.acceptablePauseMs >= 0, "acceptablePauseMs must not be negative");
    this.#options = options;
  }

  /** Records that data has arrived from the peer. */
  heard(peer: NodeId, nowMs: number): void {
    const arrivals = this.#peers.get(peer);
    if (arrivals === undefined) {
      this.#peers.set(peer, new Arrivals(nowMs, this.#options.samplesMax));
      return;
    }
    const intervalMs = Math.max(nowMs - arrivals.lastMs, this.#options.heartbeatMs);
    arrivals.lastMs = Math.max(arrivals.lastMs, nowMs);
    arrivals.add(intervalMs);
  }

  /**
   * Restarts the measurement of the peer's silence. Call this when the silence has another
   * explanation, because its link is quiet.
   */
  forgive(peer: NodeId, nowMs: number): void {
    const arrivals = this.#peers.get(peer);
    if (arrivals !== undefined) {
      arrivals.lastMs = Math.max(arrivals.lastMs, nowMs);
    }
  }

  /** Forgets the peers that have left the cluster. */
  keepOnly(isMember: (peer: NodeId) => boolean): void {
    for (const peer of [...this.#peers.keys()].filter((each) => !isMember(each))) {
      this.#peers.delete(peer);
    }
  }

  /**
   * Returns the suspicion that the peer has failed, from 0 to `suspicionMax`. Returns 0 for a peer
   * that has never sent data.
   */
  suspicion(peer: NodeId, nowMs: number): number {
    const arrivals = this.#peers.get(peer);
    if (arrivals === undefined) {
      return 0;
    }
    const { mean, deviation } = arrivals.statistics(this.#options.heartbeatMs);
    const expectedMs = mean + this.#options.acceptablePauseMs;
    const spreadMs = Math.max(deviation, this.#options.deviationMinMs);
    return phi((nowMs - arrivals.lastMs - expectedMs) / spreadMs);
  }
}

/** The latest intervals between frames from one peer. Running sums make the statistics cheap. */
class Arrivals {
  lastMs: number;
  readonly #intervals: number[] = [];
  readonly #samplesMax: number;
  #next = 0;
  #sum = 0;
  #sumOfSquares = 0;

  constructor(nowMs: number, samplesMax: number) {
    this.lastMs = nowMs;
    this.#samplesMax = samplesMax;
  }

  add(intervalMs: number): void {
    const dropped = this.#intervals[this.#next] ?? 0;
    this.#intervals[this.#next] = intervalMs;
    this.#next = (this.#next + 1) % this.#samplesMax;
    this.#sum += intervalMs - dropped;
    this.#sumOfSquares += intervalMs ** 2 - dropped ** 2;
  }

  statistics(expectedMs: number): { readonly mean: number; readonly deviation: number } {
    const count = this.#intervals.length;
    if (count === 0) {
      return { mean: expectedMs, deviation: expectedMs / 2 };
    }
    const mean = this.#sum / count;
    // Rounding errors can make a variance of zero slightly negative.
    return { mean, deviation: Math.sqrt(Math.max(0, this.#sumOfSquares / count - mean ** 2)) };
  }
}

/**
 * Returns -log10 of the probability that a standard normal variable exceeds `deviations`. The
 * formula is a logistic approximation with an error of up to 6 % below 4 deviations; above, the
 * result is too high. The two branches for large exponents avoid an overflow.
 */
function phi(deviations: number): number {
  const exponent = deviations * (1.5976 + 0.070566 * deviations ** 2);
  if (exponent <= -700) {
    return 0;
  }
  const odds = exponent > 700 ? exponent : Math.log1p(Math.exp(exponent));
  return Math.min(suspicionMax, Math.max(0, odds / Math.LN10));
}
