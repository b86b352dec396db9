import { type NodeId, metaShard } from "../../types.ts";
import type { Frame } from "../interfaces/transport.ts";
import type { Replica } from "../replica/replica.ts";
import type { GroupsHost } from "./groups-host.ts";

/** Number of election timeouts between two heartbeats on a quiet link. */
export const quietTimeouts = 2;
/** Number of election timeouts for which a new link is not quiet. It measures its round trip. */
const firstTimeouts = 8;

interface QuietLinksHost extends GroupsHost {
  /** Returns the ticks since the start, as `Peers` counts them. */
  now(): number;
  /** Sends a frame to a peer soon. */
  send(peer: NodeId, suspects: readonly NodeId[]): void;
}

interface Link {
  /** Tick until which this node needs frequent heartbeats of the peer. */
  neededUntil: number;
  /** `Frame.mayPause` of the peer's last frame. */
  mayPause: boolean;
  heardTick: number;
  roundTripTicks: number;
  /** Whether this node has told the others that the peer is silent. */
  isReported: boolean;
}

/**
 * Decides which links need frequent heartbeats. A link is **quiet** while the frames of both nodes
 * say `mayPause`. The peer then does not count as silent. Once a node needs the link, it says so,
 * and the peer has the usual time to answer. README.md lists the reasons to need a link.
 */
export class QuietLinks {
  readonly #host: QuietLinksHost;
  /** The links to the connected peers. */
  readonly #links = new Map<NodeId, Link>();
  #partners: ReadonlySet<NodeId> = new Set();
  #partnersTick = -Infinity;

  constructor(host: QuietLinksHost) {
    this.#host = host;
  }

  /** Returns `Frame.mayPause` for the next frame to a peer. */
  readonly letsPause = (peer: NodeId): boolean =>
    this.#host.now() >= (this.#links.get(peer)?.neededUntil ?? Infinity);

  /** The peers from which this node expects only rare heartbeats. */
  get quietPeers(): readonly NodeId[] {
    return [...this.#links].flatMap(([peer, link]) => (this.#isQuiet(link) ? peer : []));
  }

  /**
   * Returns whether the peer needs only rare heartbeats. They stay frequent a little longer than
   * the link is needed, because the frame that announces the pause may be lost.
   */
  mayPause(peer: NodeId): boolean {
    const link = this.#links.get(peer);
    return link !== undefined && this.#isQuiet(link, this.#host.options.limits.silentPeerTicks);
  }

  markConnected(peer: NodeId): void {
    const now = this.#host.now();
    this.#links.set(peer, {
      neededUntil: now + firstTimeouts * this.#host.options.raft.electionTicks,
      mayPause: false,
      heardTick: now,
      roundTripTicks: 0,
      isReported: false,
    });
  }

  markDisconnected(peer: NodeId): void {
    this.#links.delete(peer);
  }

  /** Records a frame. Returns true if the peer has begun to need the link, and awaits an answer. */
  recordFrame(peer: NodeId, frame: Frame, roundTripMs: number | null): boolean {
    for (const suspect of frame.suspects ?? []) {
      this.need(suspect);
    }
    const link = this.#links.get(peer);
    if (link === undefined) {
      return false;
    }
    const didPause = link.mayPause;
    link.mayPause = frame.mayPause === true;
    link.heardTick = this.#host.now();
    link.isReported = false;
    if (roundTripMs !== null) {
      const { limits, raft } = this.#host.options;
      link.roundTripTicks = Math.min(Math.floor(roundTripMs / limits.tickMs), raft.electionTicks);
    }
    return didPause && !link.mayPause;
  }

  /** Asks a peer for frequent heartbeats, for `forMs` and another election timeout. */
  need(peer: NodeId, forMs = 0): void {
    const link = this.#links.get(peer);
    if (link === undefined) {
      return;
    }
    const { raft, limits } = this.#host.options;
    const now = this.#host.now();
    if (now >= link.neededUntil) {
      this.#host.send(peer, []);
    }
    const until = now + raft.electionTicks + forMs / limits.tickMs;
    link.neededUntil = Math.max(link.neededUntil, until);
  }

  /** Must be called with each tick. */
  tick(): void {
    const { peers, options } = this.#host;
    const { heartbeatTicks, electionTicks } = options.raft;
    const now = this.#host.now();
    if (now - this.#partnersTick >= heartbeatTicks) {
      this.#partnersTick = now;
      this.#partners = partnersOf(this.#host.replicas());
    }
    const overdueTicks = quietTimeouts * (electionTicks + heartbeatTicks);
    for (const [peer, link] of this.#links) {
      const isQuiet = this.#isQuiet(link);
      if (isQuiet) {
        // The time for an answer begins only when the link is needed, and includes the round trip.
        peers.recordFrame(peer, now + link.roundTripTicks);
      }
      const isSilent = peers.isSilent(peer, now, options.limits.silentPeerTicks);
      if (this.#partners.has(peer) && isSilent && !link.isReported) {
        link.isReported = true;
        this.#report(peer);
      }
      if (
        this.#partners.has(peer) ||
        isSilent ||
        (isQuiet && now - link.heardTick > overdueTicks)
      ) {
        this.need(peer);
      }
    }
  }

  /** Makes all nodes check a silent partner. Checks them, too, since this node may be cut off. */
  #report(suspect: NodeId): void {
    for (const peer of this.#links.keys()) {
      this.need(peer);
      this.#host.send(peer, [suspect]);
    }
  }

  #isQuiet(link: Link, forTicks = 0): boolean {
    return link.mayPause && this.#host.now() >= link.neededUntil + forTicks;
  }
}

/**
 * Returns the nodes on which the replicas depend: the other members of their groups. But every node
 * is a member of the meta shard, whose learners depend only on its leader.
 */
function partnersOf(replicas: Iterable<Replica>): ReadonlySet<NodeId> {
  const partners = new Set<NodeId>();
  for (const replica of replicas) {
    const { id, leader, isLeader, configuration } = replica.raft;
    let members = replica.otherMembers();
    if (replica.shard === metaShard && !isLeader) {
      const voters = [...configuration.voters, ...configuration.votersOutgoing];
      members = leader === null || voters.includes(id) ? voters : [leader];
    }
    members.forEach((member) => partners.add(member));
  }
  return partners;
}
