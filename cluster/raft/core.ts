import { assert } from "../assert.ts";
import { LogIndex, Term } from "../types.ts";
import type { Configuration, HardState, NodeId, SnapshotMetadata } from "../types.ts";
import { RaftLog } from "./log.ts";
import { isVoter, membersOf } from "./membership.ts";
import type { Message } from "./message.ts";
import type { RaftOptions, RestoredState } from "./options.ts";
import type { ReadState } from "./ready.ts";
import type { Follower, Role } from "./role.ts";

/**
 * Maximum number of fast elections after evidence that the leader is gone. After them, the ordinary
 * election timeout applies.
 */
const fastAttemptsMax = 8;

/** The state of one replica. Only the files in this folder use it. Hosts use `Raft`. */
export interface Core {
  readonly id: NodeId;
  readonly options: RaftOptions;
  readonly log: RaftLog;
  term: Term;
  vote: NodeId | null;
  role: Role;
  /** The members after the last applied entry. */
  configuration: Configuration;
  /** All members except this replica, sorted. */
  peers: readonly NodeId[];
  /**
   * Commit index that must be written soon, although nothing else needs a write. It is the index of
   * the last membership change, or an index that a removed replica waits for. 0 if there is none.
   */
  writtenAtLeast: LogIndex;
  /**
   * Members that have durably stored a commit index at or above this replica's applied index. A new
   * configuration clears the set. Used in leave.ts.
   */
  readonly informed: Set<NodeId>;
  /**
   * A commit index at which the group already worked without this replica. It is set only if this
   * replica has not received the entry that removed it. Otherwise, it is 0.
   */
  removedAt: LogIndex;
  /**
   * The highest commit index that a leader has reported. This replica may not have all entries up
   * to it yet.
   */
  reportedCommit: LogIndex;
  /** The term of the last campaign of this replica, if the leader has asked for that campaign. */
  askedTerm: Term | null;
  isQuarantined: boolean;
  isQuiesced: boolean;
  /**
   * Number of ticks since the start, including pauses of the process. Leases are measured with it.
   */
  clock: number;
  /** Number of ticks to wait after a pause before this replica may start an election. */
  ticksToHold: number;
  electionPriorityDelayTicks: number;
  /** Time that the voters need to write their votes. */
  voteTicks: number;
  readonly election: ElectionTimer;
  readonly contact: LeaderContact;
  /** Number for the next read that this replica forwards to the leader. */
  nextReadNumber: number;
  /** Messages that the host can send at once. */
  outbox: Message[];
  /**
   * Votes and acknowledgements of this term. The host sends them when the next write is durable.
   */
  promises: Message[];
  reads: ReadState[];
  /** The snapshot that the next write installs, or null. */
  incomingSnapshot: SnapshotMetadata | null;
  /** The write that the host is working on, or null. */
  outstanding: OutstandingWrite | null;
  /** The hard state of the latest write, which may still be outstanding. */
  written: HardState;
  /** The term in the latest durable write. */
  durableTerm: Term;
  /** The commit index in the latest durable write. */
  durableCommit: LogIndex;
}

/**
 * Counts the ticks since this replica last campaigned, granted a vote or heard from a leader. When
 * `elapsed` reaches `timeout`, it campaigns.
 */
export interface ElectionTimer {
  elapsed: number;
  timeout: number;
  /**
   * Whether the timer was started because the leader is known to be gone. The priority delay is not
   * added then.
   */
  isFast: boolean;
  /**
   * Whether this replica has entered a term whose votes may still be on their way to the disks.
   * `voteTicks` are then added, because a new term would make these votes worthless.
   */
  awaitsVotes: boolean;
}

/**
 * The last contact with a leader. After this contact, a replica does not help to replace the leader
 * for `electionTicks` (R12). There are two exceptions: the leader asks for an election itself, or
 * it seems to be gone and has no lease.
 *
 * Check-quorum and leases rely on this rule. A change of role or term does not reset the contact,
 * because it does not end the leader's lease.
 */
export interface LeaderContact {
  leader: NodeId | null;
  ticks: number;
  isGone: boolean;
  fastAttempts: number;
  /**
   * The latest round from which a leader may have a lease, or null if none has. It is 0 if that
   * round was in an earlier term, or before a restart.
   */
  leaseRound: number | null;
}

/** The write that the host is working on, and the state that becomes durable with it. */
export interface OutstandingWrite {
  readonly hardState: HardState;
  readonly lastIndex: LogIndex;
  readonly snapshot: SnapshotMetadata | null;
}

