import type { PeerStatus } from "../../cluster/multiraft/interfaces/transport.ts";
import type { NodeId } from "../../cluster/types.ts";

/** A problem is lasting if it has cost `secondsMin` in a window, and has occurred recently. */
const lasting = { windowMs: 60_000, secondsMin: 12, recentMs: 20_000 };
/** One incident counts for at most this long, so a single outage is no lasting problem. */
const incidentSecondsMax = 4;
/** Delay that indicates a lost packet. TCP repeats one after 200 ms at the earliest. */
const lateMs = 150;
/** Period over which the usual round trip is measured. A longer route becomes usual within two. */
const usualPeriodMs = 5000;
/** Traffic of a link in a second from which frames may be late because they wait for others. */
const crowdedBytes = 1024 * 1024;
/** Delay of a tick from which this process counts as stalled. */
const stallMs = 50;
/** Duration from which a sync is slow. A leader with such syncs starts four writes a second. */
const slowSyncMs = 250;
const askEveryMs = 2000;

interface DegradationDetectorOptions {
  readonly tickMs: number;
  readonly clock: () => number;
  readonly links: () => ReadonlyMap<NodeId, LinkCounts>;
  /** Asks a peer for its `stalledSeconds`. Resolves to null if it does not tell them. */
  readonly stalledSecondsOf: (peer: NodeId) => Promise<number | null>;
  /** Returns for how long the oldest write in flight has been waiting for the disk. */
  readonly writeAgeMs: () => number;
}

type LinkCounts = Pick<PeerStatus, "breaks" | "sentBytes" | "queuedBytes" | "receivedBytes">;

/**
 * Finds links and disks that work, but have been working badly for a while. A busy process is late,
 * too. So a delay counts only as far as stalls of this node and of the peer do not explain it.
 */
export class DegradationDetector {
  readonly #options: DegradationDetectorOptions;
  readonly #links = new Map<NodeId, Link>();
  readonly #syncs = new Incidents();
  #stalls: { readonly endMs: number; readonly ms: number }[] = [];
  #tickedMs: number | null = null;
  #lookedMs = -Infinity;
  #slowMs = 0;
  #fastSyncs = Infinity;

  constructor(options: DegradationDetectorOptions) {
    this.#options = options;
  }

  /** Number of seconds of the last minute in which this process has stalled. */
  get stalledSeconds(): number {
    const seconds = this.#stalls.flatMap(({ endMs, ms }) => {
      const length = Math.ceil(Math.min(ms, lasting.windowMs) / 1000);
      return Array.from({ length }, (_, back) => Math.floor(endMs / 1000) - back);
    });
    return new Set(seconds).size;
  }

  /** Duration of the latest slow sync while the disk is slow or hangs, and otherwise 0. */
  get slowSyncMs(): number {
    const { clock, writeAgeMs } = this.#options;
    const hangMs = this.#unexplained(writeAgeMs());
    if (hangMs >= 1000 * lasting.secondsMin) {
      return hangMs;
    }
    return this.#syncs.seconds(clock()) >= lasting.secondsMin ? this.#slowMs : 0;
  }

  /** Returns whether the link to a peer keeps breaking, or keeps delaying frames. */
  isUnstable(peer: NodeId): boolean {
    return this.#links.get(peer)?.isUnstable === true;
  }

  heard(peer: NodeId, roundTripMs: number): void {
    const link = this.#links.get(peer);
    if (link === undefined) {
      return;
    }
    link.presentMs = Math.min(link.presentMs, roundTripMs);
    const usualMs = Math.min(link.presentMs, link.lastMs);
    if (roundTripMs - usualMs >= lateMs) {
      link.worstMs = Math.max(link.worstMs, this.#unexplained(roundTripMs) - usualMs);
    }
  }

  /** Records a synced write. A slow one among many fast ones says nothing about the disk. */
  synced(durationMs: number): void {
    if (durationMs < slowSyncMs || this.#unexplained(durationMs) < slowSyncMs) {
      this.#fastSyncs += 1;
      return;
    }
    if (this.#fastSyncs <= 2) {
      this.#syncs.add(this.#options.clock(), durationMs);
    }
    this.#fastSyncs = 0;
    this.#slowMs = durationMs;
  }

  /** Must be called with each tick. */
  tick(): void {
    const nowMs = this.#options.clock();
    const ms = this.#overdueMs(nowMs);
    if (ms >= stallMs) {
      this.#stalls.push({ endMs: nowMs, ms });
    }
    this.#tickedMs = nowMs;
    if (Math.floor(nowMs / 1000) === Math.floor(this.#lookedMs / 1000)) {
      return;
    }
    this.#lookedMs = nowMs;
    this.#stalls = this.#stalls.filter(({ endMs }) => nowMs - endMs < lasting.windowMs);
    const links = this.#options.links();
    for (const peer of [...this.#links.keys()].filter((each) => !links.has(each))) {
      this.#links.delete(peer);
    }
    for (const [peer, counts] of links) {
      const link = this.#links.get(peer) ?? new Link();
      this.#links.set(peer, link);
      link.endSecond(nowMs, counts);
      this.#judge(peer, link, nowMs);
    }
  }

  #judge(peer: NodeId, link: Link, nowMs: number): void {
    const brokenSeconds = link.breaks.seconds(nowMs);
    const seconds = brokenSeconds + link.delays.seconds(nowMs);
    if (brokenSeconds >= lasting.secondsMin || seconds < lasting.secondsMin) {
      link.isUnstable = seconds >= lasting.secondsMin;
    } else if (nowMs - link.askedMs >= askEveryMs) {
      link.askedMs = nowMs;
      void this.#options.stalledSecondsOf(peer).then((stalled) => {
        if (stalled !== null) {
          link.isUnstable = seconds - stalled >= lasting.secondsMin;
        }
      });
    }
  }

  /** Returns the part of the time just passed that no stall of this process explains. */
  #unexplained(durationMs: number): number {
    const nowMs = this.#options.clock();
    const stalls = this.#stalls.filter(({ endMs }) => nowMs - endMs < durationMs);
    return stalls.reduce((left, { ms }) => left - ms, durationMs - this.#overdueMs(nowMs));
  }

  #overdueMs(nowMs: number): number {
    return Math.max(0, nowMs - (this.#tickedMs ?? nowMs) - this.#options.tickMs);
  }
}

