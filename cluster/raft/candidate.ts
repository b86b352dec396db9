import { assert, unreachable } from "../assert.ts";
import { LogIndex, Term } from "../types.ts";
import type { NodeId } from "../types.ts";
import {
  acceptAppendEntries,
  acceptCommitNotice,
  acceptHeartbeat,
  acceptInstallSnapshot,
} from "./accept.ts";
import {
  abandonReads,
  answerRead,
  armElectionTimer,
  becomeFollower,
  isBoundToLeader,
  isInstalling,
  isLongWithoutLeader,
  isPromotable,
  knownLeader,
  promise,
  raiseTerm,
  send,
} from "./core.ts";
import type { Core } from "./core.ts";
import { becomeLeader } from "./leader.ts";
import { isVoter } from "./membership.ts";
import type { Message, RequestPreVote, RequestPreVoteResponse, RequestVote } from "./message.ts";
import { quorumVote } from "./quorum.ts";
import type { Candidate, PreCandidate } from "./role.ts";

/** Functions for elections: a replica asks for votes, and other replicas answer. */

/**
 * Asks the voters whether an election would succeed (pre-vote, thesis 9.6). Term and vote do not
 * change.
 */
export function becomePreCandidate(core: Core): void {
  if (!isPromotable(core)) {
    return;
  }
  abandonReads(core);
  const role: PreCandidate = { type: "preCandidate", votes: new Map([[core.id, true]]) };
  core.role = role;
  core.election.awaitsVotes = false;
  armElectionTimer(core);
  const { lastIndex, lastTerm } = core.log;
  for (const to of core.peers) {
    if (isVoter(core.configuration, to)) {
      const term = Term(core.term + 1);
      send(core, { type: "RequestPreVote", from: core.id, to, term, lastIndex, lastTerm });
    }
  }
  countVotes(core, role);
}

/**
 * Raises the term, votes for itself and asks the other voters for their votes. The requests are
 * sent when its own vote is durable, and only then does this vote count.
 */
export function becomeCandidate(core: Core, isTransfer: boolean): void {
  assert(isPromotable(core), "R9: only a voter with a log and current members campaigns");
  abandonReads(core);
  raiseTerm(core, Term(core.term + 1 + (isTransfer ? 0 : skippedTerms(core))));
  core.askedTerm = isTransfer ? core.term : null;
  core.vote = core.id;
  core.role = { type: "candidate", votes: new Map() };
  armElectionTimer(core);
  const { id: from, term } = core;
  const { lastIndex, lastTerm } = core.log;
  for (const to of core.peers) {
    if (isVoter(core.configuration, to)) {
      promise(core, { type: "RequestVote", from, to, term, lastIndex, lastTerm, isTransfer });
    }
  }
}

/**
 * Returns a random number of terms to skip if this replica may have missed elections. A voter on an
 * old copy of its disk could otherwise elect a second leader for such a term, and the two logs
 * would look equal although they differ.
 */
function skippedTerms(core: Core): number {
  const { skippedTermsMax = 0, random } = core.options;
  const wasAway = core.contact.leader === null || isLongWithoutLeader(core);
  const skips = skippedTermsMax > 0 && wasAway && core.term > 0;
  return skips ? Math.ceil(random() * skippedTermsMax) : 0;
}

/** Counts the first answer of each voter, and ends the election when its result is certain. */
export function recordVote(
  core: Core,
  role: PreCandidate | Candidate,
  voter: NodeId,
  granted: boolean,
): void {
  if (!role.votes.has(voter)) {
    role.votes.set(voter, granted);
    countVotes(core, role);
  }
}

/** Handles a message of the current term in a candidate or pre-candidate. */
export function stepCandidate(
  core: Core,
  role: PreCandidate | Candidate,
  message: Exclude<Message, RequestPreVote | RequestVote>,
): void {
  switch (message.type) {
    case "RequestPreVoteResponse":
      // A grant carries the term of its request. If the term differs, the grant answers an earlier
      // request and is ignored.
      if (role.type === "preCandidate" && (!message.granted || message.term === core.term + 1)) {
        recordVote(core, role, message.from, message.granted);
      }
      return;
    case "RequestVoteResponse":
      if (role.type === "candidate") {
        recordVote(core, role, message.from, message.granted);
      }
      return;
    case "AppendEntries":
      becomeFollower(core, core.term, message.from);
      acceptAppendEntries(core, message);
      return;
    case "Heartbeat":
      becomeFollower(core, core.term, message.from);
      acceptHeartbeat(core, message);
      return;
    case "CommitNotice":
      becomeFollower(core, core.term, message.from);
      acceptCommitNotice(core, message);
      return;
    case "InstallSnapshot":
      becomeFollower(core, core.term, message.from);
      acceptInstallSnapshot(core, message);
      return;
    case "ReadIndex":
      answerRead(core, message, null);
      return;
    case "AppendEntriesResponse":
    case "HeartbeatResponse":
    case "TimeoutNow":
    case "ReadIndexResponse":
      return;
    default:
      unreachable(message);
  }
}

