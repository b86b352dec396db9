import type { NodeId } from "../../types.ts";
import type { DesiredReplicas } from "../interfaces/desired-replicas.ts";

/** Number of samples in a window. Their minimum is the round trip time without queueing delays. */
const roundTripSamples = 32;
/** Weight of a new sample in the smoothed round trip time, as in TCP (RFC 6298). */
const smoothingFactor = 1 / 8;
/** A response times out after this many smoothed round trips, plus the peer's processing time. */
const timeoutRoundTrips = 3;
const processingMs = 5;
/** Samples are capped, so that one stall does not inflate the timeout and hide the next stall. */
const sampleMsMax = 250;

/** The minimum round trip time to a peer, in the current window and in the last complete one. */
interface RoundTripWindow {
  count: number;
  currentMinMs: number;
  lastMinMs: number | null;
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
  readonly #roundTrips = new Map<NodeId, RoundTripWindow>();
  /** Exponential moving average of the round trip time to each peer, including queueing delays. */
  readonly #smoothedMs = new Map<NodeId, number>();
  readonly #lowOnDisk = new Set<NodeId>();
  readonly #syncMs = new Map<NodeId, number>();
  #readers: ReadonlySet<NodeId> = new Set();
  #leaving: ReadonlySet<NodeId> = new Set();

  /** Records which nodes are readers (nodes that never vote), from any shard's desired replicas. */
  updateReaders(desired: DesiredReplicas | undefined): void {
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
        const maps = [this.#lastHeardTick, this.#epochs, this.#roundTrips, this.#smoothedMs];
        [...maps, this.#connected, this.#stopping, this.#lowOnDisk, this.#syncMs].forEach((each) =>
          each.delete(id),
        );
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

  recordFrame(peer: NodeId, tick: number): void {
    if (this.#lastHeardTick.has(peer)) {
      this.#lastHeardTick.set(peer, tick);
    }
  }

  /** Records a round trip, or nothing if it is null. */
  recordRoundTrip(peer: NodeId, roundTripMs: number | null): void {
    if (roundTripMs === null || !this.#lastHeardTick.has(peer)) {
      return;
    }
    const sampleMs = Math.min(roundTripMs, sampleMsMax);
    const smoothedMs = this.#smoothedMs.get(peer) ?? sampleMs;
    this.#smoothedMs.set(peer, smoothedMs + smoothingFactor * (sampleMs - smoothedMs));
    const known = this.#roundTrips.get(peer) ?? {
      count: 0,
      currentMinMs: Infinity,
      lastMinMs: null,
    };
    known.count += 1;
    known.currentMinMs = Math.min(known.currentMinMs, roundTripMs);
    if (known.count === roundTripSamples) {
      this.#roundTrips.set(peer, {
        count: 0,
        currentMinMs: Infinity,
        lastMinMs: known.currentMinMs,
      });
    } else {
      this.#roundTrips.set(peer, known);
    }
  }

  /** Returns how long to wait for a peer's response before asking another peer. */
  readonly responseTimeoutMs = (peer: NodeId): number =>
    processingMs + timeoutRoundTrips * (this.#smoothedMs.get(peer) ?? 0);

  /** The highest minimum round trip time of any connected peer but readers. 0 if none is known. */
  get farthestMs(): number {
    const connected = [...this.#roundTrips].filter(
      ([peer]) => this.#connected.has(peer) && !this.isReader(peer),
    );
    return Math.max(0, ...connected.map(([, { lastMinMs }]) => lastMinMs ?? 0));
  }

  recordEpoch(peer: NodeId, epoch: number): void {
    this.#epochs.set(peer, Math.max(epoch, this.#epochs.get(peer) ?? 0));
  }

  recordDiskSpace(peer: NodeId, isDiskLow: boolean): void {
    if (isDiskLow) {
      this.#lowOnDisk.add(peer);
    } else {
      this.#lowOnDisk.delete(peer);
    }
  }

  isDiskLow(peer: NodeId): boolean {
    return this.#lowOnDisk.has(peer);
  }

  recordSyncTime(peer: NodeId, syncMs: number): void {
    if (syncMs > 0) {
      this.#syncMs.set(peer, syncMs);
    } else {
      this.#syncMs.delete(peer);
    }
  }

  /** Whether any peer has a sync time above 0. */
  get hasSyncTimes(): boolean {
    return this.#syncMs.size > 0;
  }

  /** Returns the time that a synced write of the peer may take, according to its last frame. */
  syncMs(peer: NodeId): number {
    return this.#syncMs.get(peer) ?? 0;
  }

  /** Returns whether the peer is known to have a cluster map of this epoch or a later one. */
  hasEpoch(peer: NodeId, epoch: number): boolean {
    return (this.#epochs.get(peer) ?? 0) >= epoch;
  }

  /** Returns whether any peer is known to have a cluster map of this epoch or a later one. */
  hasAnyEpoch(epoch: number): boolean {
    return [...this.#epochs.values()].some((known) => known >= epoch);
  }

  markConnected(peer: NodeId): void {
    this.#connected.add(peer);
    this.#stopping.delete(peer);
  }

  markDisconnected(peer: NodeId): void {
    this.#connected.delete(peer);
  }

  /** Records that the peer's process is stopping. Returns true if this was not known. */
  markStopping(peer: NodeId): boolean {
    const isNew = this.#lastHeardTick.has(peer) && !this.#stopping.has(peer);
    if (isNew) {
      this.#stopping.add(peer);
    }
    return isNew;
  }

  /** Returns whether the peer can take over leadership: it is neither stopping nor low on disk. */
  readonly mayLead = (peer: NodeId): boolean =>
    !this.#stopping.has(peer) && !this.#lowOnDisk.has(peer);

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
