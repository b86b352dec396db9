import type { Status } from "../../raft/status.ts";
import type { NodeId } from "../../types.ts";
import type { DesiredReplicas } from "../interfaces/desired-replicas.ts";
import type { StateDifference } from "../interfaces/events.ts";
import type { Replica } from "../replica/replica.ts";
import type { DigestAtIndex } from "../replica/state-comparison.ts";
import type { MemberHalt } from "../replica/wrong-members.ts";

/*
 * A replica whose rows do not match its digest must be replaced. But several replicas of a shard
 * can be wrong at once, even all. If each deleted its data by itself, the shard could lose its
 * majority. So a wrong replica only reports itself. A leader whose own rows are verified makes it a
 * learner, one voter at a time, and only a learner deletes its data. A halted replica is replaced
 * in the same way, if the leader has applied the entry at which it has halted.
 */

const reportPrefix = "wrong rows on ";
const mark = {
  halted: ", halted",
  mayHaveAnswered: ", may have answered",
  isTooFarBehind: ", too far behind",
};

/** Returns whether the rows of a replica on this node are known not to match its digest. */
export function hasWrongRows({ machine }: Replica): boolean {
  return typeof machine.rows?.mismatch === "string";
}

/** Returns whether a replica has wrong rows, and no voter that may be right takes over. */
export function hasOnlyWrongRows(replica: Replica): boolean {
  return hasWrongRows(replica) && (replica.lacksTakeover || !replica.hasOtherVoters);
}

/** Returns the report that a wrong or halted replica sends in place of a digest. */
export function reportOf(replica: Replica): DigestAtIndex {
  const { machine, raft } = replica;
  if (replica.halt === null) {
    return { index: machine.appliedIndex, digest: reportPrefix + raft.id };
  }
  const doubt = replica.halt.mayHaveAnswered ? mark.mayHaveAnswered : "";
  const backlog = replica.isTooFarBehind ? mark.isTooFarBehind : "";
  const digest = reportPrefix + raft.id + mark.halted + doubt + backlog;
  return { index: replica.keptIndex, digest };
}

/** Returns the halt in a report, or null if it is about wrong rows. */
export function haltIn({ index, digest }: DigestAtIndex): MemberHalt | null {
  if (!digest.includes(mark.halted)) {
    return null;
  }
  return {
    appliedIndex: index,
    mayHaveAnswered: digest.includes(mark.mayHaveAnswered),
    isTooFarBehind: digest.includes(mark.isTooFarBehind),
  };
}

/** Returns whether a halted replica knows that no voter has ever applied its entry. */
export function isUnanswered({ raft, wrongMembers, halt }: Replica): boolean {
  const others = raft.configuration.voters.filter((id) => id !== raft.id);
  return (
    halt?.mayHaveAnswered === false &&
    others.every((id) => wrongMembers.haltOf(id)?.mayHaveAnswered === false)
  );
}

/** Returns whether a received digest is a report of `reportOf`. */
export function isReport({ digest }: DigestAtIndex): boolean {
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
  const { voters } = raft.configuration;
  const isComplete = desired.voters.every(isVoter);
  const hasSoundMajority = 2 * voters.filter((id) => !wrongMembers.has(id)).length > voters.length;
  const mayDemote = (id: NodeId): boolean => {
    const halt = wrongMembers.haltOf(id);
    if (halt === null) {
      return isComplete && machine.rows?.isVerified === true;
    }
    const isAhead = machine.appliedIndex > halt.appliedIndex && !hasWrongRows(replica);
    return isAhead && (isComplete || hasSoundMajority);
  };
  const demoted = wrong.filter((id) => !isVoter(id));
  const next = desired.voters.includes(raft.id) ? wrong.filter(isVoter).filter(mayDemote) : [];
  const learners = [...demoted, ...next.slice(0, 1)];
  return {
    ...desired,
    voters: desired.voters.filter((id) => !learners.includes(id)),
    learners: [...desired.learners, ...learners],
  };
}
