import { LogIndex } from "../types.ts";
import { hearLeader, isInstalling, noteReportedCommit, promise, send } from "./core.ts";
import type { Core } from "./core.ts";
import { decodeConfiguration, isLearner } from "./membership.ts";
import type {
  AppendEntries,
  AppendEntriesResponse,
  CommitNotice,
  Heartbeat,
  InstallSnapshot,
} from "./message.ts";

/** Functions with which a replica handles the messages of its leader. */

/**
 * Handles entries from the leader (Raft 5.3). Refuses entries that do not follow an entry of the
 * local log. Removes local entries only if they conflict with the leader's. Commits only entries
 * that were compared with the leader's log.
 */
export function acceptAppendEntries(core: Core, message: AppendEntries): void {
  const { log } = core;
  hearLeader(core, message.from);
  noteReportedCommit(core, message.commit);
  if (isInstalling(core)) {
    return;
  }
  if (core.isQuarantined) {
    refuseInQuarantine(core, message);
    return;
  }
  if (message.prevIndex < log.commitIndex) {
    promiseAccepted(core, message, log.commitIndex);
    return;
  }
  if (!log.matches(message.prevIndex, message.prevTerm)) {
    const hintIndex = log.findAgreement(message.prevIndex, message.prevTerm);
    promiseResult(core, message, {
      type: "rejected",
      rejectedIndex: message.prevIndex,
      hintIndex,
      hintTerm: log.termAt(hintIndex) ?? log.compactedTerm,
    });
    return;
  }
  log.accept(message.entries);
  const lastCompared = LogIndex(message.prevIndex + message.entries.length);
  log.commitTo(Math.min(message.commit, lastCompared));
  promiseAccepted(core, message, lastCompared);
}

/**
 * Answers a heartbeat. The commit index in a heartbeat never exceeds what this replica has
 * acknowledged, so both logs are equal up to that index.
 */
export function acceptHeartbeat(core: Core, message: Heartbeat): void {
  const { log } = core;
  hearLeader(core, message.from);
  noteReportedCommit(core, message.commit + message.ahead);
  if (message.round >= (core.contact.leaseRound ?? 0)) {
    core.contact.leaseRound = message.takesLease === true ? message.round : null;
  }
  if (core.isQuarantined) {
    if (!isInstalling(core)) {
      refuseInQuarantine(core, message);
    }
    return;
  }
  if (!isInstalling(core)) {
    log.commitTo(Math.min(message.commit, log.lastIndex));
    // A group also becomes idle without a learner that it does not hear.
    const isComplete =
      message.ahead === 0 && log.lastIndex === message.commit && log.lastTerm === message.term;
    if (message.quiesce && isComplete) {
      core.isQuiesced = true;
      return;
    }
  }
  const response = {
    type: "HeartbeatResponse",
    from: core.id,
    to: message.from,
    term: core.term,
    round: message.round,
  } as const;
  if (core.durableTerm === core.term) {
    send(core, response);
  } else {
    // The leader's lease relies on this answer, even if this replica restarts. After a restart,
    // only a replica with a stored term refuses votes for a while. So the answer must wait until
    // the term is durable.
    promise(core, response);
  }
}

/**
 * Adopts the leader's commit index, which never exceeds what this replica has acknowledged. Sends
 * no answer.
 */
export function acceptCommitNotice(core: Core, message: CommitNotice): void {
  hearLeader(core, message.from);
  if (!core.isQuarantined && !isInstalling(core)) {
    core.log.commitTo(Math.min(message.commit, core.log.lastIndex));
  }
}

/**
 * Handles a snapshot that the host has received. If the snapshot is newer than the committed log,
 * the next write installs it.
 */
export function acceptInstallSnapshot(core: Core, message: InstallSnapshot): void {
  const { log } = core;
  const { snapshot } = message;
  hearLeader(core, message.from);
  if (core.isQuarantined) {
    // R10: a quarantined replica may start again only as a learner, because the acknowledgements of
    // learners do not count. A snapshot at index 0 holds no state, so it cannot restore the
    // replica.
    if (!isLearner(snapshot.configuration, core.id) || snapshot.index === 0) {
      refuseInQuarantine(core, message);
      return;
    }
    // This replica may have lost its vote for this term. Voting for the current leader is safe: no
    // other candidate can win the term.
    core.vote ??= message.from;
  }
  const installing = core.incomingSnapshot ?? core.outstanding?.snapshot ?? null;
  if (installing !== null && snapshot.index <= installing.index) {
    return;
  }
  if (log.matches(snapshot.index, snapshot.term) && !isInstalling(core)) {
    log.commitTo(snapshot.index);
  }
  if (snapshot.index <= log.commitIndex) {
    promiseAccepted(core, message, log.commitIndex);
    return;
  }
  core.incomingSnapshot = snapshot;
  promiseAccepted(core, message, snapshot.index);
}

/**
 * Returns whether a correct leader can have sent these entries. Their indexes have no gaps. Their
 * terms never fall, and never exceed the leader's term. Their configurations can be decoded.
 */
export function isWellFormed(message: AppendEntries): boolean {
  let index: number = message.prevIndex;
  let term: number = message.prevTerm;
  for (const entry of message.entries) {
    index += 1;
    if (entry.index !== index || entry.term < term) {
      return false;
    }
    if (entry.type === "config" && decodeConfiguration(entry.payload) === null) {
      return false;
    }
    term = entry.term;
  }
  return term <= message.term;
}

/**
 * Returns whether the log of a current leader differs from entries that this replica has committed.
 * R6 rules that out, unless a majority has lost what it had acknowledged.
 */
export function isContradicted(core: Core, message: AppendEntries): boolean {
  const { log } = core;
  const { prevIndex, prevTerm, entries } = message;
  if (message.term < core.term || prevIndex > log.commitIndex) {
    return false;
  }
  // R3: if the last shared entry is equal, all earlier ones are.
  const index = LogIndex(Math.min(log.commitIndex, prevIndex + entries.length));
  const theirs = entries[index - prevIndex - 1]?.term ?? prevTerm;
  const own = log.termAt(index);
  return own === null ? theirs > log.compactedTerm : theirs !== own;
}

type Asked = AppendEntries | Heartbeat | InstallSnapshot;

function refuseInQuarantine(core: Core, message: Asked): void {
  core.vote ??= message.from;
  promiseResult(core, message, { type: "quarantined" });
}

/**
 * Acknowledges the entries up to `matchIndex` when they are durable. Replaces a smaller
 * acknowledgement that has not been sent yet.
 */
function promiseAccepted(core: Core, message: Asked, matchIndex: LogIndex): void {
  const last = core.promises.at(-1);
  if (last?.type === "AppendEntriesResponse" && last.result.type === "accepted") {
    if (last.to === message.from && last.result.matchIndex <= matchIndex) {
      core.promises.pop();
    }
  }
  promiseResult(core, message, { type: "accepted", matchIndex });
}

function promiseResult(core: Core, message: Asked, result: AppendEntriesResponse["result"]): void {
  promise(core, {
    type: "AppendEntriesResponse",
    from: core.id,
    to: message.from,
    term: core.term,
    result,
  });
}