/** Creates the state of a replica at its start: a follower with the state that was on disk. */
export function createCore(options: RaftOptions, restored: RestoredState): Core {
  const { id } = options;
  const { hardState, configuration, isQuarantined } = restored;
  // R10: a quarantined replica starts with an empty log. The entries on its disk prove nothing, and
  // the first snapshot replaces them.
  const log = new RaftLog(isQuarantined ? withoutLog(restored) : restored);
  const core: Core = {
    id,
    options,
    log,
    term: hardState.term,
    vote: hardState.vote,
    role: follower(null),
    configuration,
    peers: membersOf(configuration).filter((member) => member !== id),
    writtenAtLeast: LogIndex(0),
    informed: new Set(),
    removedAt: LogIndex(0),
    reportedCommit: LogIndex(0),
    askedTerm: null,
    isQuarantined,
    isQuiesced: false,
    clock: 0,
    ticksToHold: 0,
    electionPriorityDelayTicks: options.electionPriorityDelayTicks,
    voteTicks: 0,
    election: { elapsed: 0, timeout: 0, isFast: false, awaitsVotes: false },
    // Before a restart, this replica may have confirmed the lease of a leader. That is not stored,
    // so the replica always refuses votes for `electionTicks` after a restart (R12).
    contact: {
      leader: null,
      ticks: hardState.term > 0 ? 0 : options.electionTicks,
      isGone: false,
      fastAttempts: 0,
      leaseRound: hardState.term > 0 ? 0 : null,
    },
    // Random, so that a late answer to a read from before a restart does not match a new read.
    nextReadNumber: Math.floor(options.random() * 2 ** 32) * 2 ** 20,
    outbox: [],
    promises: [],
    reads: [],
    incomingSnapshot: null,
    outstanding: null,
    written: { term: hardState.term, vote: hardState.vote, commit: log.commitIndex },
    durableTerm: hardState.term,
    durableCommit: log.commitIndex,
  };
  armElectionTimer(core);
  return core;
}

function withoutLog(restored: RestoredState): RestoredState {
  return {
    ...restored,
    hardState: { ...restored.hardState, commit: LogIndex(0) },
    compactedIndex: LogIndex(0),
    compactedTerm: Term(0),
    entries: [],
    appliedIndex: LogIndex(0),
  };
}

/** Returns the state of a new follower. */
export function follower(leader: NodeId | null): Follower {
  return { type: "follower", leader, isAskedToCampaign: false, forwardedReads: new Map() };
}

/**
 * Sends a message without waiting for the disk. Use it only for messages that stay true after a
 * crash.
 */
export function send(core: Core, message: Message): void {
  core.outbox.push(message);
}

/** Sends a message when the next write is durable. Use it for votes and acknowledgements. */
export function promise(core: Core, message: Message): void {
  core.promises.push(message);
}

/**
 * Becomes a follower. Answers the pending reads of the old role with null, so that the host asks
 * again.
 */
export function becomeFollower(core: Core, term: Term, leader: NodeId | null): void {
  const previous = core.role;
  raiseTerm(core, term);
  abandonReads(core);
  core.role = follower(leader);
  if (previous.type === "leader") {
    // This replica was the leader itself, so it is not bound to another leader.
    core.contact.leader = null;
    core.contact.ticks = core.options.electionTicks;
    core.contact.isGone = false;
  }
  if (previous.type !== "follower" || leader !== null) {
    armElectionTimer(core);
  }
}

/**
 * R1, R2: enters `term`. In a new term, this replica has no vote yet. Promises of the old term that
 * have not been sent are dropped.
 */
export function raiseTerm(core: Core, term: Term): void {
  assert(term >= core.term, "R1: a term never falls");
  if (term > core.term) {
    core.term = term;
    core.vote = null;
    core.promises = [];
    core.election.awaitsVotes = true;
    core.contact.leaseRound &&= 0;
  }
}

/**
 * Restarts the election timer. The timeout is short while the leader is known to be gone. Otherwise
 * it is the ordinary random timeout.
 */
export function armElectionTimer(core: Core): void {
  const { election, contact, options } = core;
  election.elapsed = 0;
  election.isFast = contact.isGone && contact.fastAttempts < fastAttemptsMax;
  if (election.isFast) {
    contact.fastAttempts += 1;
    // Later attempts wait longer, because answers may take more than a tick. A larger random part
    // also keeps two candidates from campaigning at the same time again.
    const attempts = contact.fastAttempts;
    const jitterTicks = (options.fastElectionJitterTicks + 1) * attempts;
    const delayTicks = Math.floor(options.random() * jitterTicks);
    const firstTicks = isHeir(core) ? 1 : 2 + delayTicks;
    election.timeout = boundTicks(core) + (attempts === 1 ? firstTicks : attempts + delayTicks);
  } else {
    election.timeout =
      options.electionTicks + Math.floor(options.random() * options.electionJitterTicks);
  }
}

