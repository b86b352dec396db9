import type { NodeId } from "../types.ts";

/** The round trips from one node to the peers that it can reach, in milliseconds. */
export type RoundTrips = Readonly<Record<NodeId, number>>;

/** Length of a period. It is as long as the time over which loads are averaged. */
const periodMs = 5000;
/** Number of measurements from which a distance is known. A starting node answers late. */
const measurementsMin = 16;

/** The shortest round trips to a peer in the present period and in the one before. */
interface Distance {
  count: number;
  presentMs: number;
  lastMs: number;
}

/**
 * Estimates how far away the peers are, apart from how busy anybody is. A distance is the shortest
 * round trip of two periods. A saturated node handles every answer late, so its period does not
 * end, and its distances do not grow.
 */
export class Distances {
  readonly #peers = new Map<NodeId, Distance>();
  #periodEndMs = 0;

  /** Records a round trip, or nothing if it is null. */
  measured(peer: NodeId, roundTripMs: number | null): void {
    if (roundTripMs === null) {
      return;
    }
    const known = this.#peers.get(peer);
    if (known === undefined) {
      this.#peers.set(peer, { count: 1, presentMs: roundTripMs, lastMs: Infinity });
    } else {
      known.count += 1;
      known.presentMs = Math.min(known.presentMs, roundTripMs);
    }
  }

  /** Ends the period when it is due, and forgets the peers that have sent nothing in it. */
  tick(nowMs: number, isSaturated: () => boolean): void {
    if (nowMs < this.#periodEndMs) {
      return;
    }
    this.#periodEndMs = nowMs + periodMs;
    if (isSaturated()) {
      return;
    }
    for (const [peer, { count, presentMs }] of this.#peers) {
      if (presentMs === Infinity) {
        this.#peers.delete(peer);
      } else {
        this.#peers.set(peer, { count, presentMs: Infinity, lastMs: presentMs });
      }
    }
  }

  /** Returns the known distances of the reachable peers, to a tenth of a millisecond. */
  roundTrips(isReachable: (peer: NodeId) => boolean): RoundTrips {
    return Object.fromEntries(
      [...this.#peers]
        .filter(([peer, { count }]) => count >= measurementsMin && isReachable(peer))
        .map(([peer, it]) => [peer, Math.round(10 * Math.min(it.presentMs, it.lastMs)) / 10]),
    );
  }
}

/** Returns the round trip to a peer, or Infinity if it is not known. */
export function roundTripTo(peer: NodeId, roundTrips: RoundTrips | undefined): number {
  const ms = roundTrips?.[peer];
  return typeof ms === "number" ? ms : Infinity;
}

/**
 * Returns the majority time of a voter: its round trip to the last voter that it needs for a
 * majority. Returns Infinity if it is not known to reach a majority. Of the two measurements of a
 * link, the shorter one counts, so both ends get the same result.
 */
export function majorityMs(
  id: NodeId,
  voters: readonly NodeId[],
  roundTripsOf: (node: NodeId) => RoundTrips | undefined,
): number {
  const linkMs = (other: NodeId): number =>
    Math.min(roundTripTo(other, roundTripsOf(id)), roundTripTo(id, roundTripsOf(other)));
  const times = voters.map((other) => (other === id ? 0 : linkMs(other)));
  return times.sort((a, b) => a - b)[Math.floor(voters.length / 2)] ?? Infinity;
}
