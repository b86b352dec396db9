import type { NodeId } from "../../types.ts";
import { isSettled } from "../interfaces/desired-replicas.ts";
import type { GroupsHost } from "../peers/groups-host.ts";
import type { SilentPeers, SilenceChanges } from "../peers/silent-peers.ts";
import type { Replica } from "../replica/replica.ts";

/**
 * Decides which replicas get ticks. A group without work becomes idle, and then costs nothing. New
 * input wakes it, and so does the silence of a member's node.
 */
export class IdleGroups {
  readonly #host: GroupsHost;
  readonly #silence: SilentPeers;
  readonly #awake = new Set<Replica>();

  constructor(host: GroupsHost, silence: SilentPeers) {
    this.#host = host;
    this.#silence = silence;
  }

  /** The replicas that get ticks. */
  get awake(): ReadonlySet<Replica> {
    return this.#awake;
  }

  resumeTicks(replica: Replica): void {
    this.#awake.add(replica);
  }

  /** Resumes the ticks of a replica, and makes the next turn handle it. */
  wake(replica: Replica): void {
    this.#awake.add(replica);
    this.#host.mark(replica);
  }

  /** Must be called when a replica leaves this node. */
  forget(replica: Replica): void {
    this.#awake.delete(replica);
  }

  /** Must be called after each tick of a replica. Ends its ticks if its group is idle. */
  ticked(replica: Replica): void {
    const { raft, reads } = replica;
    const { limits } = this.#host.options;
    this.#wakeLeaderOfReader(replica);
    if (raft.isLeader && replica.idleTicks > limits.quiesceTicks && this.#mayQuiesce(replica)) {
      raft.quiesce((id) => this.#isAbsentReader(id));
    }
    // The leader does not know of a read whose question was lost. Only ticks repeat that question.
    if (raft.isQuiesced && reads.pendingCount === 0) {
      this.#awake.delete(replica);
    }
  }

  /** Wakes the groups that are affected by a peer that has fallen silent or has returned. */
  follow({ fallen, isReaderBack }: SilenceChanges): void {
    if (isReaderBack) {
      this.#wakeLedGroups();
    }
    if (fallen.length > 0) {
      this.#wakeGroupsOn(fallen);
    }
  }

  /** Wakes the idle groups that have a member on one of these peers, because it may be dead. */
  #wakeGroupsOn(fallen: readonly NodeId[]): void {
    const { peers, options } = this.#host;
    for (const replica of this.#host.replicas()) {
      const { raft } = replica;
      const isAffected = replica
        .otherMembers()
        .some((id) => fallen.includes(id) && (!peers.isReader(id) || id === raft.leader));
      if (raft.isQuiesced && isAffected) {
        const isLeaderSilent = raft.leader !== null && fallen.includes(raft.leader);
        raft.wake(isLeaderSilent ? options.limits.silentPeerTicks : 0);
        this.#awake.add(replica);
      }
    }
  }

  /**
   * Returns whether a group can become idle. That requires that no work and no change of members is
   * pending, and that the nodes of all members are sending frames. Heartbeats between nodes then
   * replace those of the group. An absent reader does not keep a group awake.
   */
  #mayQuiesce(replica: Replica): boolean {
    if (replica.proposals.queuedCount > 0 || replica.reads.pendingCount > 0) {
      return false;
    }
    if (
      replica.otherMembers().some((id) => this.#silence.wasSilent(id) && !this.#isAbsentReader(id))
    ) {
      return false;
    }
    const desired = this.#host.desired(replica);
    return desired === null || isSettled(replica.raft.status(), desired);
  }

  #isAbsentReader(id: NodeId): boolean {
    return this.#silence.wasSilent(id) && this.#host.peers.isReader(id);
  }

  /** Wakes the groups that this node leads, because they may have become idle without a reader. */
  #wakeLedGroups(): void {
    for (const replica of this.#host.replicas()) {
      if (replica.raft.isLeader) {
        replica.raft.wake();
        this.#awake.add(replica);
      }
    }
  }

  /**
   * Makes an idle leader send heartbeats to a reader that is awake, by asking it for a read. A
   * voter would wake the leader with a campaign, but a reader would wait and grow stale.
   */
  #wakeLeaderOfReader(replica: Replica): void {
    const { raft, reads } = replica;
    const { peers, options } = this.#host;
    if (
      peers.isReader(raft.id) &&
      raft.leader !== null &&
      !raft.isLeader &&
      !raft.isQuiesced &&
      raft.ticksWithoutLeader > options.limits.silentPeerTicks &&
      !this.#silence.wasSilent(raft.leader) &&
      reads.pendingCount === 0
    ) {
      replica.read(() => {});
    }
  }
}
