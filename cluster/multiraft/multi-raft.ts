import { assert } from "../assert.ts";
import { type NodeId, type Revision, type ShardId, metaShard } from "../types.ts";
import type { Forwarding } from "./forwarding.ts";
import type { PeerInbox } from "./inbox.ts";
import type { DesiredReplicas } from "./interfaces/desired-replicas.ts";
import type { MultiRaftOptions } from "./interfaces/options.ts";
import type { RecoveredShard } from "./interfaces/store.ts";
import { waitMsOf } from "./leadership/plan.ts";
import type { HostedReplicas } from "./members/hosted-replicas.ts";
import type { GroupsState } from "./peers/groups-host.ts";
import type { PeerView } from "./peers/peer-view.ts";
import type { QuietLinks } from "./peers/quiet-links.ts";
import type { Freshness } from "./reads/freshness.ts";
import type { ProposalDone, ProposalLogged } from "./replica/proposals.ts";
import type { ReadDone } from "./replica/reads.ts";
import type { Replica } from "./replica/replica.ts";
import type { SnapshotTransfers } from "./snapshots/transfers.ts";
import { buildGroupParts, type GroupParts } from "./wiring.ts";

/** Reason why a command or read was refused. Nothing was done. */
export type GroupRefusal = "no_replica" | "not_leader" | "overloaded" | "stopped";

/**
 * All Raft groups of one node. The methods accept input and mark the affected groups, and the turn
 * loop does the work. Every queue is limited. A full queue refuses further input at once.
 */
