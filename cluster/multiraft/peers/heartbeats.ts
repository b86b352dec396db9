import type { NodeId, ShardId } from "../../types.ts";
import type { Leadership } from "../interfaces/transport.ts";
import type { Replica } from "../replica/replica.ts";
import type { GroupsHost } from "./groups-host.ts";
import { quietTimeouts } from "./quiet-links.ts";

interface HeartbeatsHost extends Pick<GroupsHost, "options" | "replicas"> {
  peers(): Iterable<NodeId>;
  /** Returns whether a peer needs only rare heartbeats. */
  mayPause(peer: NodeId): boolean;

  /** Sends a frame to a peer soon, with these leaderships and all else that waits for it. */
  send(peer: NodeId, leads: readonly Leadership[]): void;
}

/**
 * Regularly sends a frame to every peer, which shows that this node is alive.
 *
 * The frames also say which groups this node leads: a new leadership at once, and all of them at
 * every election timeout. So every node knows the leader of every shard, even if the node has no
 * replica of the shard. It also notices when a leader no longer sends frames. On a quiet
 * link, only every second of these repetitions is sent.
 */
export class Heartbeats {
  readonly #host: HeartbeatsHost;
  readonly #leaders = new Map<ShardId, { leader: NodeId | null; term: number }>();
  #beatIn = 0;
  #repeatIn = 0;
  #repeats = 0;
  #isDiskLow = false;

  constructor(host: HeartbeatsHost) {
    this.#host = host;
  }

  /** Advances time, and sends the frames that are due. */
  tick(elapsedTicks: number): void {
    const { heartbeatTicks, electionTicks } = this.#host.options.raft;
    this.#beatIn -= elapsedTicks;
    this.#repeatIn -= elapsedTicks;
    if (this.#beatIn > 0) {
      return;
    }
    this.#beatIn = heartbeatTicks;
    const isRepeat = this.#repeatIn <= 0;
    this.#repeatIn = isRepeat ? electionTicks : this.#repeatIn;
    this.#repeats += Number(isRepeat);
    const isDiskLow = this.#host.options.space() !== "ok";
    const isForAll =
      (isRepeat && this.#repeats % quietTimeouts === 0) || isDiskLow !== this.#isDiskLow;
    this.#isDiskLow = isDiskLow;
    const leads = isRepeat ? this.#leads() : [];
    for (const peer of this.#host.peers()) {
      if (isForAll || !this.#host.mayPause(peer)) {
        this.#host.send(peer, leads);
      }
    }
  }

  /** Sends a frame to every peer at once. */
  beat(): void {
    this.#toAll([]);
  }

  /** Must be called when a peer has connected, or has ended the quiet of its link. */
  sendLeaderships(peer: NodeId): void {
    this.#host.send(peer, this.#leads());
  }

  /** Must be called after each change of a replica. Reports a new leader or a new term. */
  observe(replica: Replica): void {
    const { shard, raft, reads } = replica;
    const { leader, term } = raft;
    const known = this.#leaders.get(shard);
    if (known !== undefined && known.leader === leader && known.term === term) {
      return;
    }
    this.#leaders.set(shard, { leader, term });
    reads.release();
    if (leader === null && (known?.leader ?? null) === null) {
      return;
    }
    if (raft.isLeader) {
      this.announce(replica);
    }
    this.#host.options.events.onLeaderChange(shard, leader, term);
  }

  /** Tells all peers at once that a replica leads, and whether its shard has halted. */
  announce(replica: Replica): void {
    this.#toAll([leadershipOf(replica)]);
  }

  /** Must be called when a replica leaves this node. */
  forget(shard: ShardId): void {
    this.#leaders.delete(shard);
  }

  #toAll(leads: readonly Leadership[]): void {
    for (const peer of this.#host.peers()) {
      this.#host.send(peer, leads);
    }
  }

  #leads(): readonly Leadership[] {
    return [...this.#host.replicas()].filter(({ raft }) => raft.isLeader).map(leadershipOf);
  }
}

function leadershipOf({ shard, raft: { term }, shardHalt }: Replica): Leadership {
  if (shardHalt === null) {
    return { shard, term };
  }
  const { index, command, error } = shardHalt;
  return { shard, term, halt: { index, command, error } };
}
