import type { LogIndex, NodeId } from "../types.ts";
import type { Progress } from "./progress.ts";
import type { ReadRounds } from "./read-index.ts";

/**
 * The role of a replica, with the state that only this role needs. The state is discarded when the
 * role ends.
 */
export type Role = Follower | PreCandidate | Candidate | Leader;

/**
 * State of a replica that follows a leader. Learners, and replicas that have just started, are
 * followers too.
 */
export interface Follower {
  readonly type: "follower";
  /** Null until this replica has heard from the leader of this term. */
  leader: NodeId | null;
  /**
   * Whether the leader has sent TimeoutNow. If a configuration must be applied first, this replica
   * campaigns afterwards.
   */
  isAskedToCampaign: boolean;
  /**
   * Reads that this replica has forwarded to the leader, oldest first. The keys are the numbers in
   * the ReadIndex messages.
   */
  readonly forwardedReads: Map<number, ForwardedRead>;
}

/** A read that a follower has forwarded to its leader. */
export interface ForwardedRead {
  /** Number that the host gave to the read. */
  readonly context: number;
  readonly clock: number;
}

/**
 * State of a replica that asks whether an election would succeed. It has not changed its term or
 * vote yet.
 */
export interface PreCandidate {
  readonly type: "preCandidate";
  readonly votes: Map<NodeId, boolean>;
}

/**
 * State of a replica that has raised its term and voted for itself. Its own vote counts when it is
 * durable, like any other vote.
 */
export interface Candidate {
  readonly type: "candidate";
  readonly votes: Map<NodeId, boolean>;
}

/** State of a replica that leads its group. */
export interface Leader {
  readonly type: "leader";
  /** State of each other member, sorted by id. */
  readonly progress: Map<NodeId, Progress>;
  readonly reads: ReadRounds;
  /**
   * Returns the index up to which a member's log is known to be durable and equal to the leader's.
   * `member` may be the leader itself, because its own copy counts for commits, too.
   */
  readonly matchOf: (member: NodeId) => number;
  /**
   * Returns the number of the latest heartbeat round that a member has answered. For the leader
   * itself, this is the latest round.
   */
  readonly roundOf: (member: NodeId) => number;
  /** Index of the no-op that the leader appended at the start of its term. */
  readonly firstIndex: LogIndex;
  /**
   * R9: index of the entry that must be applied before the next membership change can be proposed.
   */
  pendingConfigIndex: LogIndex;
  uncommittedBytes: number;
  heartbeatElapsed: number;
  quorumCheckElapsed: number;
  transfer: Transfer | null;
  /**
   * Whether this leader has sent TimeoutNow in this term. Another replica may then be elected
   * although a quorum still receives messages from this leader. So this leader no longer has a
   * lease.
   */
  isLeaseForfeited: boolean;
  /** Time on the leader's clock until which its rounds take a lease. Lease reads extend it. */
  leaseWantedUntil: number;
  /** The voters that have answered first when all members were last asked. */
  quickest: readonly NodeId[];
  /** The latest round, if it is narrow and not confirmed yet. */
  narrowRound: NarrowRound | null;
  /** Latest heartbeat round at the time when a voter last reported a lost log, or -1. */
  lossRound: number;
  /** Whether something has changed, so that the next `ready()` may have to send messages. */
  isDirty: boolean;
}

/** A heartbeat round for reads that has asked only the members which a quorum needs. */
export interface NarrowRound {
  readonly round: number;
  readonly members: readonly NodeId[];
}

/** A transfer of leadership in progress. */
export interface Transfer {
  readonly target: NodeId;
  elapsed: number;
  isTimeoutNowSent: boolean;
}
