import { assert } from "../assert.ts";
import { LogIndex, Term } from "../types.ts";
import type { Entry, EntryType, NodeId } from "../types.ts";
import { answerRead, send } from "./core.ts";
import type { Core } from "./core.ts";
import { sliceEntries } from "./log.ts";
import { isLearner, isVoter } from "./membership.ts";
import type { CommitNotice, Heartbeat } from "./message.ts";
import type { Progress } from "./progress.ts";
import { quorumReached, quorumVote } from "./quorum.ts";
import type { OldEntries, WantedEntries } from "./ready.ts";
import type { Leader } from "./role.ts";

/**
 * Functions with which a leader replicates its log, counts acknowledgements, and proves that it
 * still leads.
 */

/**
 * Appends an entry to the leader's log and returns its index. The next `ready()` returns the entry
 * for the disk and for the other members.
 */
export function appendEntry(
  core: Core,
  leader: Leader,
  type: EntryType,
  payload: Uint8Array,
): LogIndex {
  const index = LogIndex(core.log.lastIndex + 1);
  core.log.append({ index, term: core.term, type, payload });
  leader.uncommittedBytes += payload.length;
  leader.isDirty = true;
  return index;
}

/**
 * R6: commits the entries that a quorum has stored durably. Only entries of the leader's own term
 * are counted. Older entries are committed together with them (Raft 5.4.2, figure 8).
 */
export function advanceCommit(core: Core, leader: Leader): void {
  const { log } = core;
  const index = quorumReached(core.configuration, leader.matchOf);
  if (index <= log.commitIndex || log.termAt(index) !== core.term) {
    return;
  }
  const from = Math.max(log.commitIndex + 1, leader.firstIndex);
  leader.uncommittedBytes -= log.payloadBytes(from, index);
  log.commitTo(index);
  leader.isDirty = true;
}

/**
 * Returns whether the leader has committed an entry of its own term. Only then is its commit index
 * known to be current (thesis 6.4).
 */
export function hasCommittedInTerm(core: Core, leader: Leader): boolean {
  return core.log.commitIndex >= leader.firstIndex;
}

/**
 * Returns the commit index that the leader may send to a member: it does not exceed the part of the
 * log that the member is known to have.
 */
function tellableCommit(core: Core, progress: Progress): LogIndex {
  return LogIndex(Math.min(core.log.commitIndex, progress.matchIndex));
}

/** Returns whether the leader can send a member a newer commit index than it did before. */
function isUntold(core: Core, progress: Progress): boolean {
  return progress.state === "replicate" && progress.sentCommit < tellableCommit(core, progress);
}

/** Returns whether `commitNotices` would return a notice for any member. */
export function isCommitUntold(core: Core, leader: Leader): boolean {
  for (const progress of leader.progress.values()) {
    if (isUntold(core, progress)) {
      return true;
    }
  }
  return false;
}

/**
 * Returns a notice for each member that does not know the newest commit index and that `isWanted`
 * selects.
 */
export function commitNotices(
  core: Core,
  leader: Leader,
  isWanted: (member: NodeId) => boolean,
): CommitNotice[] {
  const notices: CommitNotice[] = [];
  for (const [to, progress] of leader.progress) {
    if (isUntold(core, progress) && isWanted(to)) {
      const commit = tellableCommit(core, progress);
      progress.sentCommit = commit;
      notices.push({ type: "CommitNotice", from: core.id, to, term: core.term, commit });
    }
  }
  return notices;
}

/**
 * Sends everything that can be sent: a heartbeat round if reads wait for one, and missing entries
 * to each member. With `tellsCommit`, members that need no entries receive a new commit index, too.
 */
export function flush(core: Core, leader: Leader, tellsCommit: boolean): void {
  leader.isDirty = false;
  if (leader.reads.wantsRound && hasCommittedInTerm(core, leader)) {
    startRound(core, leader, mayNarrow(core, leader) ? leader.quickest : null);
  }
  for (const [member, progress] of leader.progress) {
    replicateTo(core, member, progress, tellsCommit);
  }
}

/**
 * Returns whether the quickest voters can be expected to confirm a round. A group that was idle
 * asks all members, because its regular round is due.
 */
function mayNarrow(core: Core, leader: Leader): boolean {
  const answers = (voter: NodeId): boolean =>
    voter === core.id ||
    (leader.quickest.includes(voter) && leader.progress.get(voter)?.state === "replicate");
  return (
    leader.heartbeatElapsed < core.options.heartbeatTicks &&
    quorumVote(core.configuration, answers) === "won"
  );
}