/** The recent behaviour of the link to one peer. */
class Link {
  readonly breaks = new Incidents();
  readonly delays = new Incidents();
  isUnstable = false;
  askedMs = -Infinity;
  /** The shortest round trips in the present period and in the one before. */
  presentMs = Infinity;
  lastMs = Infinity;
  /** Longest delay in the present second. */
  worstMs = 0;
  #periodEndMs = 0;
  #breaks = 0;
  #bytes = 0;
  #wasCrowded = false;

  endSecond(nowMs: number, { breaks, sentBytes, queuedBytes, receivedBytes }: LinkCounts): void {
    const bytes = sentBytes - queuedBytes + receivedBytes;
    const isCrowded = bytes - this.#bytes >= crowdedBytes;
    // The traffic after a long delay may be the backlog of an outage.
    const isExplained = this.#wasCrowded || (isCrowded && this.worstMs < 1000);
    if (breaks > this.#breaks) {
      this.breaks.add(nowMs, Infinity, incidentSecondsMax);
    } else if (this.worstMs >= lateMs && !isExplained) {
      this.delays.add(nowMs, this.worstMs);
    }
    [this.#breaks, this.#bytes, this.#wasCrowded, this.worstMs] = [breaks, bytes, isCrowded, 0];
    if (nowMs >= this.#periodEndMs && this.presentMs < Infinity) {
      this.#periodEndMs = nowMs + usualPeriodMs;
      [this.lastMs, this.presentMs] = [this.presentMs, Infinity];
    }
  }
}

/** Counts the seconds that incidents have cost. */
class Incidents {
  #all: { readonly endMs: number; readonly seconds: number }[] = [];

  /** Adds an incident. Apart from `secondsMin`, a second counts for only one incident. */
  add(endMs: number, durationMs: number, secondsMin = 0): void {
    const free =
      Math.floor(endMs / 1000) - Math.floor((this.#all.at(-1)?.endMs ?? -Infinity) / 1000);
    const seconds = Math.min(incidentSecondsMax, Math.ceil(durationMs / 1000), free);
    this.#all = this.#all.filter((each) => endMs - each.endMs < lasting.windowMs);
    this.#all.push({ endMs, seconds: Math.max(secondsMin, seconds) });
  }

  /** Returns the seconds in the window, or 0 if no incident is recent. */
  seconds(nowMs: number): number {
    const all = this.#all.filter(({ endMs }) => nowMs - endMs < lasting.windowMs);
    const isRecent = all.some(({ endMs }) => nowMs - endMs < lasting.recentMs);
    return isRecent ? all.reduce((sum, { seconds }) => sum + seconds, 0) : 0;
  }
}