export class MultiRaft {
  /** Creates, replaces and deletes replicas. */
  readonly hosted: HostedReplicas;
  /** Receives frames, snapshots and the events of connections. */
  readonly inbox: PeerInbox;
  /** Tells whether other nodes can be reached, and how soon. */
  readonly peers: PeerView;
  /** Sends requests and answers to other nodes. */
  readonly forwarding: Forwarding;
  readonly snapshots: Pick<
    SnapshotTransfers,
    "sendingCount" | "receivingCount" | "isReceiving" | "progress"
  >;
  readonly freshness: Freshness;
  readonly links: QuietLinks;
  readonly #state: GroupsState = {
    epoch: 0,
    desired: new Map(),
    isHeld: false,
    isStopping: false,
    isStopped: false,
  };
  readonly #parts: GroupParts;
  readonly #replicas: ReadonlyMap<ShardId, Replica>;

  constructor(options: MultiRaftOptions) {
    const parts = buildGroupParts(options, this.#state);
    this.#parts = parts;
    this.#replicas = parts.byShard;
    this.hosted = parts.hosted;
    this.inbox = parts.inbox;
    this.peers = parts.peerView;
    this.forwarding = parts.forwarding;
    this.snapshots = parts.snapshots;
    this.freshness = parts.freshness;
    this.links = parts.links;
  }

  /** Opens and returns all stored shards, even damaged ones. Call it once, before all else. */
  async start(): Promise<readonly RecoveredShard[]> {
    assert(this.#replicas.size === 0, "the groups start before any replica is open");
    const recovered = await this.#parts.options.store.recover();
    try {
      for (const shard of recovered) {
        this.hosted.open(shard);
      }
    } catch (error) {
      // The map asks for the replicas that are not open. No turn may create them a second time.
      await this.stop();
      throw error;
    }
    return recovered;
  }

  /**
   * Answers all waiting callers and cancels the transfers of snapshots. Resolves when the write in
   * flight has ended. Idempotent.
   */
  async stop(): Promise<void> {
    if (this.#state.isStopped) {
      return;
    }
    this.#state.isStopped = true;
    this.#parts.snapshots.stop();
    this.#parts.narrowRounds.stop();
    this.#parts.catchUp.stop();
    await this.#parts.turn.stop();
    for (const replica of this.#replicas.values()) {
      replica.stop();
    }
  }

  replica(shard: ShardId): Replica | null {
    return this.#replicas.get(shard) ?? null;
  }

  replicas(): IterableIterator<Replica> {
    return this.#replicas.values();
  }

  get replicaCount(): number {
    return this.#replicas.size;
  }

  /** Largest revision that this node knows, from its own shards and from other nodes. */
  get floor(): Revision {
    return this.#parts.turn.floor;
  }

  /**
   * Sets the replicas that the cluster map wants. Leaders change the members of their groups
   * accordingly. A replica that the map does not want on this node is deleted when its group no
   * longer needs it.
   */
  setDesired(desired: ReadonlyMap<ShardId, DesiredReplicas>, epoch: number): void {
    this.#state.epoch = epoch;
    this.#parts.handOvers.follow(this.#state.desired, desired);
    this.#parts.peers.updateReaders(desired.get(metaShard));
    this.#state.desired = desired;
    for (const shard of desired.keys()) {
      const replica = this.#replicas.get(shard);
      if (replica !== undefined) {
        this.#parts.elections.prefer(replica);
        if (replica.raft.isLeader) {
          // The members may have to change now, which an idle group would not notice.
          replica.raft.wake();
        }
        this.#parts.idleGroups.wake(replica);
      }
    }
  }

  setPeers(peers: readonly NodeId[]): void {
    this.#parts.peers.set(peers.filter((id) => id !== this.#parts.options.nodeId));
  }

  /**
   * Queues a command if this node leads the shard. Returns the reason if the command was refused.
   * Otherwise returns null and calls `done` once, later. `logged` is called before `done`, when the
   * command is in the log. See `Proposals.enqueue` for `weight`.
   */
  propose(
    shard: ShardId,
    command: Uint8Array,
    done: ProposalDone,
    logged: ProposalLogged | null = null,
    weight = command.length,
  ): GroupRefusal | null {
    const replica = this.#replicas.get(shard);
    if (replica === undefined || this.#state.isStopped) {
      return this.#state.isStopped ? "stopped" : "no_replica";
    }
    const isOff = replica.isOutOfService || replica.halt !== null || this.#state.isHeld;
    if (!replica.raft.isLeader || isOff) {
      return "not_leader";
    }
    if (!replica.propose(command, done, logged, weight)) {
      return "overloaded";
    }
    this.#parts.idleGroups.wake(replica);
    return null;
  }

  /**
   * Queues a linearizable read. Returns the reason if the read was refused. Otherwise returns null,
   * and calls `done` later, when the local state can be read or the read has failed.
   */
  read(shard: ShardId, done: ReadDone): GroupRefusal | null {
    const replica = this.#replicas.get(shard);
    const { isHeld, isStopped } = this.#state;
    if (!replica || replica.isOutOfService || replica.halt !== null || isHeld || isStopped) {
      return isStopped ? "stopped" : "no_replica";
    }
    if (!replica.read(done)) {
      return "overloaded";
    }
    this.#parts.idleGroups.wake(replica);
    return null;
  }

  /**
   * Pauses or resumes all groups. While paused, they resign, refuse clients, ignore frames and get
   * no ticks.
   */
  hold(isHeld: boolean): void {
    this.#state.isHeld = isHeld;
    for (const replica of this.#replicas.values()) {
      replica.isHeld = isHeld;
      if (isHeld) {
        replica.raft.resign();
        replica.mayHaveMissedEntries = replica.raft.lastIndex > 0;
      }
      this.#parts.idleGroups.wake(replica);
    }
  }

  /** Advances time by the ticks since the last call. More than 2 mean a pause of the process. */
  tick(elapsedTicks: number): void {
    assert(elapsedTicks > 0, "time goes forward");
    if (this.#state.isStopped || this.#state.isHeld) {
      return;
    }
    const { options, turn, distances, digests, housekeeping, keeper, snapshots, heartbeats } =
      this.#parts;
    const { failure } = options.store;
    if (failure !== null) {
      // Turns do not notice every failed write, because a snapshot that is being received also
      // writes. After any failed write, nothing more may be written.
      turn.fail(failure);
      return;
    }
    const { clock, loadOf, nodeId, transport } = options;
    distances.tick(
      clock(),
      () => waitMsOf(loadOf(nodeId)),
      () => transport.status(),
    );
    this.#parts.syncs.tick(elapsedTicks);
    turn.outbox.confirmedMs = this.freshness.tick();
    digests.tick(elapsedTicks);
    housekeeping.tick(elapsedTicks);
    this.links.tick();
    turn.outbox.needsLongLog = keeper.leadsLaggingMember;
    snapshots.check();
    turn.flushState();
    heartbeats.tick(elapsedTicks);
  }

  /** Returns for how long the oldest write in flight has been waiting for the disk. */
  writeAgeMs(): number {
    return this.#parts.turn.writeAgeMs(this.#parts.options.clock());
  }

  /**
   * Announces to all peers that this process is stopping. From now on, this node ignores requests
   * to take over leadership. Idempotent.
   */
  announceStop(): void {
    if (!this.#state.isStopping) {
      this.#state.isStopping = true;
      this.#parts.heartbeats.beat();
    }
  }

  /**
   * Starts to hand over every group that this node leads, if a healthy follower can take over.
   * Returns the number of groups that have such a follower.
   */
  handOverAll(): number {
    return this.#parts.handOvers.all();
  }

  /** Resumes the ticks of a shard's replica, and makes a turn handle it soon. */
  wake(shard: ShardId): void {
    const replica = this.#replicas.get(shard);
    if (replica !== undefined) {
      this.#parts.idleGroups.wake(replica);
    }
  }
}
