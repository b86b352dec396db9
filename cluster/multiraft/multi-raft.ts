import type { NodeId, Revision, ShardId } from "../types.ts";
import { metaShard } from "../types.ts";
import { DigestCheck } from "./digest-check.ts";
import { Distances, majorityMs, type RoundTrips } from "./distances.ts";
import { Heartbeats } from "./heartbeats.ts";
import { Housekeeping } from "./housekeeping.ts";
import { waitMsOf } from "./leadership.ts";
import { NarrowRounds } from "./narrow-rounds.ts";
import type { DesiredReplicas, MultiRaftOptions, NewReplica } from "./options.ts";
import { emptyShard } from "./options.ts";
import { Peers } from "./peers.ts";
import type { ProposalDone, ProposalLogged } from "./proposals.ts";
import { QuietLinks } from "./quiet-links.ts";
import type { ReadDone } from "./reads.ts";
import { withWrongAsLearners } from "./state/wrong-rows.ts";
import { Replica } from "./replica.ts";
import { writtenBytesOf } from "./retention.ts";
import { Snapshots } from "./snapshots/transfers.ts";
import { Freshness } from "./staleness/freshness.ts";
import type { RecoveredShard } from "./store.ts";
import type { ForwardRequest, ForwardResponse, Frame, SnapshotHeader } from "./transport.ts";
import { TurnLoop } from "./turn-loop.ts";

/** Reason why a command or read was refused. Nothing was done. */
export type Refusal = "no_replica" | "not_leader" | "overloaded" | "stopped";

/**
 * All Raft groups of one node. The methods accept input and mark the affected groups, and the turn
 * loop does the work. Every queue is limited. A full queue refuses further input at once.
 */
export class MultiRaft {
  readonly freshness: Freshness;
  readonly links: QuietLinks;
  readonly #options: MultiRaftOptions;
  readonly #replicas = new Map<ShardId, Replica>();
  readonly #creating = new Set<ShardId>();
  readonly #whenCreated: (() => void)[] = [];
  readonly #peers = new Peers();
  readonly #distances = new Distances();
  readonly #turn: TurnLoop;
  readonly #housekeeping: Housekeeping;
  readonly #digests: DigestCheck;
  readonly #snapshots: Snapshots;
  readonly #desired = new Map<ShardId, DesiredReplicas>();
  readonly #heartbeats: Heartbeats;
  readonly #narrowRounds: NarrowRounds;
  #epoch = 0;
  #isHeld = false;
  #isStopping = false;
  #isStopped = false;

