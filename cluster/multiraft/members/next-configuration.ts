import type { ConfChange } from "../../raft/ready.ts";
import type { ProgressStatus, Status } from "../../raft/status.ts";
import type { NodeId } from "../../types.ts";
import { type DesiredReplicas, sameMembers } from "../interfaces/desired-replicas.ts";

/**
 * Maximum number of entries that a learner may lack when it becomes a voter. The missing entries
 * then arrive quickly, and the group hardly has to wait for the new voter.
 */
const caughtUpEntries = 256;

/**
 * Returns the next change towards the members that the cluster map wants for a group, or null.
 *
 * - A voter that lost its log becomes a learner. So it can receive a snapshot and become a voter
 *   again later.
 * - A node that the map wants, but that is not a member, becomes a learner first.
 * - Learners that have caught up replace the voters that the map does not want, one for one and in
 *   a single joint change. An unwanted voter stays while the group would otherwise have fewer
 *   voters than the map wants, for example because another voter has lost its log.
 * - A group does not grow to an even number of voters on the way to a larger one. An even number
 *   tolerates no more failures than the odd number below it, and a group of two voters stops when
 *   either of them fails.
 */
export function nextConfiguration(status: Status, desired: DesiredReplicas): ConfChange | null {
  const { configuration } = status;
  const isJoint = configuration.votersOutgoing.length > 0;
  if (status.role !== "leader" || isJoint) {
    return null;
  }
  const voters = nextVoters(status, desired);
  const learners = [...desired.voters, ...desired.learners].filter((id) => !voters.includes(id));
  const change = { voters: [...voters].sort(), learners: [...new Set(learners)].sort() };
  const isSame =
    sameMembers(change.voters, configuration.voters) &&
    sameMembers(change.learners, configuration.learners);
  return isSame || !keepsMajority(status, change.voters) ? null : change;
}

function nextVoters(status: Status, desired: DesiredReplicas): readonly NodeId[] {
  const { voters, learners } = status.configuration;
  const kept = withLogs(status);
  const ready = desired.voters.filter(
    (id) =>
      !voters.includes(id) && learners.includes(id) && isCaughtUp(status, status.progress.get(id)),
  );
  const present = kept.filter((id) => desired.voters.includes(id));
  if (present.length + ready.length === desired.voters.length) {
    return desired.voters;
  }
  // Voters that cannot take part leave first, and the leader leaves last.
  const rank = (id: NodeId): number => (id === status.id ? 2 : Number(isAlive(status, id)));
  const leaving = kept
    .filter((id) => !desired.voters.includes(id))
    .sort((a, b) => rank(b) - rank(a));
  const next = [...present, ...ready];
  const size = Math.max(voters.length, desired.voters.length);
  next.push(...leaving.slice(0, size - next.length));
  const isDetour = next.length > kept.length && next.length % 2 === 0;
  return isDetour ? kept : next;
}

/** Returns the voters that have not lost their logs. */
function withLogs({ configuration, progress }: Status): readonly NodeId[] {
  return configuration.voters.filter((id) => progress.get(id)?.isQuarantined !== true);
}

function isAlive({ id: self, progress }: Status, id: NodeId): boolean {
  const member = progress.get(id);
  return id === self || (member?.isRecentlyActive === true && !member.isQuarantined);
}

/**
 * Returns whether a majority of these voters is alive. Otherwise, a change to these voters could
 * never end, and the group would accept no more writes.
 *
 * The report of a lost log can arrive late, when its sender is healthy again and another voter has
 * just died. So only answers after that report count.
 */
function keepsMajority(status: Status, voters: readonly NodeId[]): boolean {
  const alive = voters.filter(
    (id) => isAlive(status, id) && status.progress.get(id)?.hasAnsweredSinceLoss !== false,
  );
  return alive.length * 2 > voters.length;
}

function isCaughtUp(status: Status, progress: ProgressStatus | undefined): boolean {
  return (
    progress !== undefined &&
    !progress.isQuarantined &&
    progress.isRecentlyActive &&
    progress.state === "replicate" &&
    progress.matchIndex + caughtUpEntries >= status.commitIndex
  );
}
