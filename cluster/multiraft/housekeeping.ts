import type { ConfChange } from "../raft/ready.ts";
import type { Message } from "../raft/message.ts";
import type { NodeId, ShardId } from "../types.ts";
import { metaShard } from "../types.ts";
import { answerNewerEra, isObsolete, isOfOlderEra } from "./eras.ts";
import { HandOvers, type HandOversHost } from "./hand-overs.ts";
import { CatchUp, isOverfed } from "./long-log/catch-up.ts";
import { LongLogKeeper } from "./long-log/keeper.ts";
import { LogTrimmer } from "./long-log/trimmer.ts";
import type { DesiredReplicas } from "./options.ts";
import type { Replica } from "./replica.ts";
import { writtenBytesOf } from "./retention.ts";
import { unlessDamaged } from "./state/confined-damage.ts";
import {
  bestSuccessor,
  electionDelay,
  electionOrder,
  isSettled,
  nextConfiguration,
  roundTripTicks,
} from "./supervisor.ts";

/**
 * Maximum number of commands per tick that a leader proposes by itself: expirations and
 * checkpoints.
 */
const dueCommandsMax = 256;

/** Dependencies of `Housekeeping`. */
export interface HousekeepingHost extends HandOversHost {
  /** Epoch of the cluster map. */
  readonly epoch: number;
  remove(replica: Replica): void;
  /** Replaces a replica with an empty one, which waits for a snapshot. */
  quarantine(replica: Replica): void;
  writeAgeMs(nowMs: number): number;
  /** Whether this process is about to stop. */
  readonly isStopping: boolean;
}

/**
 * Does the work that depends on time:
 *
 * - It ticks active groups.
 * - It stops the ticks of idle groups, and resumes them when a peer falls silent.
 * - It changes members as the cluster map wants.
 * - It releases the long log when no member can need it.
 * - It hands over leadership when another node should lead, or when the disk hangs.
 */
export class Housekeeping {
  readonly handOvers: HandOvers;
  readonly catchUp: CatchUp;
  readonly keeper: LongLogKeeper;
  readonly #host: HousekeepingHost;
  readonly #trimmer: LogTrimmer;
  readonly #awake = new Set<Replica>();
  #silent = new Set<NodeId>();
  #now = 0;
  #superviseIn: number;
  /** Round trip on which the current election timeouts are based, in ticks. */
  #roundTripTicks = 0;

  constructor(host: HousekeepingHost) {
    this.#host = host;
    this.handOvers = new HandOvers(host, (replica) => this.wake(replica));
    this.catchUp = new CatchUp(
      host.options,
      (replica) => host.mark(replica),
      () => writtenBytesOf(host.replicas()),
    );
    this.#trimmer = new LogTrimmer(host);
    this.keeper = new LongLogKeeper({
      options: host.options,
      replicas: () => host.replicas(),
      isInContact: (id) => host.peers.isConnected(id) && !this.#silent.has(id),
      isGivenUp: host.peers.isGivenUp,
    });
    this.#superviseIn = host.options.limits.superviseTicks;
  }