/**
 * Returns whether this replica is the first voter by id, not counting the leader that is gone. The
 * first voter campaigns before the others. So the groups of a lost node get one leader, and seldom
 * need a second election.
 */
function isHeir({ id, configuration, contact }: Core): boolean {
  return configuration.voters.every((voter) => voter >= id || voter === contact.leader);
}

/** Records a message from the leader of this term, and restarts the election timer. */
export function hearLeader(core: Core, leader: NodeId): void {
  const { role, contact } = core;
  assert(role.type === "follower", "R2: a term has one leader");
  assert(role.leader === null || role.leader === leader, "R2: a term has one leader");
  role.leader = leader;
  contact.leader = leader;
  contact.ticks = 0;
  core.election.elapsed = 0;
  core.election.awaitsVotes = false;
  if (contact.isGone) {
    contact.isGone = false;
    armElectionTimer(core);
  }
}

/**
 * Records the commit index that the leader reported, even if this replica does not have all entries
 * up to it.
 */
export function noteReportedCommit(core: Core, commit: number): void {
  core.reportedCommit = LogIndex(Math.max(core.reportedCommit, commit));
}

/**
 * R12: returns whether this replica is bound to a leader. It must then refuse votes, because the
 * leader may rely on that. A leader is bound to itself.
 */
export function isBoundToLeader(core: Core): boolean {
  return core.role.type === "leader" || boundTicks(core) > 0;
}

/**
 * Returns for how many more ticks a follower is bound. Evidence that the leader is gone can be
 * wrong, as behind a firewall that rejects packets. So it does not count against a lease.
 */
function boundTicks({ contact, options }: Core): number {
  const isFree = contact.isGone && contact.leaseRound === null;
  return isFree ? 0 : Math.max(0, options.electionTicks - contact.ticks);
}

/**
 * Returns whether this replica is the only voter. It may then campaign at any time: there is no
 * other leader to protect, and no other vote to wait for.
 */
export function isSoleVoter(core: Core): boolean {
  const { voters, votersOutgoing } = core.configuration;
  return voters.length === 1 && voters[0] === core.id && votersOutgoing.length === 0;
}

/** Returns whether other members have had the time to elect a leader without this replica. */
export function isLongWithoutLeader({ contact, options }: Core): boolean {
  return contact.ticks >= 2 * options.electionTicks;
}

/** Returns whether this replica may campaign. */
export function isPromotable(core: Core): boolean {
  return (
    isVoter(core.configuration, core.id) &&
    !core.isQuarantined &&
    !isInstalling(core) &&
    // R9: until a committed configuration is applied, this replica would count the votes of
    // outdated members.
    !core.log.hasUnappliedConfiguration()
  );
}

/** Returns whether a snapshot that replaces the log has been accepted but is not durable yet. */
export function isInstalling(core: Core): boolean {
  return core.incomingSnapshot !== null || (core.outstanding?.snapshot ?? null) !== null;
}

/** Adopts the members of a configuration entry or of a snapshot. */
export function setConfiguration(core: Core, configuration: Configuration): void {
  core.configuration = configuration;
  core.informed.clear();
  core.removedAt = LogIndex(0);
  core.peers = membersOf(configuration).filter((member) => member !== core.id);
}

/** Returns the leader of the current term, or null if this replica does not know it. */
export function knownLeader(core: Core): NodeId | null {
  switch (core.role.type) {
    case "leader":
      return core.id;
    case "follower":
      return core.role.leader;
    case "preCandidate":
    case "candidate":
      return null;
  }
}

/** Answers a read of this host (`from` is null) or of another replica. */
export function answerRead(
  core: Core,
  read: { readonly from: NodeId | null; readonly context: number },
  index: LogIndex | null,
): void {
  const { from, context } = read;
  if (from === null) {
    core.reads.push({ context, index });
  } else {
    send(core, {
      type: "ReadIndexResponse",
      from: core.id,
      to: from,
      term: core.term,
      context,
      index,
    });
  }
}

/** Answers all pending reads with null, because the current role ends. */
export function abandonReads(core: Core): void {
  if (core.role.type === "leader") {
    for (const read of core.role.reads.drain()) {
      answerRead(core, read, null);
    }
  } else if (core.role.type === "follower") {
    for (const { context } of core.role.forwardedReads.values()) {
      answerRead(core, { from: null, context }, null);
    }
  }
}
