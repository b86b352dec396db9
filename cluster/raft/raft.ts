import { assert, unreachable } from "../assert.ts";
import type { Configuration, Entry, NodeId, Term } from "../types.ts";
import { LogIndex } from "../types.ts";
import {
  answerPreVote,
  answerVote,
  becomePreCandidate,
  learnCommit,
  sendPreVote,
  stepCandidate,
} from "./candidate.ts";
import { isContradicted, isWellFormed } from "./accept.ts";
import {
  becomeFollower,
  createCore,
  isBoundToLeader,
  isInstalling,
  isLongWithoutLeader,
  isSoleVoter,
  knownLeader,
  send,
} from "./core.ts";
import type { Core } from "./core.ts";
import {
  forwardRead,
  noteLeaderBack,
  noteLeaderGone,
  stepFollower,
  tickElection,
} from "./follower.ts";
import { askForSnapshot, forceAlone, outlivePartner, withoutPast } from "./force.ts";
import { askWhoKnows, isMissed, noteInformed, noteRemoval } from "./leave.ts";
import { cancelTransfer, registerRead, startTransfer, stepLeader, tickLeader } from "./leader.ts";
import type { AppendEntries, CommitNotice, Message } from "./message.ts";
import { committedEntriesMax } from "./log.ts";
import { checkRaftOptions } from "./options.ts";
import type { RaftOptions, RestoredState } from "./options.ts";
import { finishWrite, hasOutput, takeReady } from "./output.ts";
import { proposeChange, proposePayloads } from "./propose.ts";
import { isWaking, mayQuiesce, wakeUp } from "./quiesce.ts";
import type { ConfChange, ConfChangeResult, OldEntries, ProposeResult, Ready } from "./ready.ts";
import type { UnreachableEvidence, WantedEntries } from "./ready.ts";
import { commitNotices, hasCommittedInTerm, isCommitUntold, sendHeartbeats } from "./replicate.ts";
import { sendOldEntries, startRound, wantedEntries } from "./replicate.ts";
import type { NarrowRound } from "./role.ts";
import { describe, type Status } from "./status.ts";

/**
 * Maximum number of ticks between two calls of `tick()` while the process runs normally. A longer
 * gap means that the process was paused. This replica then handles the queued messages before it
 * campaigns.
 */
const pauseTicks = 2;

/**
 * One replica of one Raft group. It is synchronous and deterministic: nothing happens between
 * calls, and the next `ready()` returns the results of a call. README.md explains the protocol and
 * the numbered invariants. ready.ts explains what the host has to do.
 */
export class Raft {
  #core: Core;

  constructor(options: RaftOptions, restored: RestoredState) {
    checkRaftOptions(options);
    this.#core = createCore(options, restored);
  }

  get id(): NodeId {
    return this.#core.id;
  }

  get term(): Term {
    return this.#core.term;
  }

  get role(): Status["role"] {
    return this.#core.role.type;
  }

  get isLeader(): boolean {
    return this.#core.role.type === "leader";
  }

