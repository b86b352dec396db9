import type { Status } from "../../raft/status.ts";
import type { NodeId } from "../../types.ts";

/** Number of entries that a healthy follower may lack, because it is about to receive them. */
const entriesOnTheirWay = 8;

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
