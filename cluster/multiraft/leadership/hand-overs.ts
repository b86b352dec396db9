import { quorumVote } from "../../raft/quorum.ts";
import { type LogIndex, metaShard, type NodeId, type ShardId, type Term } from "../../types.ts";
import { type DesiredReplicas, sameMembers } from "../interfaces/desired-replicas.ts";
import type { HandOverReason, LeadershipPlan } from "../interfaces/events.ts";
import { roundTripTo } from "../peers/distances.ts";
import type { GroupsHost } from "../peers/groups-host.ts";
import type { PeerView } from "../peers/peer-view.ts";
import type { Replica } from "../replica/replica.ts";
import { bestPlaced, type LeadershipView, type LedGroup, planLeaderships } from "./plan.ts";
import { bestSuccessor, isReadyToLead } from "./successors.ts";

interface HandOversHost extends GroupsHost {
  readonly peerView: PeerView;
}

/** Each check multiplies the request counts by this factor, so that recent requests count most. */
const requestDecay = 0.9;

/** A leader that an operator has chosen, and the terms in which this node handed over to it. */
interface Choice {
  readonly leader: NodeId;
  readonly terms: Set<Term>;
}

/**
 * Number of times that a node hands a group to the chosen leader. That leader may not know the
 * choice, for example after a restart. It then gives the group back each time.
 */
const chosenHandOversMax = 3;

/**
 * Number of checks for which a successor may lack a committed entry. Under steady writes, slower
 * followers always lack the latest ones. These checks take less time than a transfer may.
 */
const lagChecks = 3;

/**
 * A stuck write must have taken this many times as long as the writes of a successor. Its election
 * and its first entry need three syncs, during which the group serves nobody.
 */
const fasterFactor = 4;

/**
 * Hands leaderships of this node to other nodes: when distances or loads require it, when this node
 * is being drained, when it stops, and when its disk hangs.
 */
export class HandOvers {
  readonly #host: HandOversHost;
  readonly #wake: (replica: Replica) => void;
  /** Leaders that an operator has chosen. Distances and loads do not move their groups. */
  readonly #chosen = new Map<ShardId, Choice>();
  /** The commit indexes of a group at the last `lagChecks` checks and now, the oldest first. */
  readonly #commits = new WeakMap<Replica, LogIndex[]>();
  #leaderZones: NonNullable<DesiredReplicas["leaderZones"]> = [];
  #reason: LeadershipPlan["reason"] | null = null;
  #reasonSince = 0;

  /** @param wake makes a group tick, if it is idle */
  constructor(host: HandOversHost, wake: (replica: Replica) => void) {
    this.#host = host;
    this.#wake = wake;
  }

