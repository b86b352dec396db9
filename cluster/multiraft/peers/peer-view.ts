import type { NodeId } from "../../types.ts";
import type { RoundTrips } from "../interfaces/load.ts";
import { type Distances, majorityMs } from "./distances.ts";
import type { GroupsHost } from "./groups-host.ts";
import type { SilentPeers } from "./silent-peers.ts";
import { hangMs } from "./sync-times.ts";

/** Tells whether other nodes can be reached, how soon they answer, and whether they have space. */
export class PeerView {
  readonly #host: GroupsHost;

  readonly #silence: SilentPeers;
  readonly #distances: Distances;

  constructor(host: GroupsHost, silence: SilentPeers, distances: Distances) {
    this.#host = host;

    this.#silence = silence;
    this.#distances = distances;
  }

  isConnected(peer: NodeId): boolean {
    return this.#host.peers.isConnected(peer);
  }

  /** Returns whether the peer is connected, and has not fallen silent. */
  isReachable(peer: NodeId): boolean {
    return this.#host.peers.isConnected(peer) && !this.#silence.isSilent(peer);
  }

  /**
   * Returns whether the voters with enough disk space are too few for a majority. Leaders then
   * accept only commands that free space.
   */
  isDiskLow(voters: readonly NodeId[]): boolean {
    const { options, peers } = this.#host;
    const isLow = (id: NodeId): boolean =>
      id === options.nodeId ? options.space() !== "ok" : peers.isDiskLow(id);
    return voters.length > 0 && 2 * voters.filter(isLow).length >= voters.length;
  }

  /** Returns whether a write of this node, or of a reachable peer, hangs. */
  isDiskHanging(id: NodeId): boolean {
    const { options, peers, syncs } = this.#host;
    return id === options.nodeId
      ? syncs.waitingMs > hangMs
      : peers.syncMs(id) > hangMs && this.isReachable(id);
  }

  /**
   * Returns the time that a sync takes on a leader or candidate, and on the fastest reachable
   * voters that complete its majority. So one slow follower does not count.
   */
  majoritySyncMs(leader: NodeId, voters: readonly NodeId[]): number {
    const { options, peers, syncs } = this.#host;
    const ownMs = syncs.expectedMs;
    if (ownMs === 0 && !peers.hasSyncTimes) {
      return 0;
    }
    const timeOf = (id: NodeId): number => (id === options.nodeId ? ownMs : peers.syncMs(id));
    const othersMs = voters
      .filter((id) => id !== leader && (id === options.nodeId || this.isReachable(id)))
      .map(timeOf)
      .sort((a, b) => a - b);
    return Math.max(timeOf(leader), othersMs[Math.floor(voters.length / 2) - 1] ?? 0);
  }

  /** Returns whether this node is stopping and each of these peers is stopping or disconnected. */
  areAllLeaving(peers: readonly NodeId[]): boolean {
    return this.#host.state.isStopping && this.#host.peers.areAllLeaving(peers);
  }

  /**
   * Returns the distances of the peers, and the longest majority time of this node in the groups in
   * which it votes. That time is null if there is no such group, or if it is not known for one.
   */
  distances(): { readonly roundTripsMs: RoundTrips; readonly majorityMs: number | null } {
    const { nodeId } = this.#host.options;
    const roundTripsMs = this.#distances.roundTrips((peer) => this.isReachable(peer));
    const times = [...this.#host.replicas()]
      .map(({ raft }) => raft.configuration.voters)
      .filter((voters) => voters.includes(nodeId))
      .map((voters) => majorityMs(nodeId, voters, (id) => (id === nodeId ? roundTripsMs : {})));
    const longestMs = Math.max(...times);
    return { roundTripsMs, majorityMs: Number.isFinite(longestMs) ? longestMs : null };
  }

  /** Returns the round trip to a peer without the delays of load, or Infinity if unknown. */
  distanceMs(peer: NodeId): number {
    return this.#distances.to(peer);
  }

  /** Returns the time after which a peer's answer is overdue: a few of its usual round trips. */
  responseTimeoutMs(peer: NodeId): number {
    return this.#host.peers.responseTimeoutMs(peer);
  }
}
