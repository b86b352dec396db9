import { assert, unreachable } from "../assert.ts";
import { LogIndex } from "../types.ts";
import type { Configuration, NodeId } from "../types.ts";
import { answerRead, becomeFollower, send, setConfiguration } from "./core.ts";
import type { Core } from "./core.ts";
import { encodeConfiguration, isJoint, isVoter, leaveJoint } from "./membership.ts";
import type {
  AppendEntriesResponse,
  HeartbeatResponse,
  Message,
  ReadIndex,
  RequestPreVote,
  RequestVote,
} from "./message.ts";
import { Progress } from "./progress.ts";
import { wakeUp } from "./quiesce.ts";
import { quorumVote } from "./quorum.ts";
import { ReadRounds } from "./read-index.ts";
import {
  advanceCommit,
  appendEntry,
  confirmRounds,
  hasCommittedInTerm,
  startRound,
} from "./replicate.ts";
import type { Leader } from "./role.ts";

/** Functions with which a leader handles ticks and messages of its term. */

const noPayload = new Uint8Array(0);

/**
 * Makes a candidate the leader. It does not know the logs of the other members yet. It appends a
 * no-op as the first entry of its term, and reads wait until this entry is committed (thesis 6.4).
 */
export function becomeLeader(core: Core): void {
  const { log, options } = core;
  assert(core.role.type === "candidate", "R2: only a candidate with a quorum of votes leads");
  assert(core.durableTerm === core.term, "R4: a leader's own vote is durable");
  const progress = new Map<NodeId, Progress>();
  const firstIndex = LogIndex(log.lastIndex + 1);
  for (const peer of core.peers) {
    progress.set(peer, new Progress(firstIndex, false, options));
  }
  const reads = new ReadRounds(options.pendingReadsMax);
  const leader: Leader = {
    type: "leader",
    progress,
    reads,
    matchOf: (member) =>
      member === core.id ? log.persistedIndex : (progress.get(member)?.matchIndex ?? 0),
    roundOf: (member) =>
      member === core.id ? reads.latest : (progress.get(member)?.ackedRound ?? 0),
    firstIndex,
    pendingConfigIndex: firstIndex,
    uncommittedBytes: 0,
    heartbeatElapsed: 0,
    quorumCheckElapsed: 0,
    transfer: null,
    isLeaseForfeited: false,
    leaseWantedUntil: 0,
    quickest: [],
    narrowRound: null,
    lossRound: -1,
    isDirty: true,
  };
  core.role = leader;
  core.election.awaitsVotes = false;
  appendEntry(core, leader, "noop", noPayload);
}

/**
 * Handles ticks. Sends heartbeats, steps down if no quorum answers, and cancels a transfer that
 * takes too long. `isPaused` is true if the process was paused since the last tick.
 */
export function tickLeader(core: Core, leader: Leader, ticks: number, isPaused: boolean): void {
  const { options } = core;
  if (isPaused) {
    leader.reads.dropLease();
  }
  if (leader.transfer !== null) {
    leader.transfer.elapsed += ticks;
    if (leader.transfer.elapsed >= options.electionTicks) {
      cancelTransfer(core, leader);
    }
  }
  leader.quorumCheckElapsed += ticks;
  if (leader.quorumCheckElapsed >= options.electionTicks) {
    leader.quorumCheckElapsed = 0;
    if (!hasActiveQuorum(core, leader)) {
      becomeFollower(core, core.term, null);
      return;
    }
  }
  leader.heartbeatElapsed += ticks;
  if (isPaused || leader.heartbeatElapsed >= options.heartbeatTicks) {
    startRound(core, leader);
  }
}

/**
 * Handles a message of the current term. It cannot come from another leader, because a term has at
 * most one leader.
 */
export function stepLeader(
  core: Core,
  leader: Leader,
  message: Exclude<Message, RequestPreVote | RequestVote>,
): void {
  switch (message.type) {
    case "AppendEntriesResponse":
      stepAppendEntriesResponse(core, leader, message);
      return;
    case "HeartbeatResponse":
      stepHeartbeatResponse(core, leader, message);
      return;
    case "ReadIndex":
      stepReadIndex(core, leader, message);
      return;
    case "AppendEntries":
    case "Heartbeat":
    case "CommitNotice":
    case "InstallSnapshot":
      assert(false, `R2: ${message.from} leads term ${message.term} of ${core.id}`);
    case "RequestPreVoteResponse":
    case "RequestVoteResponse":
    case "TimeoutNow":
    case "ReadIndexResponse":
      return;
    default:
      unreachable(message);
  }
}