  /** Number of ticks since the start. A pause of this process counts as one tick. */
  get now(): number {
    return this.#now;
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

  /**
   * Returns whether this node must drop a message. For the sender, the message is lost. If the
   * message shows that the group was restarted by force, the replica asks for a snapshot.
   *
   * @param epoch epoch of the sender's cluster map
   */
  drops(replica: Replica, message: Message, epoch: number): boolean {
    const { shard, raft } = replica;
    if (isOfOlderEra(replica, message.term)) {
      if (isObsolete(replica, message)) {
        this.#host.quarantine(replica);
      } else {
        answerNewerEra(replica, message);
        this.#host.mark(replica);
      }
      return true;
    }
    if (epoch > this.#host.epoch && changesMembers(shard, message)) {
      return true;
    }
    if (message.type === "TimeoutNow") {
      return this.#host.isStopping;
    }
    if (message.type === "AppendEntries" && isOverfed(raft, message)) {
      return true;
    }
    // Drop entries while the disk is full. But accept them if too few voters for a majority have
    // enough disk space, because the leader then sends only entries that free space.
    return (
      message.type === "AppendEntries" &&
      message.entries.length > 0 &&
      this.#host.options.space() === "full" &&
      !this.isDiskLow(raft.configuration.voters)
    );
  }

  /** Returns whether nothing has arrived from a peer for `silentPeerTicks`. */
  isSilent(peer: NodeId): boolean {
    const { peers, options } = this.#host;
    // `#silent` is from the last tick, and something may have arrived since then.
    const { silentPeerTicks } = options.limits;
    return this.#silent.has(peer) && peers.isSilent(peer, this.#now, silentPeerTicks);
  }

  wake(replica: Replica): void {
    this.#awake.add(replica);
  }

  forget(replica: Replica): void {
    this.#awake.delete(replica);
  }

  /**
   * Advances time.
   *
   * @param elapsedTicks number of tick intervals since the last call. More than 2 mean that the
   *   process was paused.
   */
  tick(elapsedTicks: number): void {
    // A pause of this process says nothing about its peers: their frames have not been handled yet.
    this.#now += elapsedTicks > 2 ? 1 : elapsedTicks;
    this.#watchSilence();
    for (const replica of this.#awake) {
      this.#tickReplica(replica, elapsedTicks);
    }
    for (const replica of this.#host.replicas()) {
      this.#proposeDue(replica);
    }
    this.#superviseIn -= elapsedTicks;
    if (this.#superviseIn <= 0) {
      this.#superviseIn = this.#host.options.limits.superviseTicks;
      for (const replica of this.#awake) {
        this.#supervise(replica);
      }
      this.handOvers.check(this.#now);
      this.#followDistance();
      this.keeper.check();
    }
    this.#trimmer.tick(this.keeper.isNeeded);
    this.#letGoWhenStuck();
  }

  /**
   * Records in the replica whether the cluster map wants it, and sets its election priority (see
   * `electionOrder`).
   */
  prefer(replica: Replica): void {
    const desired = this.#host.desired(replica);
    const { id } = replica.raft;
    replica.isWanted =
      desired === null || desired.voters.includes(id) || desired.learners.includes(id);
    const rank = this.#electionOrder(replica).indexOf(id);
    replica.raft.setElectionPriority(electionDelay(rank, this.#roundTripTicks));
  }

  /** Adapts the election timeouts when the round trips have changed. */
  #followDistance(): void {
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
    if (raft.leader !== null || first !== raft.id || !voters.includes(raft.id)) {
      return;
    }
    const reachable = voters.filter((id) => id === raft.id || this.#host.peers.isConnected(id));
    if (reachable.length * 2 > voters.length) {
      raft.campaign();
      this.wake(replica);
      this.#host.mark(replica);
    }
  }

  #tickReplica(replica: Replica, elapsedTicks: number): void {
    const { raft, reads } = replica;
    const { limits, clock } = this.#host.options;
    replica.catchUp();
    raft.tick(elapsedTicks);
    replica.proposals.refuseOverdue(clock(), limits.heavyPatienceMs);
    reads.release();
    reads.retryLost(clock(), limits.readRetryMs);
    if (!raft.isLeader) {
      reads.giveUpMissed(clock(), limits.readPatienceMs);
    }
    replica.idleTicks += elapsedTicks;
    replica.leaderlessTicks = raft.leader === null ? replica.leaderlessTicks + elapsedTicks : 0;
    this.#giveUpWhenStopping(replica);
    this.#remindLeader(replica);
    if (raft.isLeader && replica.idleTicks > limits.quiesceTicks && this.#maySleep(replica)) {
      raft.quiesce((id) => this.#isAbsentReader(id));
    }
    // The leader does not know of a read whose question was lost. Only ticks repeat that question.
    if (raft.isQuiesced && reads.pendingCount === 0) {
      this.#awake.delete(replica);
    }
    this.#host.mark(replica);
  }

  /**
   * Fails the pending requests of a group without a leader if this node is stopping and all other
   * members are stopping or disconnected. No leader can be elected before this process ends.
   */
  #giveUpWhenStopping(replica: Replica): void {
    const { isStopping, options, peers } = this.#host;
    if (
      isStopping &&
      replica.leaderlessTicks > options.raft.electionTicks &&
      !replica.isOutOfService &&
      peers.areAllLeaving(replica.otherMembers())
    ) {
      replica.leaveService();
    }
  }

  /**
   * Returns whether a group can become idle. That requires that no work and no change of members is
   * pending, and that the nodes of all members are sending frames. Heartbeats between nodes then
   * replace those of the group. An absent reader does not keep a group awake.
   */
  #maySleep(replica: Replica): boolean {
    if (replica.proposals.queuedCount > 0 || replica.reads.pendingCount > 0) {
      return false;
    }
    if (replica.otherMembers().some((id) => this.#silent.has(id) && !this.#isAbsentReader(id))) {
      return false;
    }
    const desired = this.#host.desired(replica);
    return desired === null || isSettled(replica.raft.status(), desired);
  }

  #isAbsentReader(id: NodeId): boolean {
    return this.#silent.has(id) && this.#host.peers.isReader(id);
  }

  /** Wakes the groups that this node leads, because they may have become idle without a reader. */
  #welcomeReader(): void {
    for (const replica of this.#host.replicas()) {
      if (replica.raft.isLeader) {
        replica.raft.wake();
        this.#awake.add(replica);
      }
    }
  }

  /**
   * Makes an idle leader send heartbeats to a reader that is awake, by asking it for a read. A
   * voter would wake the leader with a campaign, but a reader would wait and grow stale.
   */
  #remindLeader(replica: Replica): void {
    const { raft, reads } = replica;
    const { peers, options } = this.#host;
    if (
      peers.isReader(raft.id) &&
      raft.leader !== null &&
      !raft.isLeader &&
      !raft.isQuiesced &&
      raft.ticksWithoutLeader > options.limits.silentPeerTicks &&
      !this.#silent.has(raft.leader) &&
      reads.pendingCount === 0
    ) {
      replica.read(() => {});
    }
  }