/**
 * Starts a heartbeat round. The answers confirm the reads that were registered before the round,
 * and extend the lease if one is wanted. With `members`, the round is narrow: it asks only them,
 * and does not postpone the next regular round.
 */
export function startRound(
  core: Core,
  leader: Leader,
  members: readonly NodeId[] | null = null,
): void {
  const { log } = core;
  const index = hasCommittedInTerm(core, leader) ? log.commitIndex : null;
  leader.reads.start(core.clock, index);
  leader.narrowRound = members === null ? null : { round: leader.reads.latest, members };
  if (members === null) {
    leader.heartbeatElapsed = 0;
  }
  sendHeartbeats(core, leader, false);
  confirmRounds(core, leader);
}

/**
 * Sends a heartbeat to each member that the latest round asks. R12: unless the heartbeat announces
 * a lease, the leader gives up the one that it has.
 */
export function sendHeartbeats(core: Core, leader: Leader, quiesce: boolean): void {
  const takesLease = !quiesce && core.clock < leader.leaseWantedUntil;
  if (!takesLease) {
    leader.reads.dropLease();
  }
  for (const [member, progress] of leader.progress) {
    if (leader.narrowRound?.members.includes(member) === false) {
      continue;
    }
    // After `matchIndex`, a member may have entries that differ from the leader's. It must not
    // commit them.
    const commit = tellableCommit(core, progress);
    const heartbeat: Heartbeat = {
      type: "Heartbeat",
      from: core.id,
      to: member,
      term: core.term,
      commit,
      ahead: core.log.commitIndex - commit,
      round: leader.reads.latest,
      quiesce,
    };
    send(core, takesLease ? { ...heartbeat, takesLease } : heartbeat);
  }
}

/** R11: answers the reads of every round that a quorum has answered. */
export function confirmRounds(core: Core, leader: Leader): void {
  const round = quorumReached(core.configuration, leader.roundOf);
  if (round === leader.narrowRound?.round) {
    leader.narrowRound = null;
  } else if (round > leader.reads.confirmed) {
    leader.quickest = core.peers.filter(
      (peer) => isVoter(core.configuration, peer) && leader.roundOf(peer) >= round,
    );
  }
  for (const read of leader.reads.confirm(round)) {
    answerRead(core, read, read.index);
  }
}

function replicateTo(core: Core, member: NodeId, progress: Progress, tellsCommit: boolean): void {
  if (progress.isQuarantined) {
    // R10: a quarantined member receives nothing while it is a voter. When it has become a learner,
    // a snapshot restores it.
    if (isLearner(core.configuration, member) && !progress.isPaused) {
      sendSnapshot(core, member, progress);
    }
    return;
  }
  if (core.options.hasLongLog === true && progress.nextIndex <= core.log.compactedIndex) {
    replicateOld(core, member, progress);
    return;
  }
  switch (progress.state) {
    case "probe":
      if (!progress.isPaused) {
        progress.isPaused = true;
        sendAppend(core, member, progress, core.options.appendBytesMax);
      }
      return;
    case "replicate":
      replicateEntries(core, member, progress, tellsCommit);
      return;
    case "snapshot":
      return;
  }
}

function replicateEntries(
  core: Core,
  member: NodeId,
  progress: Progress,
  tellsCommit: boolean,
): void {
  const { log } = core;
  while (
    progress.state === "replicate" &&
    progress.nextIndex <= log.lastIndex &&
    !progress.isWindowFull
  ) {
    sendAppend(core, member, progress, core.options.appendBytesMax);
  }
  if (
    progress.state === "replicate" &&
    (progress.mustProbe || (tellsCommit && progress.sentCommit < log.commitIndex))
  ) {
    // A message without entries. It carries the commit index, and its answer shows whether an
    // earlier message was lost.
    sendAppend(core, member, progress, 0);
  }
}

/**
 * Serves a member whose next entry is compacted, if the host has a long log. The leader asks the
 * host for more entries only when the member has acknowledged all earlier ones.
 */
function replicateOld(core: Core, member: NodeId, progress: Progress): void {
  if (progress.state === "snapshot" || progress.isPaused) {
    return;
  }
  if (progress.state === "probe") {
    progress.isPaused = true;
    if (progress.matchIndex === 0) {
      // A search would need the terms of compacted entries. But every log agrees at index 0, and
      // the member answers such a message with its commit index. The logs agree up to there.
      sendEntries(core, member, LogIndex(0), Term(0), []);
      return;
    }
    if (!progress.isRecentlyActive) {
      return;
    }
    progress.becomeReplicate();
  }
  const prevIndex = LogIndex(progress.nextIndex - 1);
  if (progress.matchIndex < prevIndex) {
    if (progress.mustProbe) {
      progress.mustProbe = false;
      sendEntries(core, member, prevIndex, progress.sentTerm, []);
    }
  } else if (prevIndex === 0 && isLearner(core.configuration, member)) {
    // A new member needs the state, which is usually much smaller than its whole history.
    sendSnapshot(core, member, progress);
  } else {
    progress.wantsOldEntries = true;
  }
}

