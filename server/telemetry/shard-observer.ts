import type { NodeId, ShardId } from "../../cluster/types.ts";

/**
 * Called with each new leader of a shard. `leaderlessMs` is the time for which the shard had no
 * leader. It is null for the first leader since the replica opened.
 */
export type OnLeader = (shard: ShardId, leader: NodeId, leaderlessMs: number | null) => void;

/** Time for which a failover is reported, so that at least one scrape sees it. */
const failoverShownMs = 2 * 60_000;

/**
 * Measures over time for how long each shard had no leader, and for how long each member has been
 * behind its leader. The observer has no clock: callers pass the time as monotonic milliseconds.
 */
export class ShardObserver {
  readonly #shards = new Map<ShardId, Watched>();
  readonly #onLeader: OnLeader;
  #failovers: readonly Failover[] = [];

  constructor(onLeader: OnLeader) {
    this.#onLeader = onLeader;
  }

  /** Forgets the shards whose replicas have left this node, so that their absence is no outage. */
  keepOnly(isOpen: (shard: ShardId) => boolean): void {
    for (const shard of [...this.#shards.keys()].filter((each) => !isOpen(each))) {
      this.#shards.delete(shard);
    }
  }

  /**
   * Records the new leader of a shard, or that the shard has no leader.
   *
   * @param silentMs returns the time since data arrived from the old leader, which counts as part
   *   of the outage
   * @param hasTakenOver whether this node has won the election, and no leader had asked it to run
   */
  leaderChanged(
    shard: ShardId,
    leader: NodeId | null,
    nowMs: number,
    silentMs: (oldLeader: NodeId) => number,
    hasTakenOver = false,
  ): void {
    const watched = this.#of(shard, nowMs);
    if (watched.leader === leader) {
      return;
    }
    const silence = watched.leader === null ? 0 : silentMs(watched.leader);
    const since = watched.leaderlessSinceMs ?? Math.max(watched.openedAtMs, nowMs - silence);
    watched.leader = leader;
    if (leader === null) {
      watched.leaderlessSinceMs = since;
      return;
    }
    watched.leaderlessSinceMs = null;
    watched.leaderChanges += 1;
    watched.leaderlessMs += nowMs - since;
    // The duration is null for the first leader, because this node did not observe the shard before
    // it opened the replica.
    const durationMs = watched.leaderChanges > 1 ? nowMs - since : null;
    if (hasTakenOver && durationMs !== null) {
      const slower = this.#recentFailovers(nowMs).filter((each) => each.durationMs > durationMs);
      this.#failovers = [...slower, { endMs: nowMs, durationMs }];
    }
    this.#onLeader(shard, leader, durationMs);
  }

  /**
   * Returns the duration of the slowest recent failover that this node has ended, or 0. Only the
   * new leader counts one, because any other node may merely have been cut off.
   */
  slowestFailoverMs(nowMs: number): number {
    return Math.max(0, ...this.#recentFailovers(nowMs).map(({ durationMs }) => durationMs));
  }

  /** Returns the totals since the replica opened. */
  facts(shard: ShardId, nowMs: number): ShardFacts {
    const watched = this.#of(shard, nowMs);
    const open =
      watched.leaderlessSinceMs === null ? 0 : Math.max(0, nowMs - watched.leaderlessSinceMs);
    const leaderlessMs = watched.leaderlessMs + open;
    const ageMs = nowMs - watched.openedAtMs;
    return {
      availability: ageMs <= 0 ? 0 : Math.max(0, 1 - leaderlessMs / ageMs),
      unavailableSeconds: leaderlessMs / 1000,
      leaderChanges: watched.leaderChanges,
    };
  }

  /**
   * Returns for how many milliseconds each member has been behind the leader: the age of the oldest
   * sample whose entries the member has not all received. It is 0 if the member has all entries of
   * the previous sample. Call this on the leader at regular intervals.
   */
  sampleLag(
    shard: ShardId,
    { lastIndex, progress }: LeaderLog,
    nowMs: number,
  ): ReadonlyMap<NodeId, number> {
    const { lags } = this.#of(shard, nowMs);
    const behind = new Map<NodeId, number>();
    for (const member of lags.keys()) {
      if (!progress.has(member)) {
        lags.delete(member);
      }
    }
    for (const [member, { matchIndex }] of progress) {
      const lag = lags.get(member);
      if (lag === undefined || matchIndex >= lag.targetIndex) {
        lags.set(member, { targetIndex: lastIndex, sinceMs: nowMs });
        behind.set(member, 0);
      } else {
        behind.set(member, nowMs - lag.sinceMs);
      }
    }
    return behind;
  }

  #recentFailovers(nowMs: number): readonly Failover[] {
    return this.#failovers.filter(({ endMs }) => nowMs - endMs < failoverShownMs);
  }

  #of(shard: ShardId, nowMs: number): Watched {
    let watched = this.#shards.get(shard);
    if (watched === undefined) {
      watched = {
        openedAtMs: nowMs,
        leader: null,
        leaderlessSinceMs: nowMs,
        leaderlessMs: 0,
        leaderChanges: 0,
        lags: new Map(),
      };
      this.#shards.set(shard, watched);
    }
    return watched;
  }
}

/** Measurements of one shard since its replica opened on this node. */
export interface ShardFacts {
  /** Fraction of the time in which the shard had a leader, from 0 to 1. */
  readonly availability: number;
  readonly unavailableSeconds: number;
  readonly leaderChanges: number;
}

/** The end of a leader's log, and how much of the log each other member has. */
interface LeaderLog {
  readonly lastIndex: number;
  readonly progress: ReadonlyMap<NodeId, { readonly matchIndex: number }>;
}

interface Failover {
  readonly endMs: number;
  readonly durationMs: number;
}

interface Watched {
  readonly openedAtMs: number;
  leader: NodeId | null;
  /** Start of the current period without a leader, or null if there is a leader. */
  leaderlessSinceMs: number | null;
  /** Total duration of earlier periods without a leader. */
  leaderlessMs: number;
  leaderChanges: number;
  readonly lags: Map<NodeId, Lag>;
}

/** A member that has not reached `targetIndex`, which the leader's log had at `sinceMs`. */
interface Lag {
  readonly targetIndex: number;
  readonly sinceMs: number;
}