  /**
   * Wakes the idle groups that have a member on a peer that has fallen silent, because it may be
   * dead.
   */
  #watchSilence(): void {
    const { peers, options } = this.#host;
    const silent = new Set<NodeId>();
    for (const id of peers.ids) {
      if (peers.isSilent(id, this.#now, options.limits.silentPeerTicks)) {
        silent.add(id);
        options.transport.suspect?.(id);
      }
    }
    const fresh = [...silent].filter((id) => !this.#silent.has(id));
    const isReaderBack = [...this.#silent].some((id) => !silent.has(id) && peers.isReader(id));
    this.#silent = silent;
    if (isReaderBack) {
      this.#welcomeReader();
    }
    if (fresh.length === 0) {
      return;
    }
    for (const peer of fresh.filter((id) => peers.isConnected(id))) {
      options.events.onPeerSilent(peer);
    }
    for (const replica of this.#host.replicas()) {
      const { raft } = replica;
      const isAffected = replica
        .otherMembers()
        .some((id) => fresh.includes(id) && (!peers.isReader(id) || id === raft.leader));
      if (raft.isQuiesced && isAffected) {
        const isLeaderSilent = raft.leader !== null && fresh.includes(raft.leader);
        raft.wake(isLeaderSilent ? options.limits.silentPeerTicks : 0);
        this.#awake.add(replica);
      }
    }
  }

  #proposeDue(replica: Replica): void {
    if (!replica.raft.isLeader || this.#host.options.refusesWrites?.(replica.shard) === true) {
      return;
    }
    const due = unlessDamaged(() => replica.machine.dueCommands(dueCommandsMax, replica.raft.term));
    for (const command of due ?? []) {
      // The result does not matter: if the command is refused, `dueCommands` returns it again
      // later.
      if (!replica.proposeDue(command)) {
        break;
      }
      this.#host.mark(replica);
    }
  }

  #supervise(replica: Replica): void {
    const desired = this.#host.desired(replica);
    if (desired === null || !replica.raft.isLeader) {
      this.#letGoWhenDone(replica, desired);
      return;
    }
    const change = nextConfiguration(replica.raft.status(), desired);
    if (change !== null && this.#haveMap(replica)) {
      this.#changeMembers(replica, change);
    }
  }

