import { unreachable } from "../assert.ts";
import {
  acceptAppendEntries,
  acceptCommitNotice,
  acceptHeartbeat,
  acceptInstallSnapshot,
} from "./accept.ts";
import { becomeCandidate, becomePreCandidate } from "./candidate.ts";
import { answerRead, armElectionTimer, isPromotable, send } from "./core.ts";
import type { Core } from "./core.ts";
import type { Message, ReadIndexResponse, RequestPreVote, RequestVote } from "./message.ts";
import type { Follower } from "./role.ts";

/**
 * Functions with which a follower handles ticks, evidence about its leader, and messages of its
 * term.
 */

/**
 * Counts the ticks without a message from a leader. Asks for pre-votes when the election timeout
 * has passed. Candidates use the same timer to try again.
 */
export function tickElection(core: Core, ticks: number): void {
  const { election, contact, role } = core;
  election.elapsed += ticks;
  contact.ticks += ticks;
  if (role.type === "follower") {
    expireReads(core, role);
  }
  const priorityTicks = election.isFast ? 0 : core.electionPriorityDelayTicks;
  const timeout = election.timeout + priorityTicks + (election.awaitsVotes ? core.voteTicks : 0);
  if (election.elapsed >= timeout && core.ticksToHold === 0) {
    becomePreCandidate(core);
  }
}

/**
 * Handles evidence that the leader's process is gone. This replica campaigns soon, and may vote for
 * other candidates at once. If the leader may have a lease, both wait for its end.
 */
export function noteLeaderGone(core: Core): void {
  if (!core.contact.isGone) {
    core.contact.isGone = true;
    core.contact.fastAttempts = 0;
    armElectionTimer(core);
  }
}

/**
 * Withdraws the evidence that the leader is gone, so that the ordinary election timeout applies
 * again.
 */
export function noteLeaderBack(core: Core): void {
  if (core.contact.isGone) {
    core.contact.isGone = false;
    armElectionTimer(core);
  }
}

/**
 * Forwards a read to the leader. Each forwarded read gets a new number, so that a late answer
 * cannot match a newer read.
 */
export function forwardRead(core: Core, role: Follower, context: number): void {
  const { leader, forwardedReads } = role;
  if (
    leader === null ||
    core.isQuarantined ||
    forwardedReads.size >= core.options.pendingReadsMax
  ) {
    core.reads.push({ context, index: null });
    return;
  }
  const number = core.nextReadNumber;
  core.nextReadNumber += 1;
  forwardedReads.set(number, { context, clock: core.clock });
  send(core, { type: "ReadIndex", from: core.id, to: leader, term: core.term, context: number });
}

/**
 * Campaigns if the leader has asked for it with TimeoutNow. If a configuration must be applied
 * first, the next `ready()` calls this function again.
 */
export function campaignIfAsked(core: Core): void {
  const { role } = core;
  if (role.type === "follower" && role.isAskedToCampaign && isPromotable(core)) {
    becomeCandidate(core, true);
  }
}

/** Handles a message of the current term. */
export function stepFollower(
  core: Core,
  role: Follower,
  message: Exclude<Message, RequestPreVote | RequestVote>,
): void {
  switch (message.type) {
    case "AppendEntries":
      acceptAppendEntries(core, message);
      return;
    case "Heartbeat":
      acceptHeartbeat(core, message);
      return;
    case "CommitNotice":
      acceptCommitNotice(core, message);
      return;
    case "InstallSnapshot":
      acceptInstallSnapshot(core, message);
      return;
    case "TimeoutNow":
      role.isAskedToCampaign = true;
      campaignIfAsked(core);
      return;
    case "ReadIndex":
      answerRead(core, message, null);
      return;
    case "ReadIndexResponse":
      completeRead(core, role, message);
      return;
    case "RequestPreVoteResponse":
    case "RequestVoteResponse":
    case "AppendEntriesResponse":
    case "HeartbeatResponse":
      return;
    default:
      unreachable(message);
  }
}

function completeRead(core: Core, role: Follower, message: ReadIndexResponse): void {
  const read = role.forwardedReads.get(message.context);
  if (read !== undefined) {
    role.forwardedReads.delete(message.context);
    core.reads.push({ context: read.context, index: message.index });
  }
}

/**
 * Answers old forwarded reads with null. The request or the leader's answer may be lost, so the
 * host should ask again.
 */
function expireReads(core: Core, role: Follower): void {
  for (const [number, { context, clock }] of role.forwardedReads) {
    if (core.clock - clock < core.options.electionTicks) {
      return;
    }
    role.forwardedReads.delete(number);
    core.reads.push({ context, index: null });
  }
}
