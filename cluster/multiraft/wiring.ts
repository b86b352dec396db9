import type { NodeId, ShardId } from "../types.ts";
import { DigestCheck } from "./digests/digest-check.ts";
import { withWrongAsLearners } from "./digests/wrong-rows.ts";
import { Forwarding } from "./forwarding.ts";
import { Housekeeping, type HousekeepingHost } from "./housekeeping.ts";
import { PeerInbox, type InboxHost } from "./inbox.ts";
import type { MultiRaftOptions } from "./interfaces/options.ts";
import { Elections } from "./leadership/elections.ts";
import { HandOvers } from "./leadership/hand-overs.ts";
import { IdleGroups } from "./leadership/idle-groups.ts";
import { CatchUp } from "./long-log/catch-up.ts";
import { LongLogKeeper } from "./long-log/keeper.ts";
import { LogTrimmer } from "./long-log/trimmer.ts";
import { HostedReplicas } from "./members/hosted-replicas.ts";
import { MemberChanges } from "./members/member-changes.ts";
import { Distances } from "./peers/distances.ts";
import type { GroupsHost, GroupsState } from "./peers/groups-host.ts";
import { Heartbeats } from "./peers/heartbeats.ts";
import { PeerView } from "./peers/peer-view.ts";
import { Peers } from "./peers/peers.ts";
import { QuietLinks } from "./peers/quiet-links.ts";
import { SilentPeers } from "./peers/silent-peers.ts";
import { SyncTimes } from "./peers/sync-times.ts";
import { Freshness } from "./reads/freshness.ts";
import { NarrowRounds } from "./reads/narrow-rounds.ts";
import type { Replica } from "./replica/replica.ts";
import { writtenBytesOf } from "./replica/retention.ts";
import { SnapshotTransfers } from "./snapshots/transfers.ts";
import { TurnLoop } from "./turn/turn-loop.ts";

/** All parts of a `MultiRaft`. */
export interface GroupParts extends InboxHost, HousekeepingHost {
  readonly catchUp: CatchUp;
  readonly narrowRounds: NarrowRounds;
  readonly forwarding: Forwarding;
  readonly housekeeping: Housekeeping;
  readonly inbox: PeerInbox;
}

/** The parts that are built first, because all others use them. */
type BaseParts = GroupsHost &
  Pick<GroupParts, "byShard" | "turn" | "hosted" | "silence" | "idleGroups" | "elections"> &
  Pick<GroupParts, "distances" | "peerView">;

/** Builds the parts of a `MultiRaft`. */
export function buildGroupParts(options: MultiRaftOptions, state: GroupsState): GroupParts {
  const byShard = new Map<ShardId, Replica>();
  const syncs = new SyncTimes(options.limits.tickMs);
  // Turns and replicas call back into parts that are built later, but only after the start.
  const turn: TurnLoop = new TurnLoop({
    options,
    state,
    syncs,
    replica: (shard) => byShard.get(shard) ?? null,
    created: (replicas) => hosted.written(replicas),
    sendSnapshot: (replica, to) => parts.snapshots.send(replica, to),
    afterReady: (replica) => afterReady(parts, replica),
  });
  const hosted = new HostedReplicas(
    {
      options,
      state,
      turn,
      opened: (replica) => opened(parts, replica),
      closed: (replica) => closed(parts, replica),
      comparable: (replica) => parts.digests.reached(replica),
      halted: (replica) => parts.digests.halted(replica),
    },
    byShard,
  );
  const host: GroupsHost = {
    options,
    state,
    peers: new Peers(),
    syncs,
    replica: (shard) => byShard.get(shard) ?? null,
    replicas: () => byShard.values(),
    desired: (replica) => {
      const desired = state.desired.get(replica.shard);
      return desired === undefined ? null : withWrongAsLearners(replica, desired);
    },
    mark: turn.mark.bind(turn),
  };
  const silence = new SilentPeers(host);
  const idleGroups = new IdleGroups(host, silence);
  const distances = new Distances();
  const peerView = new PeerView(host, silence, distances);
  const elections = new Elections(host, peerView, idleGroups);
  const first = { byShard, turn, hosted, silence, distances, peerView, idleGroups, elections };
  const base = { ...host, ...first };
  const links = partsForLinks(base);
  const all = { ...base, ...links, ...partsForLogs(base), ...partsForMembers(base, links) };
  const parts: GroupParts = {
    ...all,
    housekeeping: new Housekeeping(all),
    inbox: new PeerInbox(all),
  };
  return parts;
}

