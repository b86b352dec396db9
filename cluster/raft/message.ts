import type { Entry, LogIndex, NodeId, SnapshotMetadata, Term } from "../types.ts";

/**
 * A message between two replicas of one shard. Messages may be lost, repeated and reordered. Each
 * message carries its sender's term. A receiver ignores messages of an older term, and adopts a
 * newer term (Raft section 5.1).
 */
export type Message =
  | RequestPreVote
  | RequestPreVoteResponse
  | RequestVote
  | RequestVoteResponse
  | AppendEntries
  | AppendEntriesResponse
  | Heartbeat
  | HeartbeatResponse
  | CommitNotice
  | InstallSnapshot
  | TimeoutNow
  | ReadIndex
  | ReadIndexResponse;

interface Envelope {
  readonly from: NodeId;
  readonly to: NodeId;
  /**
   * The sender's term. In RequestPreVote and in a response that grants it, the term of the planned
   * election.
   */
  readonly term: Term;
}

/**
 * Asks whether a voter would grant its vote in the next term. Neither the term nor the vote of any
 * replica changes yet. So a replica that was cut off cannot return with a higher term and depose a
 * healthy leader (thesis 9.6).
 */
export interface RequestPreVote extends Envelope {
  readonly type: "RequestPreVote";
  readonly lastIndex: LogIndex;
  readonly lastTerm: Term;
}

/**
 * Answers RequestPreVote. `term` is the term of the planned election if the voter grants it,
 * otherwise the voter's own term.
 */
export interface RequestPreVoteResponse extends Envelope {
  readonly type: "RequestPreVoteResponse";
  readonly granted: boolean;
  /**
   * Commit index that the voter has stored durably. It can show the candidate that a membership
   * change is committed. Without it, a candidate with outdated members might wait for the vote of a
   * removed member for ever (raft-rs: `maybe_commit_by_vote`).
   */
  readonly commit: LogIndex;
  readonly commitTerm: Term;
}

/**
 * Asks for a vote in this term (Raft section 5.2). Sent when the candidate's vote for itself is
 * durable.
 */
export interface RequestVote extends Envelope {
  readonly type: "RequestVote";
  readonly lastIndex: LogIndex;
  readonly lastTerm: Term;
  /**
   * Whether the leader has asked for this election with TimeoutNow. Voters then grant their vote
   * even if they have just heard from the leader (thesis 3.10).
   */
  readonly isTransfer: boolean;
}

/** Answers RequestVote. Sent when the vote is durable. */
export interface RequestVoteResponse extends Envelope {
  readonly type: "RequestVoteResponse";
  readonly granted: boolean;
}

/**
 * Sends entries to a follower (Raft section 5.3). They follow the entry with `prevIndex` and
 * `prevTerm`. Without entries, the message only checks whether the follower has that entry.
 */
export interface AppendEntries extends Envelope {
  readonly type: "AppendEntries";
  readonly prevIndex: LogIndex;
  readonly prevTerm: Term;
  readonly entries: readonly Entry[];
  readonly commit: LogIndex;
}

/** Reports the state of the follower's log to the leader. */
export interface AppendEntriesResponse extends Envelope {
  readonly type: "AppendEntriesResponse";
  readonly result:
    | {
        readonly type: "accepted";
        /** The follower's durable log equals the leader's log up to this index. */
        readonly matchIndex: LogIndex;
      }
    | {
        readonly type: "rejected";
        /**
         * The `prevIndex` of the refused AppendEntries, so that the leader knows which message was
         * refused.
         */
        readonly rejectedIndex: LogIndex;
        /**
         * Index and term of the last entry, up to `rejectedIndex`, whose term is not above the
         * leader's `prevTerm`. The logs cannot agree beyond it, so the leader can skip whole terms.
         */
        readonly hintIndex: LogIndex;
        readonly hintTerm: Term;
      }
    | {
        /**
         * The follower has lost its log. It neither votes nor acknowledges until it has received a
         * snapshot as a learner.
         */
        readonly type: "quarantined";
      };
}

/**
 * Keeps followers from campaigning. `commit` is the leader's commit index, but at most the index
 * that the follower has acknowledged.
 *
 * A quorum that answers a round confirms that the leader still led when it sent the round. The
 * leader can then answer the reads that were registered before (thesis 6.4).
 */
export interface Heartbeat extends Envelope {
  readonly type: "Heartbeat";
  readonly commit: LogIndex;
  /**
   * Number of committed entries after `commit`. The follower only uses it to report how far it is
   * behind.
   */
  readonly ahead: number;
  /** Number of the leader's latest heartbeat round, or 0 before the first round. */
  readonly round: number;
  /**
   * Whether the leader has stopped the ticks of this idle group. A follower with a complete log
   * then stops its ticks, too.
   */
  readonly quiesce: boolean;
  /**
   * True if the leader takes a lease from this round. The follower then stays bound to it even if
   * it seems to be gone (R12). A heartbeat without it says that the leader has no lease.
   */
  readonly takesLease?: boolean;
}

/**
 * Answers the heartbeat with the same `round`. In the answer to an old leader, `round` is 0 and the
 * newer `term` makes it step down.
 */
export interface HeartbeatResponse extends Envelope {
  readonly type: "HeartbeatResponse";
  readonly round: number;
}

/**
 * Reports the commit index to a follower that needs no entries. The index never exceeds what the
 * follower has acknowledged. The message needs no answer and may be lost, because entries and
 * heartbeats also carry the commit index.
 */
export interface CommitNotice extends Envelope {
  readonly type: "CommitNotice";
  readonly commit: LogIndex;
}

/**
 * Starts a snapshot transfer to a follower that needs compacted entries. The message carries only
 * metadata. The host transfers the data and then passes this message to the follower.
 */
export interface InstallSnapshot extends Envelope {
  readonly type: "InstallSnapshot";
  readonly snapshot: SnapshotMetadata;
}

/**
 * Asks a voter to campaign now, without a pre-vote, because the leader hands over its leadership
 * (thesis 3.10).
 */
export interface TimeoutNow extends Envelope {
  readonly type: "TimeoutNow";
}

/**
 * Asks the leader for a read index. A replica that has applied the log up to this index can answer
 * the read. `context` is the follower's number for the read.
 */
export interface ReadIndex extends Envelope {
  readonly type: "ReadIndex";
  readonly context: number;
}

/**
 * Answers ReadIndex. `index` is null if the receiver could not confirm that it leads. The
 * follower's host should then ask again.
 */
export interface ReadIndexResponse extends Envelope {
  readonly type: "ReadIndexResponse";
  readonly context: number;
  readonly index: LogIndex | null;
}