/**
 * Registers a read of this host (`from` is null) or of another replica. If too many reads are
 * waiting, answers it with null at once.
 */
export function registerRead(
  core: Core,
  leader: Leader,
  read: { readonly from: NodeId | null; readonly context: number },
): void {
  if (leader.reads.add(read)) {
    leader.isDirty = true;
  } else {
    answerRead(core, read, null);
  }
}

/**
 * Adopts a configuration when it is applied. A leader then tracks the new members and counts its
 * quorums again. If it is no longer a voter, it hands over its leadership.
 */
export function changeConfiguration(core: Core, configuration: Configuration): void {
  setConfiguration(core, configuration);
  const leader = core.role;
  if (leader.type !== "leader") {
    return;
  }
  const known = new Map(leader.progress);
  leader.progress.clear();
  for (const peer of core.peers) {
    const newcomer = (): Progress =>
      new Progress(LogIndex(core.log.lastIndex + 1), true, core.options);
    leader.progress.set(peer, known.get(peer) ?? newcomer());
  }
  leader.isDirty = true;
  if (!isVoter(configuration, core.id)) {
    handOver(core, leader);
    becomeFollower(core, core.term, null);
    return;
  }
  if (leader.transfer !== null && !configuration.voters.includes(leader.transfer.target)) {
    leader.transfer = null;
  }
  advanceCommit(core, leader);
  confirmRounds(core, leader);
}

/**
 * Appends the entry that ends a joint configuration, as soon as the joint configuration is applied.
 * An earlier leader may have started the joint configuration.
 */
export function leaveJointWhenDue(core: Core, leader: Leader): void {
  const { configuration, log } = core;
  const isDue = isJoint(configuration) && configuration.autoLeave;
  if (isDue && leader.transfer === null && log.appliedIndex >= leader.pendingConfigIndex) {
    const payload = encodeConfiguration(leaveJoint(configuration));
    leader.pendingConfigIndex = appendEntry(core, leader, "config", payload);
  }
}

/** Starts to hand leadership to a voter. Returns false if that is not possible now. */
export function startTransfer(core: Core, leader: Leader, to: NodeId): boolean {
  const hasLog = leader.progress.get(to)?.isQuarantined === false;
  if (leader.transfer !== null || !hasLog || !core.configuration.voters.includes(to)) {
    return false;
  }
  wakeUp(core);
  leader.transfer = { target: to, elapsed: 0, isTimeoutNowSent: false };
  leader.isDirty = true;
  continueTransfer(core, leader);
  return true;
}

/**
 * Sends TimeoutNow to the target of a transfer when the target's log is complete. Sends it only
 * once.
 */
function continueTransfer(core: Core, leader: Leader): void {
  const { transfer } = leader;
  if (transfer === null || transfer.isTimeoutNowSent) {
    return;
  }
  const progress = leader.progress.get(transfer.target);
  if (progress !== undefined && progress.matchIndex === core.log.lastIndex) {
    transfer.isTimeoutNowSent = true;
    sendTimeoutNow(core, leader, transfer.target);
  }
}

/** Ends a transfer that did not succeed, so that the leader accepts proposals again. */
export function cancelTransfer(core: Core, leader: Leader): void {
  leader.transfer = null;
  leaveJointWhenDue(core, leader);
}

function stepAppendEntriesResponse(
  core: Core,
  leader: Leader,
  message: AppendEntriesResponse,
): void {
  const { log } = core;
  const progress = leader.progress.get(message.from);
  if (progress === undefined) {
    return;
  }
  leader.isDirty = true;
  const { result } = message;
  if (result.type === "quarantined") {
    if (!progress.isQuarantined && isVoter(core.configuration, message.from)) {
      leader.lossRound = leader.reads.latest;
    }
    progress.becomeQuarantined();
    resumeAfterSnapshot(core, progress);
    return;
  }
  progress.hasAnswered = true;
  progress.isQuarantined = false;
  if (result.type === "rejected") {
    const agreement = log.findAgreement(result.hintIndex, result.hintTerm);
    progress.rejected(result.rejectedIndex, agreement);
    return;
  }
  if (result.matchIndex > log.lastIndex) {
    return;
  }
  const isNews = progress.accepted(result.matchIndex);
  const isFound = progress.state === "probe" && progress.matchIndex === result.matchIndex;
  if (isFound || isRestored(core, progress)) {
    progress.becomeReplicate();
  }
  if (isNews) {
    advanceCommit(core, leader);
  }
  continueTransfer(core, leader);
}

