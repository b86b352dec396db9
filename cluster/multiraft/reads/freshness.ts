import type { Message } from "../../raft/message.ts";
import { quorumReached } from "../../raft/quorum.ts";
import type { NodeId, ShardId } from "../../types.ts";
import type { MultiRaftOptions } from "../interfaces/options.ts";
import type { Frame } from "../interfaces/transport.ts";
import type { Replica } from "../replica/replica.ts";

/** At the time `atMs`, the leader of `term` had committed nothing after `index`. */
interface CommitMark {
  readonly index: number;
  readonly term: number;
  readonly atMs: number;
}

/** The evidence about the state of one replica. */
interface FreshnessEvidence {
  /** Latest time at which no committed entry was missing from the present state. */
  completeMs: number;
  /** Marks that the state has not reached yet, the oldest first. */
  readonly marks: CommitMark[];
  /** Latest time at which the leader said that it leads. */
  ledMs: number;
  /** Latest time at which each other member followed this replica. */
  readonly followedMs: Map<NodeId, number>;
}

/**
 * Measures the age of the replicas' states: the time since a state last had all committed entries.
 *
 * A follower notes the commit indexes that its leader announces. Its state is as old as the newest
 * announcement that it has applied. A leader's state is as old as the last answers of a majority.
 * Idle groups send no messages, so the frames between their nodes count instead.
 *
 * A leader may have been replaced without knowing it. Unless leader and follower are a majority by
 * themselves, an announcement is therefore only as recent as the leader's last majority.
 */
export class Freshness {
  readonly #options: MultiRaftOptions;
  readonly #replicas: ReadonlyMap<ShardId, Replica>;
  readonly #evidence = new WeakMap<Replica, FreshnessEvidence>();
  /** For each peer, the time on this node's clock at which it sent its newest frame. */
  readonly #sentMs = new Map<NodeId, number>();
  /** For each peer, a time at which a majority still followed it in all groups that it leads. */
  readonly #followedMs = new Map<NodeId, number>();
  /** For each peer, a lower bound of this node's clock minus the peer's clock. */
  readonly #offsetMs = new Map<NodeId, number>();

  constructor(options: MultiRaftOptions, replicas: ReadonlyMap<ShardId, Replica>) {
    this.#options = options;
    this.#replicas = replicas;
  }

