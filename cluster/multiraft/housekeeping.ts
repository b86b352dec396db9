import { assert } from "../assert.ts";
import type { Elections } from "./leadership/elections.ts";
import type { HandOvers } from "./leadership/hand-overs.ts";
import type { IdleGroups } from "./leadership/idle-groups.ts";
import type { LongLogKeeper } from "./long-log/keeper.ts";
import type { LogTrimmer } from "./long-log/trimmer.ts";
import type { MemberChanges } from "./members/member-changes.ts";
import type { GroupsHost } from "./peers/groups-host.ts";
import type { SilentPeers } from "./peers/silent-peers.ts";
import type { Replica } from "./replica/replica.ts";
import { DueProposer } from "./turn/due-proposer.ts";
import type { TurnLoop } from "./turn/turn-loop.ts";

/** Dependencies of `Housekeeping`. */
export interface HousekeepingHost extends GroupsHost {
  readonly turn: TurnLoop;
  readonly silence: SilentPeers;
  readonly idleGroups: IdleGroups;
  readonly elections: Elections;
  readonly members: MemberChanges;
  readonly handOvers: HandOvers;
  readonly keeper: LongLogKeeper;
  readonly trimmer: LogTrimmer;
}

/** Ticks the replicas that are awake, and runs the checks that are due every few ticks. */
export class Housekeeping {
  readonly #host: HousekeepingHost;
  readonly #due: DueProposer;
  #superviseIn: number;

  constructor(host: HousekeepingHost) {
    this.#host = host;
    this.#due = new DueProposer(host);
    this.#superviseIn = host.options.limits.superviseTicks;
  }

  /**
   * Advances time.
   *
   * @param elapsedTicks number of tick intervals since the last call. More than 2 mean that the
   *   process was paused.
   */
  tick(elapsedTicks: number): void {
    const { silence, idleGroups, trimmer, keeper } = this.#host;
    idleGroups.follow(silence.tick(elapsedTicks));
    for (const replica of idleGroups.awake) {
      this.#tickReplica(replica, elapsedTicks);
    }
    for (const replica of this.#host.replicas()) {
      this.#due.tick(replica);
    }
    this.#superviseIn -= elapsedTicks;
    if (this.#superviseIn <= 0) {
      this.#superviseIn = this.#host.options.limits.superviseTicks;
      this.#supervise();
    }
    trimmer.tick(keeper.isNeeded);
    this.#handOverIfDiskFails();
  }

  #supervise(): void {
    const { silence, idleGroups, members, handOvers, elections, keeper } = this.#host;
    for (const replica of idleGroups.awake) {
      members.check(replica);
    }
    handOvers.check(silence.now);
    elections.followDistance();
    keeper.check();
  }

  #tickReplica(replica: Replica, elapsedTicks: number): void {
    assert(
      this.#host.replica(replica.shard) === replica,
      "only the replicas of this node get ticks",
    );
    const { raft, reads } = replica;
    const { limits, clock } = this.#host.options;
    replica.applyCommitted();
    if (raft.leader === null) {
      this.#host.elections.allowForSyncs(replica);
    }
    raft.tick(elapsedTicks);
    replica.proposals.refuseOverdue(clock(), limits.heavyPatienceMs);
    reads.release();
    reads.retryLost(clock(), limits.readRetryMs);
    if (!raft.isLeader) {
      reads.giveUpMissed(clock(), limits.readPatienceMs);
    }
    replica.idleTicks += elapsedTicks;
    replica.leaderlessTicks = raft.leader === null ? replica.leaderlessTicks + elapsedTicks : 0;
    replica.mayHaveMissedEntries ||= raft.hasHadOutage;
    this.#failRequestsIfAllStop(replica);
    this.#host.idleGroups.ticked(replica);
    this.#host.mark(replica);
  }

  /**
   * Fails the pending requests of a group without a leader if this node is stopping and all other
   * members are stopping or disconnected. No leader can be elected before this process ends.
   */
  #failRequestsIfAllStop(replica: Replica): void {
    const { state, options, peers } = this.#host;
    if (
      state.isStopping &&
      replica.leaderlessTicks > options.raft.electionTicks &&
      !replica.isOutOfService &&
      peers.areAllLeaving(replica.otherMembers())
    ) {
      replica.leaveService();
    }
  }

  /**
   * Hands over leadership while the disk hangs or is nearly full, so that nodes with a working disk
   * lead. (etcd issue 13527 describes the problem.)
   */
  #handOverIfDiskFails(): void {
    const { options, syncs, handOvers } = this.#host;
    const { waitingMs } = syncs;
    if (waitingMs >= options.limits.stuckWriteMs) {
      handOvers.toFasterDisks(waitingMs);
    }
    if (options.space() !== "ok") {
      handOvers.toFreeDisks();
    }
  }
}