/**
 * Returns whether a member that needed a snapshot can continue with entries. With a long log, that
 * is possible even if the entries after the snapshot were compacted during the transfer.
 */
function isRestored({ log, options }: Core, progress: Progress): boolean {
  const { state, matchIndex, snapshotIndex } = progress;
  const isInLongLog = options.hasLongLog === true && matchIndex >= snapshotIndex;
  return state === "snapshot" && (matchIndex >= log.compactedIndex || isInLongLog);
}

function stepHeartbeatResponse(core: Core, leader: Leader, message: HeartbeatResponse): void {
  const progress = leader.progress.get(message.from);
  if (progress === undefined || message.round > leader.reads.latest) {
    return;
  }
  progress.hasAnswered = true;
  progress.isQuarantined = false;
  resumeAfterSnapshot(core, progress);
  progress.isPaused = false;
  // Under load, reads start many rounds per tick, and some entries are always in flight. So a
  // member that is merely behind is probed at most once per tick.
  const mayHaveLost = progress.matchIndex < core.log.lastIndex && progress.probedAt !== core.clock;
  if (progress.state === "probe" || mayHaveLost) {
    progress.mustProbe = true;
    progress.probedAt = core.clock;
    leader.isDirty = true;
  }
  if (message.round > progress.ackedRound) {
    progress.ackedRound = message.round;
    confirmRounds(core, leader);
    leader.isDirty = true;
  }
}

/**
 * Probes a member that has received a snapshot, but did not acknowledge it within `electionTicks`.
 */
function resumeAfterSnapshot(core: Core, progress: Progress): void {
  const { deliveredAt, snapshotIndex } = progress;
  if (deliveredAt !== null && core.clock - deliveredAt >= core.options.electionTicks) {
    progress.becomeProbe();
    progress.nextIndex = LogIndex(Math.max(progress.nextIndex, snapshotIndex + 1));
  }
}

/**
 * R11: handles a read that another replica has forwarded. The request counts as an answer to a
 * heartbeat round, because its sender was still in this term when the read began. If the leader and
 * the sender are a quorum, no newer leader had been elected by then. So the leader can answer at
 * once, without asking other replicas.
 */
function stepReadIndex(core: Core, leader: Leader, message: ReadIndex): void {
  const read = { from: message.from, context: message.context };
  const areQuorum =
    quorumVote(core.configuration, (voter) => voter === core.id || voter === message.from) ===
    "won";
  if (areQuorum && hasCommittedInTerm(core, leader)) {
    answerRead(core, read, core.log.commitIndex);
  } else {
    registerRead(core, leader, read);
  }
}

/**
 * Check-quorum (thesis 6.2): returns whether a quorum has answered since the last check. If not,
 * the leader steps down.
 */
function hasActiveQuorum(core: Core, leader: Leader): boolean {
  const result = quorumVote(
    core.configuration,
    (voter) => voter === core.id || leader.progress.get(voter)?.hasAnswered === true,
  );
  for (const progress of leader.progress.values()) {
    progress.checked();
  }
  return result === "won";
}

/**
 * Asks the active voter with the longest log to take over, so that the group need not wait for an
 * election timeout.
 */
function handOver(core: Core, leader: Leader): void {
  let best: NodeId | null = null;
  let bestMatch = 0;
  for (const [member, progress] of leader.progress) {
    const isCandidate = core.configuration.voters.includes(member) && progress.isRecentlyActive;
    if (isCandidate && progress.matchIndex > bestMatch) {
      best = member;
      bestMatch = progress.matchIndex;
    }
  }
  if (best !== null) {
    sendTimeoutNow(core, leader, best);
  }
}

function sendTimeoutNow(core: Core, leader: Leader, to: NodeId): void {
  leader.isLeaseForfeited = true;
  send(core, { type: "TimeoutNow", from: core.id, to, term: core.term });
}
