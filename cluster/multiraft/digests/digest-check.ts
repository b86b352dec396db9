import { eraOf } from "../../raft/force.ts";
import { isLearner } from "../../raft/membership.ts";
import type { Message } from "../../raft/message.ts";
import { LogIndex, type NodeId } from "../../types.ts";
import type { ShardDigest } from "../interfaces/transport.ts";
import { bestSuccessor } from "../leadership/successors.ts";
import type { GroupsHost } from "../peers/groups-host.ts";
import type { HaltedEntry } from "../replica/halted-entry.ts";
import type { Replica } from "../replica/replica.ts";
import type { ComparisonResult, DigestAtIndex } from "../replica/state-comparison.ts";
import {
  followingVoters,
  haltIn,
  hasWrongRows,
  isAcceptedDifference,
  isReport,
  reportOf,
} from "./wrong-rows.ts";

interface DigestCheckHost extends GroupsHost {
  tell(to: NodeId, digest: ShardDigest): void;
  wake(replica: Replica): void;
  isReachable(peer: NodeId): boolean;
  /** Tells all nodes whether the shard of a leader has halted. */
  announce(replica: Replica): void;
  /** Deletes the replica's data. The replica starts again without a log, in quarantine. */
  quarantine(replica: Replica): void;
}

/** Election timeouts that a wrong replica waits for another voter before it serves again. */
const takeoverTimeouts = 3;

/**
 * Compares the states of replicas. If a replica on this node differs from the majority, it stops
 * serving clients at once, hands over its leadership, and starts again in quarantine. The
 * comparison itself is in state-comparison.ts. A damaged replica also stops serving and leading if
 * another voter can take over, but it keeps its data until the node repairs its files. So does a
 * replica whose rows do not match its digest, until it is a learner, and so does a halted one; see
 * wrong-rows.ts.
 */
export class DigestCheck {
  readonly #host: DigestCheckHost;
  /** Replicas that are being taken out of service, with the ticks since that began. */
  readonly #retiring = new Map<Replica, number>();
  /** For each wrong replica, the number of ticks in which no other voter could serve the shard. */
  readonly #ticksWithoutTakeover = new WeakMap<Replica, number>();
  #compareIn: number;

  constructor(host: DigestCheckHost) {
    this.#host = host;
    this.#compareIn = host.options.limits.compareTicks;
  }

  /** Starts comparisons, and quarantines replicas with a wrong state. Called between turns. */
  tick(elapsedTicks: number): void {
    this.#retireWrongReplicas(elapsedTicks);
    for (const replica of this.#host.replicas()) {
      const isWrong = hasWrongRows(replica);
      if (replica.halt !== null) {
        this.#handleHalted(replica, replica.halt);
      } else if (isWrong && isLearner(replica.raft.configuration, replica.raft.id)) {
        this.#replace(replica);
      } else if (
        replica.isDamaged
          ? replica.hasOtherVoters
          : isWrong && this.#expectsTakeover(replica, elapsedTicks)
      ) {
        this.#suspend(replica);
      } else if (replica.isSuspended) {
        // No voter with correct rows can take over, as may happen after a recovery.
        replica.returnToService();
      }
      replica.lacksTakeover = isWrong && !replica.isOutOfService;
    }
    this.#compareIn -= elapsedTicks;
    if (this.#compareIn > 0) {
      return;
    }
    this.#compareIn = this.#host.options.limits.compareTicks;
    for (const replica of this.#host.replicas()) {
      if (!replica.wrongMembers.isEmpty && replica.raft.isLeader) {
        // An idle leader changes no members.
        replica.raft.wake();
        this.#host.wake(replica);
      }
      replica.wrongMembers.age();
      this.#startComparison(replica);
    }
  }

  /** Tells the members at once that a replica has halted, or has fallen too far behind since. */
  halted(replica: Replica): void {
    this.#sendDigest(replica, { tell: reportOf(replica), to: null });
    this.#host.wake(replica);
  }