/**
 * Answers a pre-vote, in every role. Grants it if the term is newer, the candidate's log is up to
 * date, and this replica is not bound to a leader (R12).
 */
export function answerPreVote(core: Core, message: RequestPreVote): void {
  const isNewer = message.term > core.term;
  const isUpToDate = core.log.isUpToDate(message.lastIndex, message.lastTerm);
  const granted = isNewer && !core.isQuarantined && !isBoundToLeader(core) && isUpToDate;
  if (isNewer && !isUpToDate && core.vote === null) {
    // The sender has given up the election of this term, and cannot win the next one.
    core.election.awaitsVotes = false;
  }
  if (granted && core.role.type === "preCandidate" && message.from < core.id) {
    // Otherwise both would become candidates, and split the vote until the next timeout.
    becomeFollower(core, core.term, null);
  }
  sendPreVote(core, message.from, granted ? message.term : core.term, granted);
}

/**
 * Sends the answer to a pre-vote. It also reports the commit index that this replica has stored
 * durably.
 */
export function sendPreVote(core: Core, to: NodeId, term: Term, granted: boolean): void {
  const { id: from, log } = core;
  if (!isVoter(core.configuration, to)) {
    // A removed replica waits until this commit index is durable (leave.ts). An idle group would
    // never write it.
    core.writtenAtLeast = log.commitIndex;
  }
  const commit = LogIndex(Math.max(core.durableCommit, log.compactedIndex));
  const commitTerm = log.termAt(commit);
  assert(commitTerm !== null, "R7: the commit index is in the log, or is the compacted index");
  send(core, { type: "RequestPreVoteResponse", from, to, term, granted, commit, commitTerm });
}

/**
 * Adopts a voter's commit index if this log has the same entry at that index. Then both logs are
 * equal up to there (R3). If this commits a membership change, a candidate stops its election,
 * because it has counted the votes of outdated members.
 */
export function learnCommit(core: Core, message: RequestPreVoteResponse): void {
  const { log, role } = core;
  if (role.type === "leader" || isInstalling(core) || core.isQuarantined) {
    return;
  }
  if (log.matches(message.commit, message.commitTerm)) {
    log.commitTo(message.commit);
  }
  if (role.type !== "follower" && log.hasUnappliedConfiguration()) {
    becomeFollower(core, core.term, null);
  }
}

/**
 * R2: answers a request for a vote. Grants at most one vote per term, and sends the answer when the
 * vote is durable. A repeated request gets the same answer.
 */
export function answerVote(core: Core, message: RequestVote): void {
  const hasVotedForIt = core.vote === message.from;
  const isFree = core.vote === null && knownLeader(core) === null;
  const granted =
    (hasVotedForIt || isFree) &&
    !core.isQuarantined &&
    (message.isTransfer || hasVotedForIt || !isBoundToLeader(core)) &&
    core.log.isUpToDate(message.lastIndex, message.lastTerm);
  if (granted) {
    // A pre-candidate that grants a vote stops its own attempt.
    becomeFollower(core, core.term, null);
    core.vote = message.from;
    armElectionTimer(core);
  }
  const { id: from, term } = core;
  promise(core, { type: "RequestVoteResponse", from, to: message.from, term, granted });
}

function countVotes(core: Core, role: PreCandidate | Candidate): void {
  const result = quorumVote(core.configuration, (voter) => role.votes.get(voter));
  if (result === "lost") {
    core.election.awaitsVotes = false;
    becomeFollower(core, core.term, null);
  } else if (result === "won") {
    if (role.type === "preCandidate") {
      becomeCandidate(core, false);
    } else {
      becomeLeader(core);
    }
  }
}