  /**
   * Proposes a change of members. If the change removes this leader, another voter takes over
   * first, so that the group has a leader during the whole change.
   */
  #changeMembers(replica: Replica, change: ConfChange): void {
    const { peers, mark } = this.#host;
    const { raft } = replica;
    const status = raft.status();
    const mayLead = (id: NodeId): boolean => change.voters.includes(id) && peers.mayLead(id);
    const successor = change.voters.includes(raft.id) ? null : bestSuccessor(status, mayLead);
    if (successor === null) {
      raft.proposeConfChange(change);
    } else if (status.transferTarget === null) {
      this.handOvers.start(replica, successor, "leaving");
    }
    mark(replica);
  }

  /**
   * Returns whether the cluster map on this node is the newest that its peers know, and a majority
   * of the voters has it.
   *
   * With an older map, this leader would undo changes of members. Voters with an older map ignore
   * changes of members. If a majority ignored a change, the writes behind it would be blocked.
   */
  #haveMap({ shard, raft }: Replica): boolean {
    const { voters } = raft.configuration;
    const { peers, epoch } = this.#host;
    const aware = voters.filter((id) => id === raft.id || peers.hasEpoch(id, epoch));
    const isOutdated = peers.hasAnyEpoch(epoch + 1);
    return shard === metaShard || (aware.length * 2 > voters.length && !isOutdated);
  }

  /**
   * Deletes a replica that the cluster map does not want on this node. Does nothing until the
   * replica has left its group and no other member needs it. A replica in quarantine can be deleted
   * at once: it has no log and does not vote. It may not know that it has left, because nobody
   * sends to it.
   */
  #letGoWhenDone(replica: Replica, desired: DesiredReplicas | null): void {
    const { raft, successors } = replica;
    if (desired === null || replica.isWanted) {
      replica.successors = null;
      return;
    }
    if (replica.isMember && !raft.isQuarantined && successors === null) {
      return;
    }
    const { voters, commitIndex } = successors ?? { voters: desired.voters };
    if (!raft.isQuarantined && !raft.mayBeDeleted(voters, commitIndex)) {
      this.#host.mark(replica);
    } else if (replica.shard !== metaShard || desired.leaving?.includes(raft.id) !== true) {
      // A node that counts as dead needs the meta shard to learn that it is wanted again.
      this.#host.remove(replica);
    }
  }

  /**
   * Hands over leadership while the disk hangs or is nearly full, so that nodes with a working disk
   * lead. (etcd issue 13527 describes the problem.)
   */
  #letGoWhenStuck(): void {
    const { clock, limits, space } = this.#host.options;
    if (this.#host.writeAgeMs(clock()) > limits.stuckWriteMs) {
      this.handOvers.all();
    } else if (space() !== "ok") {
      this.handOvers.toFreeDisks();
    }
  }
}

/**
 * Returns whether a message may change the members of a shard. A node ignores such a message while
 * its cluster map is older than the sender's.
 *
 * The map says which instance (data directory) of a node is the member. Another group replicates
 * the map, so it may arrive later than a change of members. With the new members and the old map, a
 * replica could count the vote of an instance that was replaced. This cannot happen in the meta
 * shard, which has the members and the map in the same log.
 */
function changesMembers(shard: ShardId, message: Message): boolean {
  return (
    shard !== metaShard &&
    message.type === "AppendEntries" &&
    message.entries.some(({ type }) => type === "config")
  );
}