function partsForLinks(base: BaseParts) {
  const { options, peers, turn, silence } = base;
  const links = new QuietLinks({
    ...base,
    now: () => silence.now,
    send: (peer, suspects) => {
      turn.outbox.addSuspects(peer, suspects);
      turn.schedule();
    },
  });
  turn.outbox.letsPause = links.letsPause;
  turn.outbox.awaitsCommit = options.isAwaited;
  const heartbeats = new Heartbeats({
    ...base,

    peers: () => peers.ids,
    mayPause: (peer) => links.mayPause(peer),
    send: (peer, leads) => {
      turn.outbox.heartbeat(peer, leads);
      turn.schedule();
    },
  });
  return {
    links,
    heartbeats,
    forwarding: new Forwarding(turn, links, options.transport),
    freshness: new Freshness(options, base.byShard),
    narrowRounds: new NarrowRounds(base),
  };
}

function partsForLogs(base: BaseParts) {
  const { options, state, peers, byShard, silence, idleGroups, mark, replica } = base;
  const writtenBytes = (): number => writtenBytesOf(byShard.values());
  const isInContact = (id: NodeId): boolean => peers.isConnected(id) && !silence.wasSilent(id);
  return {
    catchUp: new CatchUp(options, mark, writtenBytes),
    trimmer: new LogTrimmer(base),
    keeper: new LongLogKeeper({ ...base, isInContact, isGivenUp: peers.isGivenUp }),
    snapshots: new SnapshotTransfers({
      ...options,
      get epoch() {
        return state.epoch;
      },
      isReader: peers.isReader,
      writtenBytes,
      wake: (shard) => {
        const present = replica(shard);
        if (present !== null) {
          idleGroups.wake(present);
        }
      },
      replica,
    }),
  };
}

function partsForMembers(base: BaseParts, links: ReturnType<typeof partsForLinks>) {
  const { heartbeats } = links;
  const { turn, hosted, peerView, idleGroups } = base;
  const handOvers = new HandOvers(base, (replica) => idleGroups.resumeTicks(replica));
  return {
    handOvers,
    members: new MemberChanges({ ...base, handOvers }),
    digests: new DigestCheck({
      ...base,
      tell: (to, digest) => {
        turn.outbox.addDigest(to, digest);
        turn.schedule();
      },
      wake: (replica) => idleGroups.wake(replica),
      isReachable: (peer) => peerView.isReachable(peer),
      announce: (replica) => heartbeats.announce(replica),
      quarantine: ({ shard }) => hosted.quarantine(shard),
    }),
  };
}

function opened({ elections, idleGroups }: GroupParts, replica: Replica): void {
  elections.prefer(replica);
  idleGroups.wake(replica);
  elections.campaignWhenFirst(replica);
}

function closed({ heartbeats, idleGroups }: GroupParts, replica: Replica): void {
  heartbeats.forget(replica.shard);
  idleGroups.forget(replica);
}

function afterReady(parts: GroupParts, replica: Replica): void {
  if (!replica.raft.isQuiesced) {
    // A command that was due may have woken an idle group. The group then needs ticks again.
    parts.idleGroups.resumeTicks(replica);
  }
  parts.options.events.onProgress?.(replica.shard);
  parts.heartbeats.observe(replica);
  parts.narrowRounds.observe(replica);
  parts.catchUp.observe(replica);
}