  /**
   * Replaces a halted replica, but only if another one has applied its entry. A halted leader hands
   * over to a voter that may have. If there is none, it announces that the shard has halted.
   */
  #handleHalted(replica: Replica, halt: HaltedEntry): void {
    const { raft, wrongMembers } = replica;
    if (halt.isOvertaken && isLearner(raft.configuration, raft.id)) {
      this.#replace(replica);
    }
    if (!raft.isLeader) {
      halt.haltsShard = false;
      return;
    }
    const { configuration, progress } = raft.status();
    const mayTakeOver = (id: NodeId): boolean =>
      this.#host.isReachable(id) &&
      wrongMembers.haltOf(id) === null &&
      progress.get(id)?.isQuarantined === false;
    const haltsShard = !configuration.voters.some((id) => id !== raft.id && mayTakeOver(id));
    if (haltsShard !== halt.haltsShard) {
      halt.haltsShard = haltsShard;
      this.#host.announce(replica);
    }
    if (!haltsShard) {
      this.#handOver(replica, mayTakeOver);
    }
  }

  /**
   * Returns whether a voter that is not known to be wrong leads, or may lead soon. The wait has a
   * limit, because a voter that needs a snapshot never will.
   */
  #expectsTakeover(replica: Replica, elapsedTicks: number): boolean {
    const { raft, wrongMembers } = replica;
    const { peers, options } = this.#host;
    const mayBeRight = (id: NodeId | null): boolean =>
      id !== null && id !== raft.id && !wrongMembers.has(id) && peers.isConnected(id);
    const hasTakeover = raft.isLeader
      ? followingVoters(raft.status()).some((id) => mayBeRight(id) && peers.mayLead(id))
      : mayBeRight(raft.leader);
    const ticks = hasTakeover ? 0 : (this.#ticksWithoutTakeover.get(replica) ?? 0) + elapsedTicks;
    this.#ticksWithoutTakeover.set(replica, ticks);
    const isWithinTimeout = ticks <= takeoverTimeouts * options.raft.electionTicks;
    return isWithinTimeout && raft.configuration.voters.some(mayBeRight);
  }

  #replace(replica: Replica): void {
    if (!this.#retiring.has(replica)) {
      this.#retiring.set(replica, 0);
      replica.leaveService();
    }
  }

  /**
   * Handles the digest of a peer's replica. Must be called before the messages of the same frame
   * are handled, because they may advance this replica beyond the index of the digest.
   */
  heard(from: NodeId, { shard, isQuestion, ...reported }: ShardDigest): void {
    const replica = this.#host.replica(shard);
    if (replica === null || !replica.otherMembers().includes(from)) {
      return;
    }
    const { raft, machine, comparison } = replica;
    if (isReport(reported)) {
      replica.wrongMembers.add(from, haltIn(reported));
      return;
    }
    if (!replica.isSuperseded) {
      replica.halt?.heardApplied(reported.index);
    }
    if (!replica.canServe) {
      return;
    }
    if (reported.index === 0) {
      // The peer's replica is empty. If this replica is the leader, it must notice that. If the
      // peer was the leader, the group needs another leader. An idle replica does neither, so wake
      // it. If the peer is the only other voter, this replica must go on without it.
      if (raft.outlive(from) || raft.isLeader || raft.leader === from) {
        raft.wake();
        this.#host.wake(replica);
      }
      return;
    }
    if (hasWrongRows(replica)) {
      return;
    }
    const { appliedIndex } = machine;
    if (reported.index === appliedIndex) {
      this.reached(replica);
    }
    const { voters } = raft.configuration;
    this.#handleResult(
      replica,
      comparison.heard({ from, reported, isQuestion }, appliedIndex, voters),
    );
  }

  /**
   * Tells a candidate or leader that this replica is quarantined. If they are the only two voters,
   * the other one could neither win an election nor change the members.
   */
  asked({ shard, raft }: Replica, { type, from, term }: Message): void {
    const isQuestion = type === "RequestPreVote" || type === "Heartbeat";
    if (raft.isQuarantined && isQuestion && eraOf(term) >= eraOf(raft.term)) {
      this.#host.tell(from, { shard, ...emptyDigest, isQuestion: false });
    }
  }

  /** Called when this replica has reached an index for which other members have sent digests. */
  reached(replica: Replica): void {
    if (replica.flush()) {
      const { voters } = replica.raft.configuration;
      this.#handleResult(replica, replica.comparison.reached(digestOf(replica), voters));
    }
  }

  /** Deletes the digests that a peer has sent, because the peer may have been restarted. */
  forget(peer: NodeId): void {
    for (const { comparison, wrongMembers } of this.#host.replicas()) {
      comparison.forget(peer);
      wrongMembers.forgetHalt(peer);
    }
  }

  #startComparison(replica: Replica): void {
    const { raft, machine, comparison } = replica;
    if (raft.isQuarantined) {
      // The leader may be idle. Then it does not notice that this replica is in quarantine, until
      // this message wakes it.
      if (raft.leader === null) {
        this.#sendDigest(replica, { tell: emptyDigest, to: null });
      }
      return;
    }
    if (hasWrongRows(replica) || replica.halt !== null) {
      this.#sendDigest(replica, { tell: reportOf(replica), to: null });
      return;
    }
    const members = replica.otherMembers();
    const isDue =
      raft.isLeader && replica.canServe && comparison.isDue(machine.appliedIndex, members);
    if (isDue && replica.flush()) {
      const { voters } = raft.configuration;
      this.#handleResult(replica, comparison.ask(digestOf(replica), voters), true);
    }
  }

  #handleResult(replica: Replica, result: ComparisonResult, isQuestion = false): void {
    const { nodeId, events } = this.#host.options;
    this.#sendDigest(replica, result, isQuestion);
    const { findings } = result;
    for (const finding of findings) {
      if (finding.odd.includes(nodeId)) {
        if (isAcceptedDifference(replica, finding)) {
          continue;
        }
        this.#replace(replica);
      }
      events.onStatesDiffer(replica.shard, finding);
    }
  }

  #sendDigest(
    replica: Replica,
    result: Pick<ComparisonResult, "tell" | "to">,
    isQuestion = false,
  ): void {
    const { tell, to } = result;
    if (tell !== null) {
      for (const member of to === null ? replica.otherMembers() : [to]) {
        this.#host.tell(member, { shard: replica.shard, ...tell, isQuestion });
      }
    }
  }

  #retireWrongReplicas(elapsedTicks: number): void {
    const { electionTicks } = this.#host.options.raft;
    for (const [replica, ticks] of this.#retiring) {
      const isHere = this.#host.replica(replica.shard) === replica;
      if (isHere && replica.raft.isLeader && ticks <= electionTicks) {
        this.#retiring.set(replica, ticks + elapsedTicks);
        this.#handOver(replica);
        continue;
      }
      // Wait for a commit of the present leader. Until then, the others may differ because they
      // lost entries.
      if (isHere && !replica.hasCommittedInTerm) {
        continue;
      }
      this.#retiring.delete(replica);
      if (isHere) {
        this.#host.quarantine(replica);
      }
    }
  }

  #suspend(replica: Replica): void {
    if (!replica.isOutOfService) {
      replica.leaveService();
      replica.isSuspended = true;
    }
    if (replica.raft.isLeader) {
      this.#handOver(replica);
    }
  }

  #handOver(
    replica: Replica,
    isFit = (id: NodeId): boolean => !replica.wrongMembers.has(id),
  ): void {
    const { raft } = replica;
    // While a leader is idle, it does not know which members can be reached. After it is woken it
    // sends heartbeats, and the answers show which members can be reached.
    raft.wake();
    this.#host.wake(replica);
    const mayLead = (id: NodeId): boolean => this.#host.peers.mayLead(id) && isFit(id);
    const successor = bestSuccessor(raft.status(), mayLead);
    if (successor !== null && raft.transferLeader(successor)) {
      this.#host.options.events.onHandOver?.(replica.shard, "odd");
    }
  }
}

const emptyDigest: DigestAtIndex = { index: LogIndex(0), digest: "" };

function digestOf({ machine }: Replica): DigestAtIndex {
  return { index: machine.appliedIndex, digest: machine.digest };
}