  constructor(options: MultiRaftOptions) {
    this.#options = options;
    this.freshness = new Freshness(options, this.#replicas);
    const self = this;
    this.#turn = new TurnLoop({
      options,
      replica: (shard) => this.replica(shard),
      created: (replicas) => this.#created(replicas),
      sendSnapshot: (replica, to) => this.#snapshots.send(replica, to),
      pumped: (replica) => this.#pumped(replica),
      get epoch() {
        return self.#epoch;
      },
      get isStopping() {
        return self.#isStopping;
      },
    });
    this.#housekeeping = new Housekeeping({
      options,
      peers: this.#peers,
      get epoch() {
        return self.#epoch;
      },
      replicas: () => this.#replicas.values(),
      desired: (replica) => {
        const desired = this.#desired.get(replica.shard);
        return desired === undefined ? null : withWrongAsLearners(replica, desired);
      },
      mark: (replica) => this.#turn.mark(replica),
      remove: (replica) => this.discard(replica.shard),
      quarantine: ({ shard }) => this.quarantine(shard),
      writeAgeMs: (nowMs) => this.#turn.writeAgeMs(nowMs),
      get isStopping() {
        return self.#isStopping;
      },
    });
    this.#digests = new DigestCheck({
      options,
      peers: this.#peers,
      replica: (shard) => this.replica(shard),
      replicas: () => this.#replicas.values(),
      tell: (to, digest) => {
        this.#turn.outbox.addDigest(to, digest);
        this.#turn.schedule();
      },
      wake: (replica) => this.#wake(replica),
      quarantine: ({ shard }) => this.quarantine(shard),
    });
    this.links = this.#makeLinks();
    this.#heartbeats = this.#makeHeartbeats();
    this.#narrowRounds = new NarrowRounds({
      options,
      patienceMs: this.#peers.patienceMs,
      mark: (replica) => this.#turn.mark(replica),
    });
    this.#snapshots = new Snapshots({
      ...options,
      get epoch() {
        return self.#epoch;
      },
      isReader: this.#peers.isReader,
      writtenBytes: () => writtenBytesOf(this.#replicas.values()),
      wake: (shard) => this.wake(shard),
      replica: (shard) => this.replica(shard),
    });
  }

  #makeLinks(): QuietLinks {
    const links = new QuietLinks({
      options: this.#options,
      peers: this.#peers,
      now: () => this.#housekeeping.now,
      replicas: () => this.#replicas.values(),
      send: (peer, suspects) => {
        this.#turn.outbox.addSuspects(peer, suspects);
        this.#turn.schedule();
      },
    });
    this.#turn.outbox.letsPause = links.letsPause;
    return links;
  }

  #makeHeartbeats(): Heartbeats {
    return new Heartbeats({
      options: this.#options,
      peers: () => this.#peers.ids,
      mayPause: (peer) => this.links.mayPause(peer),
      replicas: () => this.#replicas.values(),
      send: (peer, leads) => {
        this.#turn.outbox.heartbeat(peer, leads);
        this.#turn.schedule();
      },
    });
  }

  /**
   * Opens every shard in the store and returns them, including damaged shards. Must be called once,
   * before any other method.
   */
  async start(): Promise<readonly RecoveredShard[]> {
    const recovered = await this.#options.store.recover();
    try {
      for (const shard of recovered) {
        this.#open(shard);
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
    if (this.#isStopped) {
      return;
    }
    this.#isStopped = true;
    this.#snapshots.stop();
    this.#narrowRounds.stop();
    this.#housekeeping.catchUp.stop();
    await this.#turn.stop();
    for (const replica of this.#replicas.values()) {
      replica.stop();
    }
  }

  /** Returns the replica of a shard on this node, or null. */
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
    return this.#turn.floor;
  }

  /** Makes all changes that this node proposes from now on take revisions above this one. */
  raiseFloor(revision: Revision): void {
    this.#turn.raiseFloor(revision);
  }

  get snapshotCounts(): { readonly sending: number; readonly receiving: number } {
    return { sending: this.#snapshots.sendingCount, receiving: this.#snapshots.receivingCount };
  }

  get copies(): Snapshots["progress"] {
    return this.#snapshots.progress;
  }

  isReceivingSnapshot(shard: ShardId): boolean {
    return this.#snapshots.isReceiving(shard);
  }

  /** Creates a replica, unless it exists already. It starts when the next batch is on disk. */
  create(replica: NewReplica): void {
    if (this.#replicas.has(replica.shard) || this.#creating.has(replica.shard)) {
      return;
    }
    this.#creating.add(replica.shard);
    this.#turn.create(replica);
  }

  /** Resolves when all replicas that were passed to `create` are on disk. */
  created(): Promise<void> {
    return new Promise((resolve) => {
      this.#whenCreated.push(resolve);
      this.#settleCreated();
    });
  }

  /**
   * Sets the replicas that the cluster map wants. Leaders change the members of their groups
   * accordingly. A replica that the map does not want on this node is deleted when its group no
   * longer needs it.
   */
  setDesired(desired: ReadonlyMap<ShardId, DesiredReplicas>, epoch: number): void {
    this.#epoch = epoch;
    this.#housekeeping.handOvers.follow(this.#desired, desired);
    this.#peers.follow(desired.get(metaShard));
    this.#desired.clear();
    for (const [shard, wanted] of desired) {
      this.#desired.set(shard, wanted);
      const replica = this.#replicas.get(shard);
      if (replica !== undefined) {
        this.#housekeeping.prefer(replica);
        if (replica.raft.isLeader) {
          // The members may have to change now, which an idle group would not notice.
          replica.raft.wake();
        }
        this.#wake(replica);
      }
    }
  }

  setPeers(peers: readonly NodeId[]): void {
    this.#peers.set(peers.filter((id) => id !== this.#options.nodeId));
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
  ): Refusal | null {
    const replica = this.#replicas.get(shard);
    if (replica === undefined || this.#isStopped) {
      return this.#isStopped ? "stopped" : "no_replica";
    }
    if (!replica.raft.isLeader || replica.isOutOfService || this.#isHeld) {
      return "not_leader";
    }
    if (!replica.propose(command, done, logged, weight)) {
      return "overloaded";
    }
    this.#wake(replica);
    return null;
  }

  /**
   * Queues a linearizable read. Returns the reason if the read was refused. Otherwise returns null,
   * and calls `done` later, when the local state can be read or the read has failed.
   */
  read(shard: ShardId, done: ReadDone): Refusal | null {
    const replica = this.#replicas.get(shard);
    if (replica === undefined || replica.isOutOfService || this.#isHeld || this.#isStopped) {
      return this.#isStopped ? "stopped" : "no_replica";
    }
    if (!replica.read(done)) {
      return "overloaded";
    }
    this.#wake(replica);
    return null;
  }

  /** Sends a request to the node `to` with the next frame. */
  request(to: NodeId, request: ForwardRequest): void {
    // These requests have a short time limit of their own, and go to all nodes.
    if (request.kind !== "load" && request.kind !== "history" && request.kind !== "event") {
      this.links.need(to, request.timeoutMs);
    }
    this.#turn.outbox.addRequest(to, request);
    this.#turn.schedule();
  }

  respond(to: NodeId, response: ForwardResponse): void {
    this.#turn.outbox.addResponse(to, response);
    this.#turn.schedule();
  }

  /** Returns the number of bytes that wait to be sent to this peer. */
  backlogBytes(to: NodeId): number {
    return this.#turn.outbox.forwardedBytes(to) + this.#options.transport.queuedBytes(to);
  }

  onFrame(from: NodeId, frame: Frame): void {
    if (this.#isHeld) {
      return;
    }
    const nowMs = this.#options.clock();
    this.#turn.raiseFloor(frame.floor);
    this.#peers.heard(from, this.#housekeeping.now);
    this.#peers.heardEpoch(from, frame.epoch);
    this.#peers.heardSpace(from, frame.isDiskLow);
    this.#housekeeping.keeper.heard(frame.needsLongLog);
    if (frame.isStopping && this.#peers.stops(from)) {
      this.#housekeeping.handOvers.cancel(from);
    }
    if (frame.sentMs > 0) {
      this.#turn.outbox.echo(from, frame.sentMs, nowMs);
    }
    const roundTripMs = frame.echoMs > 0 ? Math.max(0, nowMs - frame.echoMs) : null;
    this.#peers.measured(from, roundTripMs);
    if (this.links.heard(from, frame, roundTripMs)) {
      this.#heartbeats.greet(from);
    }
    this.#distances.measured(from, roundTripMs);
    this.#options.events.onPeerFrame(from, roundTripMs, frame.turn);
    for (const digest of frame.digests) {
      this.#digests.heard(from, digest);
    }
    if (frame.leads.length > 0) {
      this.#options.events.onPeerLeads(from, frame.leads);
    }
    for (const { shard, message } of frame.messages) {
      const replica = this.#replicas.get(shard);
      if (replica === undefined || this.#housekeeping.drops(replica, message, frame.epoch)) {
        continue;
      }
      if (message.type === "AppendEntries") {
        if (replica.raft.isContradictedBy(message)) {
          this.#options.events.onContradicted?.(shard, from);
          continue;
        }
        replica.idleTicks = 0;
      }
      this.#digests.asked(replica, message);
      replica.raft.step(message);
      if (replica.raft.isQuiesced) {
        this.#turn.mark(replica);
      } else {
        this.#wake(replica);
      }
    }
    this.freshness.heard(from, frame, nowMs);
    for (const request of frame.requests) {
      this.#options.events.onRequest(from, request);
    }
    for (const response of frame.responses) {
      this.#options.events.onResponse(from, response);
    }
  }

  async onSnapshot(
    from: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<number> {
    return this.#snapshots.receive(from, header, chunks);
  }

  onPeerConnected(peer: NodeId): void {
    this.#peers.connected(peer);
    this.#peers.heard(peer, this.#housekeeping.now);
    this.links.connected(peer);
    this.#heartbeats.greet(peer);
    this.#digests.forget(peer);
    for (const replica of this.#replicas.values()) {
      replica.raft.reportReachable(peer);
      this.#housekeeping.campaignWhenFirst(replica);
    }
    this.#turn.schedule();
    this.#options.events.onPeerConnected(peer);
  }

  /**
   * Handles the end of a connection. If the peer's process is `gone`, replicas on this node whose
   * leader was on the peer start elections at once. Leaders on this node check again how much of
   * the log the peer has.
   */
  onPeerDisconnected(peer: NodeId, evidence: "gone" | "lost"): void {
    this.#peers.disconnected(peer);
    this.links.disconnected(peer);
    for (const replica of this.#replicas.values()) {
      const { raft } = replica;
      if (raft.leader === peer || (raft.isLeader && replica.otherMembers().includes(peer))) {
        raft.reportUnreachable(peer, evidence);
        this.#wake(replica);
      }
    }
    this.#options.events.onPeerDisconnected(peer, evidence);
  }

  /** Held groups serve nobody and ignore all frames, and their time stands still. */
  hold(isHeld: boolean): void {
    this.#isHeld = isHeld;
    for (const replica of this.#replicas.values()) {
      replica.isHeld = isHeld;
    }
  }

  /** Advances time by the ticks since the last call. More than 2 mean a pause of the process. */
  tick(elapsedTicks: number): void {
    if (this.#isStopped || this.#isHeld) {
      return;
    }
    const { failure } = this.#options.store;
    if (failure !== null) {
      // Turns do not notice every failed write, because a snapshot that is being received also
      // writes. After any failed write, nothing more may be written.
      this.#turn.fail(failure);
      return;
    }
    const { clock, loadOf, nodeId, transport } = this.#options;
    this.#distances.tick(
      clock(),
      () => waitMsOf(loadOf(nodeId)),
      () => transport.status(),
    );
    this.#turn.outbox.confirmedMs = this.freshness.tick();
    this.#digests.tick(elapsedTicks);
    this.#housekeeping.tick(elapsedTicks);
    this.links.tick();
    this.#turn.outbox.needsLongLog = this.#housekeeping.keeper.leadsLaggard;
    this.#snapshots.check();
    this.#turn.flushState();
    this.#heartbeats.tick(elapsedTicks);
  }

  /**
   * Returns the distances of the peers, and the longest majority time of this node in the groups in
   * which it votes. That time is null if there is no such group, or if it is not known for one.
   */
  distances(): { readonly roundTripsMs: RoundTrips; readonly majorityMs: number | null } {
    const { nodeId } = this.#options;
    const roundTripsMs = this.#distances.roundTrips((peer) => this.isReachable(peer));
    const times = [...this.#replicas.values()]
      .map(({ raft }) => raft.configuration.voters)
      .filter((voters) => voters.includes(nodeId))
      .map((voters) => majorityMs(nodeId, voters, (id) => (id === nodeId ? roundTripsMs : {})));
    const longestMs = Math.max(...times);
    return { roundTripsMs, majorityMs: Number.isFinite(longestMs) ? longestMs : null };
  }

  /** Returns the round trip to a peer without the delays of load, or Infinity if unknown. */
  distanceMs(peer: NodeId): number {
    return this.#distances.to(peer);
  }

  /** Returns the time after which a peer's answer is overdue: a few of its usual round trips. */
  patienceMs(peer: NodeId): number {
    return this.#peers.patienceMs(peer);
  }

  /** Returns for how long the oldest write in flight has been waiting for the disk. */
  writeAgeMs(): number {
    return this.#turn.writeAgeMs(this.#options.clock());
  }

  isConnected(peer: NodeId): boolean {
    return this.#peers.isConnected(peer);
  }

  /** Returns whether the peer is connected, and has not fallen silent. */
  isReachable(peer: NodeId): boolean {
    return this.#peers.isConnected(peer) && !this.#housekeeping.isSilent(peer);
  }

  /** Returns whether the voters with enough disk space are too few for a majority. */
  isDiskLow(voters: readonly NodeId[]): boolean {
    return this.#housekeeping.isDiskLow(voters);
  }

  /** Returns whether this node is stopping and each of these peers is stopping or disconnected. */
  areAllLeaving(peers: readonly NodeId[]): boolean {
    return this.#isStopping && this.#peers.areAllLeaving(peers);
  }

  /**
   * Announces to all peers that this process is stopping. From now on, this node ignores requests
   * to take over leadership. Idempotent.
   */
  announceStop(): void {
    if (!this.#isStopping) {
      this.#isStopping = true;
      this.#heartbeats.beat();
    }
  }

  /**
   * Starts to hand over every group that this node leads, if a healthy follower can take over.
   * Returns the number of groups that have such a follower.
   */
  handOverAll(): number {
    return this.#housekeeping.handOvers.all();
  }

  #wake(replica: Replica): void {
    this.#housekeeping.wake(replica);
    this.#turn.mark(replica);
  }

  /** Resumes the ticks of a shard's replica, and makes a turn handle it soon. */
  wake(shard: ShardId): void {
    const replica = this.#replicas.get(shard);
    if (replica !== undefined) {
      this.#wake(replica);
    }
  }

  /** Stops the replica of a shard, answers its waiting callers and deletes its data. */
  discard(shard: ShardId): void {
    const replica = this.#replicas.get(shard);
    if (replica !== undefined) {
      this.#replicas.delete(shard);
      this.#heartbeats.forget(shard);
      this.#housekeeping.forget(replica);
      replica.stop();
      this.#turn.remove(replica);
    }
  }

  /**
   * Replaces a replica with an empty replica in quarantine, in a single batch. Its leader then
   * sends it a snapshot.
   */
  quarantine(shard: ShardId): void {
    const raft = this.#replicas.get(shard)?.raft;
    if (raft !== undefined) {
      const { configuration, term } = raft;
      this.replace({ shard, configuration, isQuarantined: true, term });
    }
  }

  /** Creates an empty replica. The same batch deletes the present replica, if there is one. */
  replace(next: NewReplica): void {
    this.discard(next.shard);
    this.create(next);
  }

  #created(replicas: readonly NewReplica[]): void {
    for (const replica of replicas) {
      this.#creating.delete(replica.shard);
      this.#open(emptyShard(replica));
    }
    this.#settleCreated();
  }

  #settleCreated(): void {
    if (this.#creating.size === 0) {
      this.#whenCreated.splice(0).forEach((resolve) => resolve());
    }
  }

  #open(recovered: RecoveredShard): void {
    const { raft, nodeId, random, limits, openStateMachine, encodePayload } = this.#options;
    const machine = openStateMachine(recovered.shard);
    const replica = new Replica({
      shard: recovered.shard,
      raft: { ...raft, id: nodeId, random },
      limits: recovered.shard === metaShard ? { ...limits, heldBytesMax: 0 } : limits,
      machine,
      recovered,
      encodePayload,
      retainedBytes: () => limits.retainedBytes / Math.max(1, this.#replicas.size),
      onComparable: (comparable) => this.#digests.reached(comparable),
      isWatched: this.#options.isWatched,
      onFailed: (error) => this.#turn.fail(error),
      onInstalled: () => this.#options.events.onSnapshot(recovered.shard, "install", null, null),
    });
    replica.isHeld = this.#isHeld;
    this.#turn.raiseFloor(machine.revision);
    this.#replicas.set(recovered.shard, replica);
    this.#housekeeping.prefer(replica);
    this.#wake(replica);
    this.#housekeeping.campaignWhenFirst(replica);
  }

  #pumped(replica: Replica): void {
    if (!replica.raft.isQuiesced) {
      // A command that was due may have woken an idle group. The group then needs ticks again.
      this.#housekeeping.wake(replica);
    }
    this.#options.events.onProgress?.(replica.shard);
    this.#heartbeats.look(replica);
    this.#narrowRounds.look(replica);
    this.#housekeeping.catchUp.look(replica);
  }
}
