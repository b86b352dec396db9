import type { ConfChange } from "../raft/ready.ts";
import type { ProgressStatus, Status } from "../raft/status.ts";
import type { NodeId } from "../types.ts";
import type { DesiredReplicas } from "./options.ts";

/**
 * Maximum number of entries that a learner may lack when it becomes a voter. The missing entries
 * then arrive quickly, and the group hardly has to wait for the new voter.
 */
const caughtUpEntries = 256;

/** Number of entries that a healthy follower may lack, because it is about to receive them. */
const entriesOnTheirWay = 8;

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

/** Returns whether the group has exactly the members that the cluster map wants. */
export function isSettled({ configuration }: Status, desired: DesiredReplicas): boolean {
  const { voters, votersOutgoing, learners } = configuration;
  return (
    votersOutgoing.length === 0 &&
    sameMembers(desired.voters, voters) &&
    sameMembers(desired.learners, learners)
  );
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

/** Returns whether both lists have the same members, in any order. */
export function sameMembers(left: readonly NodeId[], right: readonly NodeId[]): boolean {
  return left.length === right.length && left.every((id) => right.includes(id));
}

/**
 * Returns the voters of a group in the order in which they should start elections. Groups with the
 * same voters have the same order, so their leaderships stay together when a leader fails. Nodes
 * that are leaving come last.
 */
export function electionOrder({ voters, leaving = [] }: DesiredReplicas): readonly NodeId[] {
  const isLeaving = (id: NodeId): number => Number(leaving.includes(id));
  return voters.toSorted((a, b) => isLeaving(a) - isLeaving(b) || (a < b ? -1 : 1));
}

/**
 * Difference in ticks between the election delays of two successive voters in a group's election
 * order. It is as long as the random part of the election timeout, so that two voters never
 * campaign together, and long enough for the first voter to win before the second one starts an
 * election.
 */
const ticksPerRank = 3;

/**
 * Election delay in ticks of the first voter. Other replicas may have received the leader's last
 * message up to this many ticks later. They refuse votes for that much longer, so an earlier
 * election would fail.
 */
const firstRankTicks = 2;

/**
 * Returns the round trip, in whole ticks, on which the election timeouts should be based. Keeps
 * `current` while the measured round trip is close to it, so that small variations change nothing.
 */
export function roundTripTicks(current: number, measuredTicks: number, max: number): number {
  const isClose = Math.abs(measuredTicks - current) < 0.75;
  return isClose ? current : Math.min(max, Math.round(measuredTicks));
}

/** An election takes two round trips: one for the pre-votes, and one for the votes. */
const roundTripsPerElection = 2;

/**
 * Returns the delay that is added to the election timeout of a voter. It grows with the distance of
 * the nodes, so that an election has enough time to end, and a late heartbeat does not cause an
 * election.
 *
 * The delay is never negative, so every voter waits for at least `electionTicks` before it
 * campaigns. The leases of all leaders rely on this. So they are valid even if the nodes have
 * measured different round trips.
 *
 * @param rank index of the voter in the election order
 * @param roundTripTicks round trip to the farthest node
 */
export function electionDelay(rank: number, roundTripTicks: number): number {
  const electionTicks = Math.floor(roundTripsPerElection * roundTripTicks);
  return firstRankTicks + electionTicks + Math.max(0, rank) * (ticksPerRank + electionTicks);
}

/**
 * Returns whether a voter can take over: it is healthy, has the log up to `index`, and `mayLead`
 * returns true for it. The leader of an idle group does not know whether its members are healthy,
 * so it assumes that they are. A transfer to an unhealthy voter has no effect.
 */
export function isReadyToLead(
  status: Status,
  id: NodeId,
  mayLead: (id: NodeId) => boolean,
  index = status.commitIndex,
): boolean {
  const progress = status.progress.get(id);
  return (
    mayLead(id) &&
    status.configuration.voters.includes(id) &&
    progress !== undefined &&
    !progress.isQuarantined &&
    (status.isQuiesced || (progress.isRecentlyActive && progress.state === "replicate")) &&
    progress.matchIndex >= index
  );
}

/**
 * Returns the voter that should take over when this node stops or its disk hangs, or null. It is
 * the healthy follower with the longest log for which `mayLead` is true. Followers that lack only
 * the entries that are on their way count as equal. The first by id wins, so that the groups of
 * this node get the same leader.
 */
export function bestSuccessor(status: Status, mayLead: (id: NodeId) => boolean): NodeId | null {
  let best: NodeId | null = null;
  let bestMatch = -Infinity;
  for (const [id, { matchIndex, isRecentlyActive, isQuarantined }] of status.progress) {
    const isFit =
      mayLead(id) && status.configuration.voters.includes(id) && isRecentlyActive && !isQuarantined;
    const match = Math.min(matchIndex, status.commitIndex - entriesOnTheirWay);
    if (isFit && (match > bestMatch || (match === bestMatch && best !== null && id < best))) {
      best = id;
      bestMatch = match;
    }
  }
  return best;
}
