import type { NodeState } from "../../cluster/sharding/cluster-map.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import type { Log } from "../base/runtime/log.ts";
import type { Timer, Timers } from "../base/runtime/timers.ts";

/** The present state of the cluster. It decides whether a warning that is due is still true. */
export interface OutageView {
  /** Returns false for a shard that was deleted. */
  readonly lacksLeader: (shard: ShardId) => boolean;
  /** Returns null for a node that is not in the cluster. */
  readonly stateOf: (peer: NodeId) => NodeState | null;
}

/** The move of a shard from one leader to another. */
interface Failover {
  readonly from: NodeId;
  readonly leaderlessMs: number;
  readonly atMs: number;
}

/** The state of a node that has lost its connection to this node. */
interface Outage {
  evidence: "gone" | "lost";
  /** Shards that the lost node led and that have no new leader yet. */
  readonly waiting: Set<ShardId>;
  reminder: Timer | null;
}

/**
 * Time for which the move of a shard is remembered. When a node freezes, its shards get new leaders
 * before its connection is closed. The report about the node must include these moves.
 */
const rememberMs = 30_000;
/** Time after which a warning lists the shards of a lost node that still have no leader. */
const leaderlessWarnMs = 10_000;
/** Time after which a failing connection to a node causes a warning. */
const connectMs = 30_000;

/**
 * Logs one line for each lost node. The line says how the node was lost, and for how long the
 * shards that it led had no leader.
 */
export class OutageLog {
  readonly #log: Log;
  readonly #clock: () => number;
  readonly #timers: Timers;
  readonly #view: OutageView;
  /** The last known leader of each shard. */
  readonly #leaders = new Map<ShardId, NodeId>();
  readonly #failovers = new Map<ShardId, Failover>();
  readonly #outages = new Map<NodeId, Outage>();
  /** The latest problem of each failing connection, and the timer that logs it. */
  readonly #problems = new Map<NodeId, { problem: string; readonly reminder: Timer }>();
  #isStopped = false;

  constructor(log: Log, clock: () => number, timers: Timers, view: OutageView) {
    this.#view = view;
    this.#log = log;
    this.#clock = clock;
    this.#timers = timers;
  }

  /** Records that a shard has a new leader, after `leaderlessMs` without one. */
  leaderChanged(shard: ShardId, leader: NodeId, leaderlessMs: number): void {
    const from = this.#leaders.get(shard);
    this.#leaders.set(shard, leader);
    if (from === undefined || from === leader) {
      return;
    }
    this.#failovers.set(shard, { from, leaderlessMs, atMs: this.#clock() });
    const outage = this.#outages.get(from);
    if (outage?.waiting.delete(shard) === true && outage.waiting.size === 0) {
      this.#report(from, outage);
    }
  }

  /** Records that the connection to a node has ended. A second call updates the reason. */
  disconnected(peer: NodeId, evidence: "gone" | "lost"): void {
    if (this.#isStopped) {
      return;
    }
    const known = this.#outages.get(peer);
    if (known !== undefined) {
      known.evidence = evidence;
      return;
    }
    if (this.#view.stateOf(peer) === null) {
      this.#log.debug({ peer }, "closed the connection to a node that is not in the cluster");
      return;
    }
    const led = [...this.#leaders].filter(([, leader]) => leader === peer);
    const waiting = new Set(led.map(([shard]) => shard));
    const outage: Outage = { evidence, waiting, reminder: null };
    this.#outages.set(peer, outage);
    if (waiting.size === 0) {
      this.#report(peer, outage);
    } else {
      outage.reminder = this.#timers.after(leaderlessWarnMs, () => this.#remind(peer, outage));
    }
  }

  /**
   * Records a failed attempt to connect to a node. If no attempt succeeds for `connectMs`, the
   * problem is logged as a warning, unless the node was removed or is drained.
   */
  notConnected(peer: NodeId, problem: string): void {
    this.#log.debug({ peer, problem }, "connection attempt failed");
    const known = this.#problems.get(peer);
    if (known !== undefined) {
      known.problem = problem;
    } else if (!this.#isStopped) {
      const reminder = this.#timers.after(connectMs, () => {
        const state = this.#view.stateOf(peer);
        if (state === null) {
          this.#problems.delete(peer);
        } else {
          const level = state === "draining" ? "info" : "warn";
          this.#log[level]({ peer, problem: entry.problem }, "still no connection to a node");
        }
      });
      const entry = { problem, reminder };
      this.#problems.set(peer, entry);
    }
  }

  /** Records that a node is connected. If it was lost before, logs that it is back. */
  connected(peer: NodeId): void {
    this.#problems.get(peer)?.reminder.cancel();
    this.#problems.delete(peer);
    const outage = this.#outages.get(peer);
    if (outage !== undefined) {
      outage.reminder?.cancel();
      this.#outages.delete(peer);
      this.#log.info({ peer }, "a lost node is back");
    }
  }

  /** Forgets the shards that have no replica on this node any more. */
  keepOnly(isOpen: (shard: ShardId) => boolean): void {
    for (const shard of [...this.#leaders.keys()].filter((each) => !isOpen(each))) {
      this.#leaders.delete(shard);
      this.#failovers.delete(shard);
    }
  }

  /** Ends all reports. Call it when this node stops, because that is no outage of the others. */
  stop(): void {
    this.#isStopped = true;
    for (const { reminder } of [...this.#outages.values(), ...this.#problems.values()]) {
      reminder?.cancel();
    }
  }

  #remind(peer: NodeId, outage: Outage): void {
    // `leaderChanged` is not called for a shard whose replica has left this node.
    for (const shard of [...outage.waiting].filter((each) => !this.#view.lacksLeader(each))) {
      outage.waiting.delete(shard);
      this.#leaders.delete(shard);
    }
    const shards = [...outage.waiting].sort((a, b) => a - b);
    if (shards.length === 0) {
      this.#report(peer, outage);
    } else {
      this.#log.warn({ peer, shards }, "lost a node, and shards that it led have no leader yet");
    }
  }

  #report(peer: NodeId, outage: Outage): void {
    outage.reminder?.cancel();
    const sinceMs = this.#clock() - rememberMs;
    const moved: Failover[] = [];
    for (const [shard, failover] of this.#failovers) {
      if (failover.from === peer) {
        // Each failover belongs to one report, even if the node is soon lost again.
        this.#failovers.delete(shard);
        if (failover.atMs >= sinceMs) {
          moved.push(failover);
        }
      }
    }
    const reason = outage.evidence === "gone" ? "its process has ended" : "it does not answer";
    if (moved.length === 0) {
      this.#log.info({ peer, reason }, "lost a node; it led no shard");
      return;
    }
    const longestMs = Math.round(Math.max(...moved.map(({ leaderlessMs }) => leaderlessMs)));
    this.#log.info(
      { peer, reason, shards: moved.length, leaderlessMs: longestMs },
      "lost a node; all shards that it led have a new leader",
    );
  }
}