  /** The leader of the current term, or null if this replica does not know it. */
  get leader(): NodeId | null {
    return knownLeader(this.#core);
  }

  get commitIndex(): LogIndex {
    return this.#core.log.commitIndex;
  }

  /** Index of the last entry that was returned in `Ready.committed` or is part of a snapshot. */
  get appliedIndex(): LogIndex {
    return this.#core.log.appliedIndex;
  }

  /**
   * The highest commit index that a leader has reported to this replica. It is above `commitIndex`
   * while this replica lacks committed entries.
   */
  get groupCommitIndex(): LogIndex {
    const { log, reportedCommit } = this.#core;
    return reportedCommit > log.commitIndex ? reportedCommit : log.commitIndex;
  }

  get lastIndex(): LogIndex {
    return this.#core.log.lastIndex;
  }

  get persistedIndex(): LogIndex {
    return this.#core.log.persistedIndex;
  }

  get compactedIndex(): LogIndex {
    return this.#core.log.compactedIndex;
  }

  /** Index of the snapshot that the next write installs, or null. */
  get incomingSnapshotIndex(): LogIndex | null {
    return this.#core.incomingSnapshot?.index ?? null;
  }

  /** Whether a snapshot is about to replace the log. */
  get isInstalling(): boolean {
    return isInstalling(this.#core);
  }

  /** The members after the entry at `appliedIndex`. */
  get configuration(): Configuration {
    return this.#core.configuration;
  }

  /** Number of ticks since this replica last heard from a leader. Idle time does not count. */
  get ticksWithoutLeader(): number {
    return this.#core.contact.ticks;
  }

  /** Whether this replica has a log, and has had no leader for longer than a failover takes. */
  get hasHadOutage(): boolean {
    return !this.isLeader && this.lastIndex > 0 && isLongWithoutLeader(this.#core);
  }

  get isQuiesced(): boolean {
    return this.#core.isQuiesced;
  }

  get isQuarantined(): boolean {
    return this.#core.isQuarantined;
  }

  /**
   * Whether `ready()` would return anything. The check is cheap, because hosts make it for every
   * group in every turn.
   */
  get hasReady(): boolean {
    return hasOutput(this.#core);
  }

  /** Returns the term of an entry, or null if the entry is compacted or does not exist. */
  termAt(index: LogIndex): Term | null {
    return this.#core.log.termAt(index);
  }

  /** Returns the entries `from` to `to`, both included. Compacted entries are left out. */
  entriesBetween(from: LogIndex, to: LogIndex): readonly Entry[] {
    return this.#core.log.between(from, to);
  }

  /**
   * Advances time.
   *
   * @param elapsedTicks number of ticks since the last call. More than 2 ticks mean that the
   *   process was paused.
   */
  tick(elapsedTicks: number): void {
    assert(elapsedTicks >= 1, "elapsedTicks must be at least 1");
    const core = this.#core;
    const isPaused = elapsedTicks > pauseTicks;
    const ticks = isPaused ? 1 : elapsedTicks;
    core.clock += elapsedTicks;
    if (core.isQuiesced) {
      return;
    }
    if (core.role.type === "leader") {
      tickLeader(core, core.role, ticks, isPaused);
      return;
    }
    if (isPaused) {
      core.ticksToHold = pauseTicks + 1;
    }
    tickElection(core, ticks);
    core.ticksToHold = Math.max(0, core.ticksToHold - 1);
  }

  /** Returns whether the sender lacks committed entries. Such a message must not be handled. */
  isContradictedBy(message: AppendEntries): boolean {
    return isContradicted(this.#core, message);
  }

  /** Handles a message from another replica. */
  step(message: Message): void {
    const core = this.#core;
    if (message.to !== core.id || message.from === core.id) {
      return;
    }
    if (message.type === "AppendEntries" && !isWellFormed(message)) {
      return;
    }
    if (core.isQuiesced && isWaking(core, message)) {
      wakeUp(core);
    }
    if (message.type === "RequestPreVoteResponse") {
      learnCommit(core, message);
      noteInformed(core, message);
    }
    if (message.term < core.term) {
      answerOldTerm(core, message);
      return;
    }
    if (message.type === "RequestPreVote") {
      answerPreVote(core, message);
      return;
    }
    if (message.term > core.term && !enterTerm(core, message)) {
      return;
    }
    if (message.type === "RequestVote") {
      answerVote(core, message);
      return;
    }
    const { role } = core;
    switch (role.type) {
      case "follower":
        stepFollower(core, role, message);
        return;
      case "preCandidate":
      case "candidate":
        stepCandidate(core, role, message);
        return;
      case "leader":
        stepLeader(core, role, message);
        return;
      default:
        unreachable(role);
    }
  }

  /**
   * Appends one entry per payload if this replica is the leader. It accepts all payloads or none.
   * An accepted entry may still be lost if the leader changes.
   */
  propose(payloads: readonly Uint8Array[]): ProposeResult {
    return proposePayloads(this.#core, payloads);
  }

  /**
   * Starts a membership change. The change is complete when a configuration that is not joint is
   * applied.
   */
  proposeConfChange(change: ConfChange): ConfChangeResult {
    return proposeChange(this.#core, change);
  }

  /**
   * Starts to hand leadership to a voter. This replica refuses proposals until the voter has taken
   * over, or until an election timeout has passed. Returns false if the transfer is not possible
   * now.
   */
  transferLeader(to: NodeId): boolean {
    const { role } = this.#core;
    return role.type === "leader" && startTransfer(this.#core, role, to);
  }

  /**
   * Cancels the transfer to a voter that will not take over, so that this replica accepts proposals
   * again. If the voter is campaigning already, its election continues.
   */
  cancelTransfer(to: NodeId): void {
    const { role } = this.#core;
    if (role.type === "leader" && role.transfer?.target === to) {
      cancelTransfer(this.#core, role);
    }
  }

  /** Becomes a follower without a leader. A leader forgets what its members have acknowledged. */
  resign(): void {
    wakeUp(this.#core);
    becomeFollower(this.#core, this.#core.term, null);
  }

  /**
   * Asks for votes without waiting for the election timeout. Does nothing while this replica is
   * bound to a leader (R12).
   */
  campaign(): void {
    const core = this.#core;
    if (core.role.type === "follower" && (isSoleVoter(core) || !isBoundToLeader(core))) {
      wakeUp(core);
      becomePreCandidate(core);
    }
  }

  /**
   * Requests a read index: a replica that has applied the log up to it can answer the read. A later
   * `Ready.reads` returns the index with this `context`.
   */
  readIndex(context: number): void {
    const core = this.#core;
    wakeUp(core);
    const { role } = core;
    if (role.type === "leader") {
      registerRead(core, role, { from: null, context });
    } else if (role.type === "follower") {
      forwardRead(core, role, context);
    } else {
      core.reads.push({ context, index: null });
    }
  }

  /** The round for which reads wait, if this leader has asked only some members. Otherwise null. */
  get narrowRound(): NarrowRound | null {
    const { role } = this.#core;
    return role.type === "leader" ? role.narrowRound : null;
  }

  /**
   * Asks all members, because an answer to `narrowRound` is overdue. Without this call, the reads
   * wait for the next regular round.
   */
  widenRound(): void {
    const { role } = this.#core;
    if (role.type === "leader" && role.narrowRound !== null) {
      startRound(this.#core, role);
    }
  }

  /**
   * R12: returns the read index at once if the leader's lease is valid, otherwise null. Leases rely
   * on bounded clock drift: see README.md. A lease delays the failover, so a leader takes one only
   * for two election timeouts after a call of this method.
   *
   * @param overdueTicks number of ticks that have passed since the last call of `tick()`. After a
   *   pause, the host may handle a read before it calls `tick()`.
   */
  leaseRead(overdueTicks: number): LogIndex | null {
    const { role, options, clock, isQuiesced, log } = this.#core;
    if (role.type !== "leader") {
      return null;
    }
    role.leaseWantedUntil = clock + 2 * options.electionTicks;
    if (isQuiesced || !hasCommittedInTerm(this.#core, role)) {
      return null;
    }
    const { leaseStart } = role.reads;
    if (leaseStart === null || role.transfer !== null || role.isLeaseForfeited) {
      return null;
    }
    const leaseTicks = options.electionTicks - options.leaseMarginTicks;
    return clock + overdueTicks - leaseStart < leaseTicks ? log.commitIndex : null;
  }

  /**
   * Records that a peer cannot be reached, so messages to it may be lost. If this replica leads an
   * idle group, the group wakes, and stays awake until the peer has confirmed its log. If the peer
   * is the leader and its process is `gone`, an election starts soon.
   */
  reportUnreachable(peer: NodeId, evidence: UnreachableEvidence): void {
    const core = this.#core;
    if (core.role.type === "leader") {
      const progress = core.role.progress.get(peer);
      if (progress?.state === "replicate") {
        progress.becomeProbe();
        // The peer may be a learner that restarts. It does not ask for the leader, so it would
        // never hear from a leader that stays idle.
        wakeUp(core);
      }
    } else if (evidence === "gone" && core.contact.leader === peer) {
      wakeUp(core);
      noteLeaderGone(core);
    } else if (core.contact.leader === peer && core.configuration.learners.includes(core.id)) {
      // The group may continue without this learner, and be idle again when the connection is back.
      wakeUp(core);
    }
  }

  /**
   * Records that a peer can be reached. If the peer was reported as `gone`, that report no longer
   * counts.
   */
  reportReachable(peer: NodeId): void {
    const core = this.#core;
    if (core.contact.leader === peer) {
      noteLeaderBack(core);
    }
  }

  /**
   * Reports the end of a snapshot transfer. The host must call this once for every InstallSnapshot.
   */
  reportSnapshot(peer: NodeId, outcome: "sent" | "failed"): void {
    const core = this.#core;
    const progress = core.role.type === "leader" ? core.role.progress.get(peer) : undefined;
    if (progress?.state !== "snapshot") {
      return;
    }
    if (outcome === "sent") {
      progress.deliveredAt = core.clock;
    } else {
      progress.becomeProbe();
      progress.isPaused = true;
    }
  }

  /** Returns the compacted entries that members wait for. The list changes with `ready()`. */
  wantedEntries(): readonly WantedEntries[] {
    const { role } = this.#core;
    return role.type === "leader" ? wantedEntries(this.#core, role) : [];
  }

  /** Sends wanted entries from the long log. If they are missing (null), a snapshot follows. */
  sendOldEntries(wanted: WantedEntries, found: OldEntries | null): void {
    const { role } = this.#core;
    if (role.type === "leader") {
      sendOldEntries(this.#core, role, wanted, found);
    }
  }

  /** Restarts a group whose majority is lost for good. This can lose data: see force.ts. */
  force(term: Term, command: Uint8Array, keptIndex = this.lastIndex): void {
    forceAlone(this.#core, term, command, keptIndex);
  }

  /** Goes on without the other one of two voters, which is quarantined: see force.ts. */
  outlive(partner: NodeId): boolean {
    return outlivePartner(this.#core, partner);
  }

  /** Answers the leader of a newer era without entering its term: see force.ts. */
  askForSnapshot(message: Message): void {
    askForSnapshot(this.#core, message);
  }

  /** Starts again in quarantine, for a snapshot of a newer era. No write may be outstanding. */
  forgetLog(): void {
    this.#core = withoutPast(this.#core);
  }

  /** Removes the entries up to `index` from the log. They must be applied and durable. */
  compact(index: LogIndex): void {
    this.#core.log.compact(index);
  }

  /**
   * Stops the ticks of the group if it is idle. Returns false if the group is not idle, or if this
   * replica is not the leader. The host must wake the group when an absent learner returns.
   */
  quiesce(isAbsent: (id: NodeId) => boolean = () => false): boolean {
    const core = this.#core;
    const { role } = core;
    if (role.type !== "leader" || core.isQuiesced || !mayQuiesce(core, role, isAbsent)) {
      return false;
    }
    sendHeartbeats(core, role, true);
    core.isQuiesced = true;
    return true;
  }

  /**
   * Resumes the ticks of an idle group. If this replica leads, its next heartbeat wakes the other
   * members.
   *
   * @param silentTicks number of ticks in which nothing at all has arrived from the leader's node
   */
  wake(silentTicks = 0): void {
    wakeUp(this.#core, silentTicks);
  }

  /**
   * Returns everything that the host has to do since the last call.
   *
   * @param mayWrite whether the disk is free. If not, `write` is null, and its data waits for a
   *   later call.
   * @param applyMax maximum number of committed entries to return. Further entries wait for a later
   *   call.
   */
  ready(mayWrite = true, applyMax = committedEntriesMax): Ready {
    return takeReady(this.#core, mayWrite, applyMax);
  }

  /** Whether `commitNotices` would return a notice for any member. */
  get isCommitUntold(): boolean {
    const { role } = this.#core;
    return role.type === "leader" && isCommitUntold(this.#core, role);
  }

  /**
   * Returns the commit index for members that need no entries. `ready()` does not return these
   * notices, because they are not urgent: only watches on followers wait for them. So the host
   * chooses when to send them, and to which members (`isWanted`).
   */
  commitNotices(isWanted: (member: NodeId) => boolean): readonly CommitNotice[] {
    const { role } = this.#core;
    return role.type === "leader" ? commitNotices(this.#core, role, isWanted) : [];
  }

  /** Reports that the last `Ready.write` is durable and that its messages were sent. */
  advance(): void {
    finishWrite(this.#core);
  }

  /**
   * Returns whether this removed replica may be deleted. If not, asks the current members whether
   * they have stored its removal, so that a later call can return true.
   *
   * @param successors voters of planned or later configurations that this replica does not know
   * @param removedAt if this replica has not received the entry that removes it, a commit index at
   *   which the successors were already the voters. Otherwise 0
   */
  mayBeDeleted(successors: readonly NodeId[], removedAt = LogIndex(0)): boolean {
    const core = this.#core;
    noteRemoval(core, removedAt);
    if (!isMissed(core, successors)) {
      return true;
    }
    askWhoKnows(core, successors);
    return false;
  }

  /** Sets the delay that is added to each election timeout. The replica that should lead has 0. */
  setElectionPriority(delayTicks: number): void {
    assert(delayTicks >= 0, "a delay must not be negative");
    this.#core.electionPriorityDelayTicks = delayTicks;
  }

  /** Sets the time that the voters need to write their votes. An election gets that much more. */
  setVoteTicks(ticks: number): void {
    assert(ticks >= 0, "a delay must not be negative");
    this.#core.voteTicks = ticks;
  }

  /** Returns a copy of the state for operators and metrics. It is too slow for every request. */
  status(): Status {
    return describe(this.#core);
  }

  /** Gives tests read access to the internal state. */
  inspect<T>(look: (core: Core) => T): T {
    return look(this.#core);
  }
}

/**
 * Handles the newer term of a message, usually by adopting it (Raft 5.1). Returns false if the
 * message must be ignored.
 */
function enterTerm(core: Core, message: Message): boolean {
  switch (message.type) {
    case "RequestPreVoteResponse":
      // A grant carries the term of the planned election, which nobody has entered yet. A refusal
      // carries the voter's own term.
      if (!message.granted) {
        becomeFollower(core, message.term, null);
      }
      return true;
    case "RequestVote":
      // R10, R12: a replica that is quarantined or bound to a leader ignores the request. It does
      // not adopt the candidate's term either.
      if (core.isQuarantined || (!message.isTransfer && isBoundToLeader(core))) {
        return false;
      }
      becomeFollower(core, message.term, null);
      return true;
    case "AppendEntries":
    case "Heartbeat":
    case "CommitNotice":
    case "InstallSnapshot":
      becomeFollower(core, message.term, message.from);
      return true;
    default:
      becomeFollower(core, message.term, null);
      return true;
  }
}

/**
 * Answers a message of an older term if its sender is an old leader or pre-candidate. The answer
 * carries the current term, so that the sender steps down. Ignores all other messages.
 */
function answerOldTerm(core: Core, message: Message): void {
  const { id: from, term } = core;
  switch (message.type) {
    case "AppendEntries":
    case "Heartbeat":
      send(core, { type: "HeartbeatResponse", from, to: message.from, term, round: 0 });
      return;
    case "RequestPreVote":
      sendPreVote(core, message.from, term, false);
      return;
    default:
      return;
  }
}
