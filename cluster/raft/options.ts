import { assert } from "../assert.ts";
import type { Configuration, Entry, HardState, LogIndex, NodeId, Term } from "../types.ts";

/**
 * Limits and times of one replica. Times are numbers of ticks. The host chooses the length of a
 * tick.
 */
export interface RaftOptions {
  readonly id: NodeId;
  /**
   * Time without a message from a leader after which a follower campaigns. A random part of
   * `electionJitterTicks` is added to it.
   */
  readonly electionTicks: number;
  readonly electionJitterTicks: number;
  readonly heartbeatTicks: number;
  /** Maximum random delay of the first election after evidence that the leader is gone. */
  readonly fastElectionJitterTicks: number;
  /**
   * Delay that is added to each election timeout of this replica, so that other replicas are more
   * likely to lead. 0 for the replica that should lead.
   */
  readonly electionPriorityDelayTicks: number;
  /**
   * Maximum number of AppendEntries in flight to one follower, and maximum number of their payload
   * bytes.
   */
  readonly inflightMessagesMax: number;
  readonly inflightBytesMax: number;
  /**
   * Maximum number of payload bytes in one AppendEntries. An entry that is larger is sent alone.
   */
  readonly appendBytesMax: number;
  /**
   * Maximum number of payload bytes in uncommitted proposals. The leader refuses proposals that
   * would exceed it. But if no other proposal is pending, it accepts a proposal of any size.
   */
  readonly uncommittedBytesMax: number;
  /**
   * Maximum number of reads that wait for a heartbeat round. Further reads are answered with null
   * at once.
   */
  readonly pendingReadsMax: number;
  /**
   * Number of ticks by which a leader's lease is shorter than `electionTicks`. Lease reads tolerate
   * this much clock drift.
   */
  readonly leaseMarginTicks: number;
  /**
   * Whether the host keeps compacted entries on disk, in its long log. A leader then asks for them
   * (`Raft.wantedEntries`) before it falls back to a snapshot. False by default.
   */
  readonly hasLongLog?: boolean;
  /** Maximum number of terms that a candidate skips after a time without a leader. 0 by default. */
  readonly skippedTermsMax?: number;
  /** Returns a random number in [0, 1). This is the only source of randomness. */
  readonly random: () => number;
}

/** The durable state of a replica when it starts. */
export interface RestoredState {
  readonly hardState: HardState;
  /** Index and term of the last compacted entry, or 0 and 0. The log holds the entries after it. */
  readonly compactedIndex: LogIndex;
  readonly compactedTerm: Term;
  readonly entries: readonly Entry[];
  /**
   * Index of the last entry that is applied to the durable state. `configuration` holds the members
   * at this index.
   */
  readonly appliedIndex: LogIndex;
  readonly configuration: Configuration;
  /**
   * Whether the replica has lost entries that it may have acknowledged. It then neither votes nor
   * acknowledges until it has received a snapshot as a learner.
   */
  readonly isQuarantined: boolean;
}

/** Throws if an option is out of range or contradicts another option. */
export function checkRaftOptions(options: RaftOptions): void {
  assert(options.heartbeatTicks >= 1, "heartbeatTicks must be at least 1");
  assert(
    options.electionTicks > 2 * options.heartbeatTicks,
    "electionTicks must exceed two heartbeats",
  );
  assert(options.electionJitterTicks >= 1, "electionJitterTicks must be at least 1");
  assert(options.fastElectionJitterTicks >= 0, "fastElectionJitterTicks must not be negative");
  assert(
    options.electionPriorityDelayTicks >= 0,
    "electionPriorityDelayTicks must not be negative",
  );
  assert(options.leaseMarginTicks >= 1, "leaseMarginTicks must be at least 1");
  assert(
    options.leaseMarginTicks < options.electionTicks,
    "leaseMarginTicks must be below electionTicks",
  );
  assert(options.inflightMessagesMax >= 1, "inflightMessagesMax must be at least 1");
  assert(options.inflightBytesMax >= 1, "inflightBytesMax must be at least 1");
  assert(options.appendBytesMax >= 1, "appendBytesMax must be at least 1");
  assert(options.uncommittedBytesMax >= 1, "uncommittedBytesMax must be at least 1");
  assert(options.pendingReadsMax >= 1, "pendingReadsMax must be at least 1");
}
