import type { Configuration, LogIndex, NodeId, Term } from "../types.ts";
import { type Core, knownLeader } from "./core.ts";
import { isLearner } from "./membership.ts";

/**
 * The state of a group as one replica sees it, for metrics, health checks and operators. It is a
 * copy, so callers may keep it.
 */
export interface Status {
  readonly id: NodeId;
  readonly role: "follower" | "preCandidate" | "candidate" | "leader";
  readonly term: Term;
  readonly vote: NodeId | null;
  readonly leader: NodeId | null;
  readonly commitIndex: LogIndex;
  readonly appliedIndex: LogIndex;
  readonly lastIndex: LogIndex;
  /** Index of the last durable entry of this replica. */
  readonly persistedIndex: LogIndex;
  readonly compactedIndex: LogIndex;
  readonly configuration: Configuration;
  readonly isQuiesced: boolean;
  readonly isQuarantined: boolean;
  /** Whether this replica has campaigned in this term because the leader asked for it. */
  readonly wasAskedToCampaign: boolean;
  readonly transferTarget: NodeId | null;
  /** Number of payload bytes in uncommitted proposals. 0 unless this replica leads. */
  readonly uncommittedBytes: number;
  /** State of each other member. Empty unless this replica leads. */
  readonly progress: ReadonlyMap<NodeId, ProgressStatus>;
}

/** State of another member, as the leader knows it. */
export interface ProgressStatus {
  readonly state: "probe" | "replicate" | "snapshot";
  readonly matchIndex: LogIndex;
  readonly nextIndex: LogIndex;
  readonly isLearner: boolean;
  /** Whether the member has answered in the current or the previous period of check-quorum. */
  readonly isRecentlyActive: boolean;
  /**
   * Whether the member has answered a heartbeat that was sent after a voter last reported a lost
   * log. True if no voter has reported that.
   */
  readonly hasAnsweredSinceLoss: boolean;
  /**
   * Whether the member has lost its log and has not recovered yet. A voter must first be demoted to
   * a learner.
   */
  readonly isQuarantined: boolean;
}

/** Returns a copy of the state that operators and metrics need. */
export function describe(core: Core): Status {
  const { role, log } = core;
  const isLeading = role.type === "leader";
  return {
    id: core.id,
    role: role.type,
    term: core.term,
    vote: core.vote,
    leader: knownLeader(core),
    commitIndex: log.commitIndex,
    appliedIndex: log.appliedIndex,
    lastIndex: log.lastIndex,
    persistedIndex: log.persistedIndex,
    compactedIndex: log.compactedIndex,
    configuration: core.configuration,
    isQuiesced: core.isQuiesced,
    isQuarantined: core.isQuarantined,
    wasAskedToCampaign: core.askedTerm === core.term,
    transferTarget: isLeading ? (role.transfer?.target ?? null) : null,
    uncommittedBytes: isLeading ? role.uncommittedBytes : 0,
    progress: describeProgress(core),
  };
}

function describeProgress(core: Core): ReadonlyMap<NodeId, ProgressStatus> {
  const described = new Map<NodeId, ProgressStatus>();
  if (core.role.type === "leader") {
    for (const [member, progress] of core.role.progress) {
      described.set(member, {
        state: progress.state,
        matchIndex: progress.matchIndex,
        nextIndex: progress.nextIndex,
        isLearner: isLearner(core.configuration, member),
        isRecentlyActive: progress.isRecentlyActive,
        hasAnsweredSinceLoss: progress.ackedRound > core.role.lossRound,
        isQuarantined: progress.isQuarantined,
      });
    }
  }
  return described;
}