  /** Records a frame. Must be called after the replicas have handled its messages. */
  heard(from: NodeId, frame: Frame, nowMs: number): void {
    if (frame.echoMs > 0) {
      this.#offsetMs.set(from, frame.echoMs - frame.sentMs);
    }
    // The time of arrival would hide that a frame has waited in a queue, or during a pause.
    const atMs = Math.min(nowMs, frame.sentMs + (this.#offsetMs.get(from) ?? Infinity));
    this.#sentMs.set(from, atMs);
    this.#followedMs.set(from, atMs - (frame.unconfirmedMs ?? 0));
    for (const { shard, term } of frame.leads) {
      const replica = this.#replicas.get(shard);
      if (replica?.raft.term === term) {
        this.#evidenceOf(replica).ledMs = atMs;
      }
    }
    for (const { shard, message } of frame.messages) {
      const replica = this.#replicas.get(shard);
      if (replica?.raft.term === message.term) {
        recordMessage(this.#evidenceOf(replica), message, atMs, this.#trustedMs(replica, from));
      }
    }
  }

  /** Returns the latest time at which no other node can have replaced a follower's leader. */
  #trustedMs({ raft }: Replica, leader: NodeId): number {
    const { voters, votersOutgoing } = raft.configuration;
    const count = Number(voters.includes(leader)) + Number(voters.includes(raft.id));
    const areMajority = 2 * count > voters.length && votersOutgoing.length === 0;
    return (areMajority ? this.#sentMs : this.#followedMs).get(leader) ?? -Infinity;
  }

  /**
   * Keeps the evidence that would be lost when a group wakes or a leader steps down. Returns a time
   * at which a majority still followed this node in all groups that it leads.
   */
  tick(): number {
    const nowMs = this.#options.clock();
    let followedMs = Infinity;
    for (const replica of this.#replicas.values()) {
      this.#update(replica, nowMs);
      if (replica.raft.isLeader) {
        const atMs = this.#confirmedMs(replica, this.#evidenceOf(replica), nowMs);
        // A leader without answers has committed nothing, so its announcements do not count yet.
        followedMs = atMs === -Infinity ? followedMs : Math.min(followedMs, atMs);
      }
    }
    return followedMs;
  }

  /** Returns the time in milliseconds since a replica's state was last known to be complete. */
  provenAgeMs(replica: Replica): number {
    const nowMs = this.#options.clock();
    return nowMs - this.#update(replica, nowMs);
  }

  /**
   * Returns the age of a replica's state in milliseconds. Returns 0 for a leader whose followers
   * have not timed out yet, and Infinity if the state has not been complete since the start.
   */
  ageMs(replica: Replica): number {
    const { raft, limits } = this.#options;
    const ageMs = this.provenAgeMs(replica);
    const safeTicks = Math.min(limits.silentPeerTicks, raft.electionTicks - raft.leaseMarginTicks);
    const isCurrent = replica.raft.isLeader && ageMs < safeTicks * limits.tickMs;
    return isCurrent ? 0 : Math.max(1, Math.ceil(ageMs));
  }

  /** Returns the latest time at which the replica's state was complete. */
  #update(replica: Replica, nowMs: number): number {
    const { raft, machine } = replica;
    const evidence = this.#evidenceOf(replica);
    const atMs = raft.isLeader
      ? this.#confirmedMs(replica, evidence, nowMs)
      : this.#idleMs(replica, evidence);
    if (atMs > evidence.completeMs) {
      addMark(evidence.marks, { index: raft.commitIndex, term: raft.term, atMs });
    }
    const { marks } = evidence;
    if (marks.length > 0) {
      // A leader's commit index may be too low until it has committed an entry of its own term.
      const appliedTerm = raft.termAt(machine.appliedIndex) ?? 0;
      while (marks[0] && marks[0].index <= machine.appliedIndex && marks[0].term <= appliedTerm) {
        evidence.completeMs = Math.max(evidence.completeMs, marks[0].atMs);
        marks.shift();
      }
    }
    return evidence.completeMs;
  }

  /** Returns the latest time at which a majority followed this leader. */
  #confirmedMs({ raft }: Replica, { followedMs }: FreshnessEvidence, nowMs: number): number {
    const heardMs = raft.isQuiesced ? this.#sentMs : followedMs;
    return quorumReached(raft.configuration, (id) =>
      id === raft.id ? nowMs : (heardMs.get(id) ?? -Infinity),
    );
  }

  /**
   * Returns the latest time at which the group of a follower was known to be idle. Frames of the
   * leader's node prove this only while that node repeats that it leads.
   */
  #idleMs(replica: Replica, { ledMs }: FreshnessEvidence): number {
    const { raft } = replica;
    if (!raft.isQuiesced || raft.leader === null) {
      return -Infinity;
    }
    const { electionTicks, heartbeatTicks } = this.#options.raft;
    const repeatMs = (electionTicks + heartbeatTicks) * this.#options.limits.tickMs;
    return Math.min(this.#trustedMs(replica, raft.leader), ledMs + repeatMs);
  }

  #evidenceOf(replica: Replica): FreshnessEvidence {
    let evidence = this.#evidence.get(replica);
    if (evidence === undefined) {
      evidence = { completeMs: -Infinity, marks: [], ledMs: -Infinity, followedMs: new Map() };
      this.#evidence.set(replica, evidence);
    }
    return evidence;
  }
}

/** Records a message of the current term, which was sent at `atMs`. See also `#trustedMs`. */
function recordMessage(
  evidence: FreshnessEvidence,
  message: Message,
  atMs: number,
  trustedMs: number,
): void {
  if (message.type === "AppendEntries" || message.type === "Heartbeat") {
    const index = message.commit + (message.type === "Heartbeat" ? message.ahead : 0);
    evidence.ledMs = atMs;
    addMark(evidence.marks, { index, term: message.term, atMs: trustedMs });
  } else if (message.type === "AppendEntriesResponse" || message.type === "HeartbeatResponse") {
    evidence.followedMs.set(message.from, atMs);
  }
}

/** Maximum number of marks for each replica. Fewer marks can only overstate an age. */
const marksMax = 64;

/** Adds a mark. It replaces the last one if that keeps the marks evenly spread over time. */
function addMark(marks: CommitMark[], mark: CommitMark): void {
  const first = marks[0];
  const previous = marks.at(-2);
  if (first && previous && (mark.atMs - previous.atMs) * marksMax <= mark.atMs - first.atMs) {
    marks.pop();
  }
  if (marks.length >= marksMax) {
    marks.splice(0, marks.length, ...marks.filter((_, at) => at % 2 === 0));
  }
  marks.push(mark);
}