/** Returns the compacted entries that members wait for. */
export function wantedEntries({ log }: Core, leader: Leader): readonly WantedEntries[] {
  const wanted: WantedEntries[] = [];
  for (const [to, { wantsOldEntries, nextIndex }] of leader.progress) {
    if (wantsOldEntries) {
      const last = LogIndex(Math.min(log.commitIndex, log.persistedIndex));
      wanted.push({ to, first: nextIndex, last });
    }
  }
  return wanted;
}

/**
 * Sends entries from the long log, or asks for a snapshot transfer if the host has not found them.
 * Does nothing if the member no longer waits for these entries.
 */
export function sendOldEntries(
  core: Core,
  leader: Leader,
  { to, first, last }: WantedEntries,
  found: OldEntries | null,
): void {
  const progress = leader.progress.get(to);
  if (progress?.wantsOldEntries !== true || progress.nextIndex !== first) {
    return;
  }
  if (found === null) {
    sendSnapshot(core, to, progress);
    return;
  }
  const isWanted = ({ index }: Entry, at: number): boolean => index === first + at && index <= last;
  assert(found.entries.every(isWanted), "R6: only committed entries are sent from the long log");
  progress.sentTerm = found.prevTerm;
  progress.mustProbe = false;
  for (let start = 0; start < found.entries.length;) {
    const entries = sliceEntries(found.entries, start, core.options.appendBytesMax);
    sendEntries(core, to, LogIndex(progress.nextIndex - 1), progress.sentTerm, entries);
    recordSent(progress, entries);
    start += entries.length;
  }
}

/**
 * Sends entries from `nextIndex` on, up to `bytesMax`, in one AppendEntries. With a `bytesMax` of
 * 0, the message has no entries. If the entries are compacted, asks for a snapshot transfer
 * instead.
 */
function sendAppend(core: Core, member: NodeId, progress: Progress, bytesMax: number): void {
  const { log } = core;
  const prevIndex = LogIndex(progress.nextIndex - 1);
  const prevTerm = log.termAt(prevIndex);
  if (prevTerm === null) {
    if (progress.isRecentlyActive) {
      sendSnapshot(core, member, progress);
    } else {
      // The member has not answered recently, so it may be down. Start no transfer until it answers
      // a heartbeat.
      progress.becomeProbe();
      progress.isPaused = true;
    }
    return;
  }
  assert(progress.matchIndex < progress.nextIndex, "R5: match is below next");
  const entries = bytesMax === 0 ? [] : log.slice(progress.nextIndex, bytesMax);
  if (progress.state === "replicate") {
    recordSent(progress, entries);
    progress.sentCommit = log.commitIndex;
    progress.mustProbe = false;
  }
  sendEntries(core, member, prevIndex, prevTerm, entries);
}

function recordSent(progress: Progress, entries: readonly Entry[]): void {
  const last = entries.at(-1);
  if (last !== undefined) {
    const bytes = entries.reduce((sum, { payload }) => sum + payload.length, 0);
    progress.sent(last.index, bytes);
    progress.sentTerm = last.term;
  }
}

function sendEntries(
  core: Core,
  member: NodeId,
  prevIndex: LogIndex,
  prevTerm: Term,
  entries: readonly Entry[],
): void {
  send(core, {
    type: "AppendEntries",
    from: core.id,
    to: member,
    term: core.term,
    prevIndex,
    prevTerm,
    entries,
    commit: core.log.commitIndex,
  });
}

/** Asks the host to transfer a snapshot to a member, unless a transfer is in progress. */
function sendSnapshot(core: Core, member: NodeId, progress: Progress): void {
  if (progress.state === "snapshot") {
    return;
  }
  const { log } = core;
  const index = log.appliedIndex;
  const term = log.termAt(index);
  assert(term !== null, "R8: the applied index is in the log, or is the compacted index");
  progress.becomeSnapshot(index);
  send(core, {
    type: "InstallSnapshot",
    from: core.id,
    to: member,
    term: core.term,
    snapshot: { index, term, configuration: core.configuration },
  });
}