  /**
   * Compares two cluster maps. If only the order of a group's voters has changed, an operator has
   * chosen the first voter as the leader. The choice holds at most until this process ends, or
   * until the leader zones change.
   */
  follow(
    before: ReadonlyMap<ShardId, DesiredReplicas>,
    now: ReadonlyMap<ShardId, DesiredReplicas>,
  ): void {
    const zones = now.get(metaShard)?.leaderZones ?? [];
    const [old, present] = [this.#leaderZones, zones].map((it) =>
      it.map(({ zone }) => zone).join(),
    );
    if (old !== present) {
      this.#chosen.clear();
    }
    this.#leaderZones = zones;
    for (const shard of [...this.#chosen.keys()].filter((each) => !now.has(each))) {
      this.#chosen.delete(shard);
    }
    for (const [shard, { voters }] of now) {
      const known = before.get(shard)?.voters ?? [];
      const [leader] = voters;
      const isReordered = voters.some((id, at) => id !== known[at]) && sameMembers(voters, known);
      if (leader !== undefined && isReordered) {
        this.#chosen.set(shard, { leader, terms: new Set() });
      }
    }
  }

  /**
   * Starts to move leaderships to the nodes that should have them. Follows a plan only if its
   * reason has lasted for `rebalanceTicks`. Called every few ticks.
   */
  check(now: number): void {
    for (const replica of this.#host.replicas()) {
      this.#noteCommit(replica);
    }
    this.#leaveWhenDrained();
    this.#followChoices();
    const plan = planLeaderships(this.#view());
    for (const replica of this.#host.replicas()) {
      replica.requests *= requestDecay;
    }
    const reason = plan?.reason ?? null;
    if (reason !== this.#reason) {
      this.#reason = reason;
      this.#reasonSince = now;
    }
    const { events, limits } = this.#host.options;
    if (plan === null || now - this.#reasonSince < limits.rebalanceTicks) {
      return;
    }
    this.#reasonSince = now;
    events.onLeadershipPlan?.(plan);
    const targets = new Map(plan.transfers.map(({ shard, to }) => [shard, to]));
    for (const replica of this.#led()) {
      const to = targets.get(replica.shard);
      if (to !== undefined) {
        this.start(replica, to, plan.reason);
      }
    }
  }

  #noteCommit(replica: Replica): void {
    if (replica.raft.isLeader && !replica.raft.isQuiesced) {
      const before = this.#commits.get(replica) ?? [];
      this.#commits.set(replica, [...before.slice(-lagChecks), replica.raft.commitIndex]);
    } else {
      this.#commits.delete(replica);
    }
  }

  #view(): LeadershipView {
    const { options, peers } = this.#host;
    const { nodeId, loadOf } = options;
    const leaders = [...this.#host.replicas()].flatMap(({ raft }) => raft.leader ?? []);
    return {
      nodeId,
      leaders: new Set(leaders),
      loadOf: (id) => (id === nodeId || peers.isConnected(id) ? loadOf(id) : null),
      zoneRankOf: this.#zoneRankOf,
      led: () =>
        this.#led()
          .filter(({ shard }) => this.#chosen.get(shard)?.leader !== nodeId)
          .map((replica) => this.#groupOf(replica)),
    };
  }

  #groupOf(replica: Replica): LedGroup {
    const successors = (): readonly NodeId[] => this.#successors(replica).filter(this.#keepsUp);
    return {
      shard: replica.shard,
      requests: replica.requests,
      voters: replica.raft.configuration.voters,
      get successors() {
        return successors();
      },
    };
  }

  /** Returns whether the writes of a peer are not stuck. Otherwise it may give a group back. */
  readonly #keepsUp = (id: NodeId): boolean =>
    this.#host.peers.syncMs(id) < this.#host.options.limits.stuckWriteMs;

  readonly #zoneRankOf = (id: NodeId): number => {
    const rank = this.#leaderZones.findIndex(({ nodes }) => nodes.includes(id));
    return rank < 0 ? this.#leaderZones.length : rank;
  };

  /**
   * Returns the best placed followers. A node that leaves has no time to ask them for their
   * distances. But it is near a majority, so the followers next to it are, too.
   */
  #bestPlaced(followers: readonly NodeId[]): readonly NodeId[] {
    const { nodeId, loadOf } = this.#host.options;
    const timeOf = (id: NodeId): number => roundTripTo(id, loadOf(nodeId)?.roundTripsMs);
    return bestPlaced(followers, this.#zoneRankOf, timeOf);
  }

  #led(): readonly Replica[] {
    return [...this.#host.replicas()].filter(({ raft }) => raft.isLeader);
  }

  /** Returns the followers that can take over. They have all entries up to `index`. */
  #successors(replica: Replica, index = this.#commits.get(replica)?.[0]): readonly NodeId[] {
    const status = replica.raft.status();
    const desired = this.#host.desired(replica);
    const voters = desired?.voters ?? status.configuration.voters;
    return voters.filter((id) => isReadyToLead(status, id, this.#mayLead(replica), index));
  }

  /** Returns a function that checks whether a node may take over a group. */
  #mayLead(replica: Replica): (id: NodeId) => boolean {
    const { peers } = this.#host;
    const leaving = this.#host.desired(replica)?.leaving ?? [];
    return (id) => peers.mayLead(id) && !leaving.includes(id) && !replica.wrongMembers.has(id);
  }

  #followChoices(): void {
    for (const [shard, { leader, terms }] of this.#chosen) {
      const replica = this.#led().find((led) => led.shard === shard);
      if (replica !== undefined && this.#successors(replica).includes(leader)) {
        terms.add(replica.raft.term);
        if (terms.size > chosenHandOversMax) {
          this.#chosen.delete(shard);
        } else {
          this.start(replica, leader, "chosen");
        }
      }
    }
  }

