import type { Message } from "../raft/message.ts";
import type { NodeId, ShardId } from "../types.ts";
import type { DigestCheck } from "./digests/digest-check.ts";
import type { Frame, SnapshotHeader } from "./interfaces/transport.ts";
import type { Elections } from "./leadership/elections.ts";
import type { HandOvers } from "./leadership/hand-overs.ts";
import type { IdleGroups } from "./leadership/idle-groups.ts";
import type { LongLogKeeper } from "./long-log/keeper.ts";
import { type MessageFilterHost, mustDrop } from "./message-filter.ts";
import type { Distances } from "./peers/distances.ts";
import type { Heartbeats } from "./peers/heartbeats.ts";
import type { QuietLinks } from "./peers/quiet-links.ts";
import type { SilentPeers } from "./peers/silent-peers.ts";
import type { Freshness } from "./reads/freshness.ts";
import type { Replica } from "./replica/replica.ts";
import type { SnapshotTransfers } from "./snapshots/transfers.ts";
import type { TurnLoop } from "./turn/turn-loop.ts";

/** Dependencies of `PeerInbox`. */
export interface InboxHost extends MessageFilterHost {
  readonly byShard: ReadonlyMap<ShardId, Replica>;
  readonly turn: TurnLoop;
  readonly silence: SilentPeers;
  readonly idleGroups: IdleGroups;
  readonly elections: Elections;
  readonly distances: Distances;
  readonly links: QuietLinks;
  readonly heartbeats: Heartbeats;
  readonly handOvers: HandOvers;
  readonly keeper: LongLogKeeper;
  readonly digests: DigestCheck;
  readonly freshness: Freshness;
  readonly snapshots: SnapshotTransfers;
}

/** Receives everything that comes from the transport, and passes it to the parts that need it. */
export class PeerInbox {
  readonly #host: InboxHost;

  constructor(host: InboxHost) {
    this.#host = host;
  }

  onFrame(from: NodeId, frame: Frame): void {
    const { options, state, byShard, turn, digests, freshness } = this.#host;
    if (state.isHeld) {
      return;
    }
    const nowMs = options.clock();
    this.#readHeader(from, frame, nowMs);
    for (const digest of frame.digests) {
      digests.heard(from, digest);
    }
    if (frame.leads.length > 0) {
      options.events.onPeerLeads(from, frame.leads);
    }
    for (const { shard, message, awaitsCommit = false } of frame.messages) {
      const replica = byShard.get(shard);
      if (replica !== undefined && !mustDrop(this.#host, replica, message, frame.epoch)) {
        this.#deliver(from, replica, message);
        if (message.type === "AppendEntriesResponse") {
          turn.notices.heard(replica, from, awaitsCommit);
        }
      }
    }
    freshness.heard(from, frame, nowMs);
    for (const request of frame.requests) {
      options.events.onRequest(from, request);
    }
    for (const response of frame.responses) {
      options.events.onResponse(from, response);
    }
  }

  /** Records what a frame says about its sender and about the link. */
  #readHeader(from: NodeId, frame: Frame, nowMs: number): void {
    const { options, turn, peers, silence, keeper, handOvers, links, heartbeats, distances } =
      this.#host;
    turn.raiseFloor(frame.floor);
    peers.recordFrame(from, silence.now);
    peers.recordEpoch(from, frame.epoch);
    peers.recordDiskSpace(from, frame.isDiskLow);
    peers.recordSyncTime(from, frame.syncMs ?? 0);
    keeper.heard(frame.needsLongLog);
    if (frame.isStopping && peers.markStopping(from)) {
      handOvers.cancel(from);
    }
    if (frame.sentMs > 0) {
      turn.outbox.echo(from, frame.sentMs, nowMs);
    }
    const roundTripMs = frame.echoMs > 0 ? Math.max(0, nowMs - frame.echoMs) : null;
    peers.recordRoundTrip(from, roundTripMs);
    if (links.recordFrame(from, frame, roundTripMs)) {
      heartbeats.sendLeaderships(from);
    }
    distances.recordRoundTrip(from, roundTripMs);
    options.events.onPeerFrame(from, roundTripMs, frame.turn);
  }

  #deliver(from: NodeId, replica: Replica, message: Message): void {
    const { options, turn, idleGroups, digests } = this.#host;
    if (message.type === "AppendEntries") {
      if (replica.raft.isContradictedBy(message)) {
        options.events.onContradicted?.(replica.shard, from);
        return;
      }
      replica.idleTicks = 0;
    }
    digests.asked(replica, message);
    replica.raft.step(message);
    if (!replica.raft.isQuiesced) {
      idleGroups.resumeTicks(replica);
    }
    turn.mark(replica);
  }

  async onSnapshot(
    from: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<number> {
    return this.#host.snapshots.receive(from, header, chunks);
  }

  onPeerConnected(peer: NodeId): void {
    const { options, turn, peers, silence, links, heartbeats, digests, elections } = this.#host;
    peers.markConnected(peer);
    peers.recordFrame(peer, silence.now);
    links.markConnected(peer);
    heartbeats.sendLeaderships(peer);
    digests.forget(peer);
    for (const replica of this.#host.replicas()) {
      replica.raft.reportReachable(peer);
      elections.campaignWhenFirst(replica);
    }
    turn.schedule();
    options.events.onPeerConnected(peer);
  }

  /**
   * Handles the end of a connection. If the peer's process is `gone`, replicas on this node whose
   * leader was on the peer start elections at once. Leaders on this node check again how much of
   * the log the peer has.
   */
  onPeerDisconnected(peer: NodeId, evidence: "gone" | "lost"): void {
    const { options, peers, links, idleGroups } = this.#host;
    peers.markDisconnected(peer);
    links.markDisconnected(peer);
    for (const replica of this.#host.replicas()) {
      const { raft } = replica;
      if (raft.leader === peer || (raft.isLeader && replica.otherMembers().includes(peer))) {
        raft.reportUnreachable(peer, evidence);
        idleGroups.wake(replica);
      }
    }
    options.events.onPeerDisconnected(peer, evidence);
  }
}
