import type { NodeId } from "../../types.ts";
import type { DesiredReplicas } from "../interfaces/desired-replicas.ts";

/** Number of measurements in a series. The shortest one counts as the round trip time. */
const roundTripSamples = 32;
/** Weight of a new measurement in the usual round trip. */
const usualWeight = 1 / 8;
/** An answer is overdue after this many usual round trips, plus the time for the peer's turn. */
const timeoutRoundTrips = 3;
const turnMs = 5;
/** Longer measurements come from a pause, and would hide the next one. */
const usualMsMax = 250;

/** Shortest round trips to a peer, in the last complete series and in the current one. */
interface RoundTripSeries {
  count: number;
  presentMs: number;
  lastMs: number | null;
}

/**
 * Tracks for each peer whether it is connected and when its last frame arrived. Idle groups rely on
 * this and send no heartbeats of their own.
 */
export class Peers {
  readonly #lastHeardTick = new Map<NodeId, number>();
  readonly #connected = new Set<NodeId>();
  /** Epoch of the newest cluster map that each peer is known to have. */
  readonly #epochs = new Map<NodeId, number>();
  readonly #stopping = new Set<NodeId>();
  readonly #roundTrips = new Map<NodeId, RoundTripSeries>();
  /** Moving average of the round trips to each peer, including the delays of its load. */
  readonly #usualMs = new Map<NodeId, number>();
  /** Peers whose disks are nearly full. */
  readonly #low = new Set<NodeId>();
  #readers: ReadonlySet<NodeId> = new Set();
  #leaving: ReadonlySet<NodeId> = new Set();

  /** Notes which nodes are readers, from the replicas that the map wants for any shard. */
  follow(desired: DesiredReplicas | undefined): void {
    this.#readers = new Set(desired?.readers);
    this.#leaving = new Set(desired?.leaving);
  }

  /** Returns whether a node, which may be this one, is a reader. */
  readonly isReader = (id: NodeId): boolean => this.#readers.has(id);

  /** Returns whether a node is a reader that is dead or draining. No log is kept for it. */
  readonly isGivenUp = (id: NodeId): boolean => this.#readers.has(id) && this.#leaving.has(id);

  /** Sets the list of peers and forgets all others. */
  set(peers: readonly NodeId[]): void {
    const wanted = new Set(peers);
    for (const id of this.#lastHeardTick.keys()) {
      if (!wanted.has(id)) {
        const maps = [this.#lastHeardTick, this.#epochs, this.#roundTrips, this.#usualMs];
        [...maps, this.#connected, this.#stopping, this.#low].forEach((each) => each.delete(id));
      }
    }
    for (const id of peers) {
      if (!this.#lastHeardTick.has(id)) {
        this.#lastHeardTick.set(id, Number.NEGATIVE_INFINITY);
      }
    }
  }

  get ids(): IterableIterator<NodeId> {
    return this.#lastHeardTick.keys();
  }

  heard(peer: NodeId, tick: number): void {
    if (this.#lastHeardTick.has(peer)) {
      this.#lastHeardTick.set(peer, tick);
    }
  }

  /** Records a round trip, or nothing if it is null. */
  measured(peer: NodeId, roundTripMs: number | null): void {
    if (roundTripMs === null || !this.#lastHeardTick.has(peer)) {
      return;
    }
    const sampleMs = Math.min(roundTripMs, usualMsMax);
    const usualMs = this.#usualMs.get(peer) ?? sampleMs;
    this.#usualMs.set(peer, usualMs + usualWeight * (sampleMs - usualMs));
    const known = this.#roundTrips.get(peer) ?? { count: 0, presentMs: Infinity, lastMs: null };
    known.count += 1;
    known.presentMs = Math.min(known.presentMs, roundTripMs);
    if (known.count === roundTripSamples) {
      this.#roundTrips.set(peer, { count: 0, presentMs: Infinity, lastMs: known.presentMs });
    } else {
      this.#roundTrips.set(peer, known);
    }
  }

  /** Returns the time after which a peer's answer is overdue, and another peer should be asked. */
  readonly patienceMs = (peer: NodeId): number =>
    turnMs + timeoutRoundTrips * (this.#usualMs.get(peer) ?? 0);

  /**
   * Returns the round trip to the farthest connected peer that is not a reader. Busy nodes answer
   * late, so each round trip is the shortest measurement of a series. Returns 0 until a series is
   * complete.
   */
  get farthestMs(): number {
    const connected = [...this.#roundTrips].filter(
      ([peer]) => this.#connected.has(peer) && !this.isReader(peer),
    );
    return Math.max(0, ...connected.map(([, { lastMs }]) => lastMs ?? 0));
  }

  heardEpoch(peer: NodeId, epoch: number): void {
    this.#epochs.set(peer, Math.max(epoch, this.#epochs.get(peer) ?? 0));
  }

  heardSpace(peer: NodeId, isDiskLow: boolean): void {
    if (isDiskLow) {
      this.#low.add(peer);
    } else {
      this.#low.delete(peer);
    }
  }

  isDiskLow(peer: NodeId): boolean {
    return this.#low.has(peer);
  }

  /** Returns whether the peer is known to have a cluster map of this epoch or a later one. */
  hasEpoch(peer: NodeId, epoch: number): boolean {
    return (this.#epochs.get(peer) ?? 0) >= epoch;
  }

  /** Returns whether any peer is known to have a cluster map of this epoch or a later one. */
  hasAnyEpoch(epoch: number): boolean {
    return [...this.#epochs.values()].some((known) => known >= epoch);
  }

  connected(peer: NodeId): void {
    this.#connected.add(peer);
    this.#stopping.delete(peer);
  }

  disconnected(peer: NodeId): void {
    this.#connected.delete(peer);
  }

  /** Records that the peer's process is stopping. Returns true if this was not known. */
  markStopping(peer: NodeId): boolean {
    const isNews = this.#lastHeardTick.has(peer) && !this.#stopping.has(peer);
    if (isNews) {
      this.#stopping.add(peer);
    }
    return isNews;
  }

  /**
   * Returns whether leadership can be handed over to the peer. Returns false if its process is
   * stopping, or if its disk is nearly full.
   */
  readonly mayLead = (peer: NodeId): boolean => !this.#stopping.has(peer) && !this.#low.has(peer);

  isConnected(peer: NodeId): boolean {
    return this.#connected.has(peer);
  }

  /** Returns whether each of these peers is stopping or disconnected. */
  areAllLeaving(peers: readonly NodeId[]): boolean {
    return !peers.some((peer) => this.#connected.has(peer) && !this.#stopping.has(peer));
  }

  /** Returns whether nothing was received from the peer for more than `silentTicks`. */
  isSilent(peer: NodeId, tick: number, silentTicks: number): boolean {
    const heard = this.#lastHeardTick.get(peer);
    return heard === undefined || tick - heard > silentTicks;
  }
}
