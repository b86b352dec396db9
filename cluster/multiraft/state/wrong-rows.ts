import type { Status } from "../../raft/status.ts";
import type { LogIndex, NodeId } from "../../types.ts";
import type { DesiredReplicas } from "../options.ts";
import type { Replica } from "../replica.ts";
import type { StateClaim, StateDifference } from "../state-comparison.ts";

/*
 * A replica whose rows do not match its digest must be replaced. But several replicas of a shard
 * can be wrong at once, even all. If each deleted its data by itself, the shard could lose its
 * majority. So a wrong replica only reports itself. A leader whose own rows are verified makes it a
 * learner, one voter at a time, and only a learner deletes its data. A halted replica takes the
 * same way, if the leader has applied the entry at which it has halted.
 */

const reportPrefix = "wrong rows on ";
const haltSuffix = ": halted";

/** Returns whether the rows of a replica on this node are known not to match its digest. */
export function hasWrongRows({ machine }: Replica): boolean {
  return typeof machine.rows?.mismatch === "string";
}

/**
 * Returns the report of a wrong or halted replica. Releases up to 0.5.0 take it for a digest that
 * nobody shares, and release 0.6.0 takes a halt for wrong rows.
 */
export function reportOf({ machine, raft, halt, keptIndex }: Replica): StateClaim {
  return halt === null
    ? { index: machine.appliedIndex, digest: reportPrefix + raft.id }
    : { index: keptIndex, digest: reportPrefix + raft.id + haltSuffix };
}

/** Returns the applied index in the report of a halted replica. Returns null for other reports. */
export function haltedAfterOf({ index, digest }: StateClaim): LogIndex | null {
  return digest.endsWith(haltSuffix) ? index : null;
}

/** Returns whether a claim is such a report. */
export function isReport({ digest }: StateClaim): boolean {
  return digest.startsWith(reportPrefix);
}

/**
 * Returns whether a majority differs from this replica only by rows that an operator has accepted.
 * Its members have not compared their own rows yet, so their digest says nothing about them.
 */
export function isAcceptedDifference({ machine, raft }: Replica, found: StateDifference): boolean {
  const own = found.digests.get(raft.id);
  const [, theirs] = [...found.digests].find(([id]) => !found.odd.includes(id)) ?? [];
  return own !== undefined && theirs !== undefined && machine.rows?.explains(own, theirs) === true;
}

/** Returns the other voters that answer a leader, and that its log alone keeps up to date. */
export function followingVoters(status: Status): readonly NodeId[] {
  return status.configuration.voters.filter((id) => {
    const progress = status.progress.get(id);
    return progress?.state === "replicate" && progress.isRecentlyActive && !progress.isQuarantined;
  });
}

/** Returns the members that a leader should aim at, with wrong replicas as learners. */
export function withWrongAsLearners(replica: Replica, desired: DesiredReplicas): DesiredReplicas {
  const { wrongMembers, raft, machine } = replica;
  if (wrongMembers.isEmpty || !raft.isLeader) {
    return desired;
  }
  const isVoter = (id: NodeId): boolean => raft.configuration.voters.includes(id);
  const wrong = desired.voters.filter((id) => wrongMembers.has(id));
  const isBetterThan = (id: NodeId): boolean => {
    const haltedAfter = wrongMembers.haltedAfter(id);
    return haltedAfter === null
      ? machine.rows?.isVerified === true
      : machine.appliedIndex > haltedAfter && !hasWrongRows(replica);
  };
  const mayDemote = desired.voters.includes(raft.id) && desired.voters.every(isVoter);
  const learners = mayDemote
    ? wrong.filter(isBetterThan).slice(0, 1)
    : wrong.filter((id) => !isVoter(id));
  return {
    ...desired,
    voters: desired.voters.filter((id) => !learners.includes(id)),
    learners: [...desired.learners, ...learners],
  };
}
