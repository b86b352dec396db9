import type { NodeId } from "../../types.ts";
import type { RoundTrips } from "../interfaces/load.ts";
import type { PeerStatus } from "../interfaces/transport.ts";

/** Length of a period. It is as long as the time over which loads are averaged. */
const periodMs = 5000;
/** Minimum number of samples before a distance counts as known. A starting node answers late. */
const measurementsMin = 16;
/** Traffic per period above which a link is congested: every sample may include queueing delay. */
const crowdedLinkBytes = 10 * 1024 * 1024;
/** A round trip that is too short to matter, whatever part of it was waiting. */
const nearMs = 5;

type Traffic = Pick<PeerStatus, "sentBytes" | "receivedBytes">;

/** The shortest round trips to a peer in the present period and in the one before. */
interface Distance {
  count: number;
  presentMs: number;
  lastMs: number;
  /** Traffic of the link up to the end of the last period. */
  bytes: number;
  /** Whether all periods so far have been too busy for a measurement. */
  isDoubtful: boolean;
}

/**
 * Estimates the network distance of each peer, without the delays of load. A distance is the
 * shortest round trip of the last two periods. On a busy node, machine or link, every answer can be
 * late, so the distance may then shrink but not grow. It is unknown if it was measured only under
 * load.
 */
export class Distances {
  readonly #peers = new Map<NodeId, Distance>();
  #periodEndMs = 0;

  /** Records a round trip, or nothing if it is null. */
  recordRoundTrip(peer: NodeId, roundTripMs: number | null): void {
    if (roundTripMs === null) {
      return;
    }
    let known = this.#peers.get(peer);
    if (known === undefined) {
      known = { count: 0, presentMs: Infinity, lastMs: Infinity, bytes: 0, isDoubtful: false };
      this.#peers.set(peer, known);
    }
    known.count += 1;
    known.presentMs = Math.min(known.presentMs, roundTripMs);
  }

  /**
   * Ends the period when it is due, and forgets the peers that have sent nothing in it.
   *
   * @param waitMs returns the longest round trip that the load of this node can explain
   */
  tick(nowMs: number, waitMs: () => number, links: () => ReadonlyMap<NodeId, Traffic>): void {
    if (nowMs < this.#periodEndMs) {
      return;
    }
    this.#periodEndMs = nowMs + periodMs;
    const [explainedMs, traffic] = [waitMs(), links()];
    for (const [peer, known] of this.#peers) {
      const { sentBytes = 0, receivedBytes = 0 } = traffic.get(peer) ?? {};
      const isCrowded = sentBytes + receivedBytes - known.bytes >= crowdedLinkBytes;
      known.bytes = sentBytes + receivedBytes;
      if (isCrowded || (explainedMs > 0 && known.presentMs <= explainedMs)) {
        known.isDoubtful ||= known.lastMs === Infinity;
        known.lastMs = Math.min(known.lastMs, known.presentMs);
        known.presentMs = Infinity;
      } else if (known.presentMs === Infinity) {
        this.#peers.delete(peer);
      } else {
        Object.assign(known, { presentMs: Infinity, lastMs: known.presentMs, isDoubtful: false });
      }
    }
  }

  /** Returns the distance of a peer, or Infinity if it is not known. */
  to(peer: NodeId): number {
    const known = this.#peers.get(peer);
    if (known === undefined || known.count < measurementsMin) {
      return Infinity;
    }
    const ms = Math.min(known.presentMs, known.lastMs);
    return known.isDoubtful && ms > nearMs ? Infinity : ms;
  }

  /** Returns the known distances of the reachable peers, to a tenth of a millisecond. */
  roundTrips(isReachable: (peer: NodeId) => boolean): RoundTrips {
    return Object.fromEntries(
      [...this.#peers.keys()]
        .filter((peer) => this.to(peer) < Infinity && isReachable(peer))
        .map((peer) => [peer, Math.round(10 * this.to(peer)) / 10]),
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
