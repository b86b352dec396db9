import type { NodeId } from "../types.ts";
import { armElectionTimer } from "./core.ts";
import type { Core } from "./core.ts";
import { isVoter } from "./membership.ts";
import type { Leader } from "./role.ts";
import type { Message } from "./message.ts";

/**
 * Returns whether the group is idle: no member has anything left to receive, write or wait for.
 * Learners for which `isAbsent` returns true do not count.
 */
export function mayQuiesce(core: Core, leader: Leader, isAbsent: (id: NodeId) => boolean): boolean {
  const { log } = core;
  const isIdle =
    leader.reads.isEmpty &&
    leader.transfer === null &&
    core.outstanding === null &&
    log.persistedIndex === log.lastIndex &&
    log.commitIndex === log.lastIndex &&
    log.appliedIndex === log.lastIndex &&
    // The last two conditions rule out a membership change whose entry is not applied, or whose
    // joint configuration has not ended.
    leader.pendingConfigIndex <= log.appliedIndex &&
    core.configuration.votersOutgoing.length === 0;
  if (!isIdle) {
    return false;
  }
  // In any other state than `replicate`, the member may have restarted and lost its log. It must
  // confirm that it still has the log.
  return [...leader.progress].every(
    ([id, { state, matchIndex, isQuarantined }]) =>
      (state === "replicate" && matchIndex === log.lastIndex && !isQuarantined) ||
      (isAbsent(id) && !isVoter(core.configuration, id)),
  );
}

/**
 * Resumes the ticks of an idle group. A leader sends a heartbeat at the next tick. Any other
 * replica waits for an election timeout before it campaigns. The time for which the leader has
 * already been silent counts towards this timeout.
 */
export function wakeUp(core: Core, silentTicks = 0): void {
  if (!core.isQuiesced) {
    return;
  }
  core.isQuiesced = false;
  if (core.role.type === "leader") {
    core.role.heartbeatElapsed = core.options.heartbeatTicks;
    core.role.quorumCheckElapsed = 0;
  } else {
    armElectionTimer(core);
    core.election.elapsed = silentTicks;
    core.contact.ticks = Math.max(core.contact.ticks, silentTicks);
  }
}

/**
 * Returns whether a message wakes an idle replica. Most messages do. The exceptions are the
 * heartbeat that announces the idle state, and late messages from before it.
 */
export function isWaking(core: Core, message: Message): boolean {
  switch (message.type) {
    case "Heartbeat":
      return !message.quiesce;
    case "HeartbeatResponse":
    case "CommitNotice":
      return message.term > core.term;
    default:
      return true;
  }
}