  #leaveWhenDrained(): void {
    const { nodeId } = this.#host.options;
    for (const replica of this.#led()) {
      if (this.#host.desired(replica)?.leaving?.includes(nodeId) === true) {
        this.#leave(replica);
      }
    }
  }

  /**
   * Starts to hand over every group that this node leads, if a healthy follower can take over.
   * Returns the number of groups that have such a follower.
   */
  all(): number {
    return this.#led().filter((replica) => this.#leave(replica)).length;
  }

  /**
   * Hands over the groups in which a majority has much faster disks. Otherwise the election and all
   * writes would wait for a slow disk, too. This node then keeps the group, and answers its reads.
   *
   * @param waitingMs time for which a write of this node has been waiting
   */
  toFasterDisks(waitingMs: number): void {
    const { peers, peerView, options } = this.#host;
    const isFaster = (id: NodeId): boolean =>
      peerView.isReachable(id) && fasterFactor * peers.syncMs(id) <= waitingMs;
    const left = this.#led().filter((replica) => {
      const { configuration, progress, transferTarget } = replica.raft.status();
      const votesSoon = (id: NodeId): boolean =>
        progress.get(id)?.isQuarantined === false && isFaster(id);
      const isUseful = transferTarget === null && quorumVote(configuration, votesSoon) === "won";
      return isUseful && this.#leave(replica, isFaster);
    });
    if (left.length > 0) {
      options.events.onStuckWrite?.(
        waitingMs,
        left.map(({ shard }) => shard),
      );
    }
  }

  /**
   * Hands over the groups for which a follower with free space has all committed entries. If all
   * followers are behind, this node keeps the group, because a new leader would refuse deletions
   * until it has caught up.
   */
  toFreeDisks(): void {
    for (const replica of this.#led()) {
      const ready = this.#successors(replica, replica.raft.commitIndex);
      const [successor] = this.#bestPlaced(ready).toSorted();
      if (successor !== undefined) {
        this.start(replica, successor, "leaving");
      }
    }
  }

  /** Starts to hand over a group. Returns false if no suitable follower can take over. */
  #leave(replica: Replica, isSuitable: (id: NodeId) => boolean = () => true): boolean {
    const status = replica.raft.status();
    const mayLead = this.#mayLead(replica);
    const best = this.#bestPlaced(
      this.#successors(replica).filter(isSuitable).filter(this.#keepsUp),
    );
    const successor =
      bestSuccessor(status, (id) => best.includes(id)) ??
      bestSuccessor(status, (id) => mayLead(id) && isSuitable(id));
    if (successor !== null && status.transferTarget === null) {
      this.start(replica, successor, "leaving");
    }
    return successor !== null;
  }

  /** Cancels transfers of leadership to a peer that is stopping, and so would ignore them. */
  cancel(to: NodeId): void {
    for (const replica of this.#host.replicas()) {
      replica.raft.cancelTransfer(to);
      this.#host.mark(replica);
    }
  }

  /** Starts to hand over one group, unless a transfer of it is in progress. */
  start(replica: Replica, to: NodeId, reason: HandOverReason): void {
    if (replica.raft.transferLeader(to)) {
      this.#host.options.events.onHandOver?.(replica.shard, reason);
      this.#wake(replica);
      this.#host.mark(replica);
    }
  }
}
