import type { NodeId } from "../../types.ts";
import type { DesiredReplicas } from "../interfaces/desired-replicas.ts";
import type { GroupsHost } from "../peers/groups-host.ts";
import type { PeerView } from "../peers/peer-view.ts";
import type { Replica } from "../replica/replica.ts";
import type { IdleGroups } from "./idle-groups.ts";

/**
 * Decides when the replicas of this node campaign. The voters of a group do so in a fixed order,
 * with gaps that grow with the distance of the nodes.
 */
export class Elections {
  readonly #host: GroupsHost;
  readonly #peerView: PeerView;
  readonly #idleGroups: IdleGroups;
  /** Round trip on which the current election timeouts are based, in ticks. */
  #roundTripTicks = 0;

  constructor(host: GroupsHost, peerView: PeerView, idleGroups: IdleGroups) {
    this.#host = host;
    this.#peerView = peerView;
    this.#idleGroups = idleGroups;
  }

  /** Updates `isWanted` and the election priority of a replica from the cluster map. */
  prefer(replica: Replica): void {
    const desired = this.#host.desired(replica);
    const { id } = replica.raft;
    replica.isWanted =
      desired === null || desired.voters.includes(id) || desired.learners.includes(id);
    const rank = this.#electionOrder(replica).indexOf(id);
    replica.raft.setElectionPriority(electionDelay(rank, this.#roundTripTicks));
  }

  /** Adapts the election timeouts when the round trips have changed. */
  followDistance(): void {
    const { peers, options } = this.#host;
    const { tickMs } = options.limits;
    const measured = peers.farthestMs / tickMs;
    const ticks = roundTripTicks(this.#roundTripTicks, measured, options.raft.electionTicks);
    if (ticks !== this.#roundTripTicks) {
      this.#roundTripTicks = ticks;
      for (const replica of this.#host.replicas()) {
        this.prefer(replica);
      }
      const delayMs = electionDelay(0, ticks) * tickMs;
      options.events.onElectionDelay?.(delayMs, peers.farthestMs);
    }
  }

  /** Gives the elections of a replica the time to write their votes. */
  allowForSyncs({ raft }: Replica): void {
    const syncMs = this.#peerView.majoritySyncMs(raft.id, raft.configuration.voters);
    raft.setVoteTicks((syncsPerElection * syncMs) / this.#host.options.limits.tickMs);
  }

  #electionOrder(replica: Replica): readonly NodeId[] {
    const { voters } = replica.raft.configuration;
    return electionOrder(this.#host.desired(replica) ?? { voters, learners: [] });
  }

  /**
   * Starts an election without waiting for the timeout, if the group has no leader, this replica is
   * the first in the election order, and it can reach a majority.
   */
  campaignWhenFirst(replica: Replica): void {
    const { raft } = replica;
    const { voters } = raft.configuration;
    const [first] = this.#electionOrder(replica);
    if (replica.isHeld || raft.leader !== null || first !== raft.id || !voters.includes(raft.id)) {
      return;
    }
    const reachable = voters.filter((id) => id === raft.id || this.#host.peers.isConnected(id));
    if (reachable.length * 2 > voters.length) {
      raft.campaign();
      this.#idleGroups.wake(replica);
    }
  }
}

/**
 * Returns the voters of a group in the order in which they should start elections. Groups with the
 * same voters have the same order, so their leaderships stay together when a leader fails. Nodes
 * that are leaving come last.
 */
export function electionOrder({ voters, leaving = [] }: DesiredReplicas): readonly NodeId[] {
  const isLeaving = (id: NodeId): number => Number(leaving.includes(id));
  return voters.toSorted((a, b) => isLeaving(a) - isLeaving(b) || (a < b ? -1 : 1));
}

/**
 * Difference in ticks between the election delays of two successive voters in a group's election
 * order. It is as long as the random part of the election timeout, so that two voters never
 * campaign together, and long enough for the first voter to win before the second one starts an
 * election.
 */
const ticksPerRank = 3;

/**
 * Election delay in ticks of the first voter. Other replicas may have received the leader's last
 * message up to this many ticks later. They refuse votes for that much longer, so an earlier
 * election would fail.
 */
const firstRankTicks = 2;

/**
 * Returns the round trip, in whole ticks, on which the election timeouts should be based. Keeps
 * `current` while the measured round trip is close to it, so that small variations change nothing.
 */
export function roundTripTicks(current: number, measuredTicks: number, max: number): number {
  const isClose = Math.abs(measuredTicks - current) < 0.75;
  return isClose ? current : Math.min(max, Math.round(measuredTicks));
}

/** The candidate writes its vote, and then the voters do. Each may wait for an earlier write. */
const syncsPerElection = 4;

/** An election takes two round trips: one for the pre-votes, and one for the votes. */
const roundTripsPerElection = 2;

/**
 * Returns the delay that is added to the election timeout of a voter. It grows with the distance of
 * the nodes, so that an election has enough time to end, and a late heartbeat does not cause an
 * election.
 *
 * The delay is never negative, so every voter waits for at least `electionTicks` before it
 * campaigns. The leases of all leaders rely on this. So they are valid even if the nodes have
 * measured different round trips.
 *
 * @param rank index of the voter in the election order
 * @param roundTripTicks round trip to the farthest node
 */
export function electionDelay(rank: number, roundTripTicks: number): number {
  const electionTicks = Math.floor(roundTripsPerElection * roundTripTicks);
  return firstRankTicks + electionTicks + Math.max(0, rank) * (ticksPerRank + electionTicks);
}
