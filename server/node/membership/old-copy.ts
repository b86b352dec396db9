import type { Watermark, Hello } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import type { CopyDecision, StartHistory } from "../../../storage/directory/watermarks.ts";
import { crc32c } from "../../../storage/disk/checksum.ts";
import type { IssuingDirectory } from "../../data/watch/positions.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import type { AddressBook } from "../replicas/address-book.ts";
import type { MapReconciler } from "../replicas/map-reconciler.ts";
import type { ClusterNodeOptions } from "../replicas/node-options.ts";
import { MembershipRefusal } from "./refusal.ts";
import { conflictText, contradictionText } from "./copies/messages.ts";
import { PeerWatermarks } from "./copies/peer-watermarks.ts";
import { type DirectoryReport, reportOfReplica } from "./copies/report.ts";
import { hasPassed, watermarkOf, stampOf, startsMax } from "./copies/rewinds.ts";

/** How long a peer counts as an old copy after its last hello that said so. */
const oldPeerExpiryMs = 5000;
/** A watch id packs two numbers: the instance id's hash in the low 32 bits, and the stamp above. */
const hashRange = 2 ** 32;
const stampRange = 2 ** 20;

/** The parts of a node that manage its connections and replicas, beyond `NodeCore`. */
export interface PeerWiring {
  readonly addresses: AddressBook;
  readonly reconciler: MapReconciler;
}

/** The changes that an old copy makes to its replicas before it rejoins its cluster. */
export interface RejoinPlan {
  /** Replicas that can be emptied safely, because other nodes have their committed entries. */
  readonly restorable: readonly ShardId[];
  /** Replicas that are emptied although writes may be lost, which an operator has accepted. */
  readonly givenUp: readonly ShardId[];
  /** The watermark that this directory lacks. After the rejoin, it no longer proves a rollback. */
  readonly missed: Watermark | null;
  readonly decision: CopyDecision | null;
  readonly map: ClusterMap | null;
}

/**
 * An old copy is a data directory that was rolled back to an earlier state, for example by a
 * snapshot of a VM. It may have forgotten votes and acknowledged entries, so it must not vote. This
 * class detects that state. The node then waits: it refuses all peers and serves no replica, until
 * `OldCopyResolver` lets it rejoin. copies/README.md explains why this is safe.
 *
 * - A watermark names a state of a directory: a start of the process, and its last durable write.
 *   Each node remembers the latest watermark of each peer, and sends it back in the handshake. A
 *   directory that never reached that watermark has been rolled back.
 * - A decision selects the replicas with which the cluster continues if too many nodes were rolled
 *   back. It can lose writes, so an operator must allow it with `--accept-old-copy`.
 * - A stamp is the number of a decision. Later decisions have higher stamps.
 */
export class OldCopy {
  /** Peer addresses that this node has learned during the wait. Its own map may lack them. */
  readonly peerAddresses = new Map<NodeId, string>();
  /** Shards whose leader lacks entries that are committed here. Only with `--accept-old-copy`. */
  readonly contradicted = new Set<ShardId>();
  /** When the wait began, or was last restarted for a new reason. */
  sinceMs = 0;
  /** Whether the memory of this process was rolled back too, as by resuming a VM's snapshot. */
  isProcessRolledBack = false;
  readonly #node: ClusterNodeOptions;
  readonly #core: NodeCore & PeerWiring;
  readonly #peers: PeerWatermarks;
  readonly #hash: number;
  #starts: StartHistory;
  #isStartSaved = false;
  #saving: Promise<void> = Promise.resolve();
  /** Whether `--accept-old-copy` is in effect. It expires when the node rejoins. */
  #acceptsOldCopy: boolean;
  #isRejoining = false;
  /** When each peer last reported that it is an old copy. */
  readonly #oldPeers = new Map<NodeId, number>();

  constructor(core: NodeCore & PeerWiring, node: ClusterNodeOptions) {
    this.#node = node;
    this.#core = core;
    this.#peers = new PeerWatermarks(core, node.home.watermarks);
    const { instanceId, clusterId } = node.home.identity;
    const { starts } = node.home.watermarks;
    this.#hash = crc32c(Buffer.from(instanceId));
    this.#starts =
      starts?.instanceId === instanceId
        ? starts
        : { instanceId, rewinds: 0, list: [], missed: null };
    this.#acceptsOldCopy = node.config.acceptOldCopy && clusterId !== null;
    // Suspend Raft before the replicas open, because a sole voter would elect itself at once.
    core.replicas.multiRaft.hold(this.isWaiting);
    core.signals.on("contradicted", (shard, leader) =>
      this.#handleConflictingLeader(shard, leader),
    );
  }

  /** Whether this node refuses all peers and serves no replica. */
  get isWaiting(): boolean {
    return this.missed !== null || this.mayDecide || this.#isRejoining;
  }

  /** Whether a decision is allowed: by this node's flag, or by a promise made to another node. */
  get mayDecide(): boolean {
    return this.#acceptsOldCopy || this.promised !== null;
  }

  /** The latest watermark that a peer has reported and that this directory never reached. */
  get missed(): Watermark | null {
    return this.#starts.missed;
  }

  /** The range of stamps of the pending decisions for which this node has called `promise`. */
  get promised(): NonNullable<StartHistory["promised"]> | null {
    const { promised = null } = this.#starts;
    return promised !== null && promised.last > this.stamp ? promised : null;
  }

  /** The stamp of the latest decision that this directory has applied, or 0. */
  get stamp(): number {
    return stampOf(this.#starts);
  }

  /** Whether `rejoin` is in progress, or has ended by asking for a restart of the node. */
  get isRejoining(): boolean {
    return this.#isRejoining;
  }

  /** Resolves when everything that this node has learned about its directory is durable. */
  get saved(): Promise<void> {
    return this.#saving;
  }

  /** Returns whether a node, which may be this one, waits as an old copy. */
  waits(id: NodeId): boolean {
    const { config, clock } = this.#node;
    const saidMs = this.#oldPeers.get(id) ?? -Infinity;
    return id === config.nodeId ? this.isWaiting : clock() - saidMs < oldPeerExpiryMs;
  }

  /** The current watermark of this directory, in the form that the ids of watch events carry. */
  get issuer(): IssuingDirectory {
    const { env, replicas } = this.#core;
    const directory = this.#hash + hashRange * (this.stamp % stampRange);
    return [directory, env.incarnation, replicas.store.durableTurn];
  }

  /** Returns whether a watch id may have been issued in a state that a rollback has undone. */
  isUndone([directory, incarnation, turn]: IssuingDirectory): boolean {
    if (Math.floor(directory / hashRange) !== this.stamp % stampRange) {
      return true;
    }
    // The stamps match, so only the node that issued the id can detect a rollback.
    const { instanceId, rewinds } = this.#starts;
    const isOwn = directory % hashRange === this.#hash;
    return isOwn && this.#lacks({ instanceId, rewinds, incarnation, turn });
  }

  /** Records this start. Must be called after the store has recovered. */
  async start(): Promise<void> {
    const { home, config, log, clock } = this.#node;
    // Record the turn that was found on disk. The store's recovery has since written one more.
    const start = [home.identity.incarnation, this.#core.replicas.store.durableTurn - 1] as const;
    await this.#save({ list: [...this.#starts.list, start].slice(-startsMax) });
    this.#isStartSaved = true;
    this.sinceMs = clock();
    if (config.acceptOldCopy) {
      log.warn({}, "--accept-old-copy can lose acknowledged writes: remove it after this start");
    }
  }

  /** Returns the fields of a hello with which a peer can detect a rollback of either node. */
  helloFor(peer: NodeId | undefined): Pick<Hello, "rewinds" | "seen" | "isOldCopy"> {
    const seen = peer && this.#peers.of(peer);
    const { rewinds } = this.#starts;
    return {
      ...(rewinds > 0 && { rewinds }),
      ...(seen && { seen }),
      ...(this.isWaiting && { isOldCopy: true }),
    };
  }

  /** Returns whether a peer has missed this directory's decision, and so must be ignored. */
  isLate(peer: Hello): boolean {
    return stampOf(peer) < this.stamp;
  }

  /** Processes a peer's handshake. Returns the reason to refuse the peer, or null. */
  objectionTo(peer: Hello): string | null {
    const { nodeId } = this.#node.config;
    if (!this.#isStartSaved) {
      return `${nodeId} is still starting`;
    }
    if (!this.#peers.isDouble(peer)) {
      this.recordHello(peer);
    } else if (this.#missedWatermark(peer) !== null) {
      // The sender may belong to a clone of the cluster. Distrust it while its namesake answers.
      return `another process runs as ${peer.nodeId}, and this one has seen another ${nodeId}`;
    }
    const isOld = peer.isOldCopy === true || this.isLate(peer);
    const old = this.isWaiting ? nodeId : isOld ? peer.nodeId : null;
    return old && `${old} has an old copy of its data directory: see the log of ${old}`;
  }

  /** Records a peer's hello, and begins the wait if it proves that this directory is old. */
  recordHello(hello: Hello): void {
    const { nodeId: peer, peerAddress, isOldCopy } = hello;
    const { home, events, clock } = this.#node;
    if (isOldCopy === true) {
      this.#oldPeers.set(peer, clock());
    } else {
      this.#oldPeers.delete(peer);
    }
    const missed = this.#missedWatermark(hello);
    const before = this.missed;
    if (missed !== null || this.isWaiting) {
      this.peerAddresses.set(peer, peerAddress);
    }
    if (missed === null || this.#isRejoining) {
      return;
    }
    const isLate = stampOf(missed) > this.stamp;
    // A rollback of the disk alone would have been detected at the first contact with this peer.
    this.isProcessRolledBack ||=
      !isLate && (this.#peers.hasMet(peer) || missed.incarnation === home.identity.incarnation);
    if (before === null || missed.rewinds > before.rewinds) {
      this.#starts = { ...this.#starts, missed };
      this.#save({}).catch((error: Error) => events.onFatal(error));
    }
    if (before === null) {
      this.#reportOldCopy(peer, isLate);
      this.#beginWait();
    }
  }

  #reportOldCopy(peer: NodeId, isLate: boolean): void {
    const { config, log, events } = this.#node;
    const { nodeId } = config;
    const isEmpty = [...this.#core.replicas.multiRaft.replicas()].every(
      ({ raft }) => raft.isQuarantined,
    );
    if (isLate && (isEmpty || this.promised !== null)) {
      return;
    }
    const why = isLate ? "has gone on with --accept-old-copy" : "has seen a later state of it";
    const detail = `the data directory of ${nodeId} is an old copy: ${peer} ${why}`;
    log.error({ peer }, `${detail}. This node does not vote until it has received new replicas`);
    events.onEvent?.({ kind: "old_copy_found", nodeId, detail });
  }

  /** Returns the latest watermark that a peer knows and this directory lacks, or null. */
  #missedWatermark(peer: Hello): Watermark | null {
    const { seen } = peer;
    if (seen !== undefined && stampOf(seen) >= stampOf(peer) && this.#lacks(seen)) {
      return seen;
    }
    return stampOf(peer) > this.stamp ? watermarkOf(stampOf(peer), this.#starts.instanceId) : null;
  }

  #lacks(seen: Watermark): boolean {
    return !hasPassed(this.#starts, this.#core.replicas.store.durableTurn, seen);
  }

  #beginWait(): void {
    const { clock, schedule } = this.#node;
    this.sinceMs = clock();
    this.#core.replicas.multiRaft.hold(true);
    // Drop the connections later, because the transport may be in the middle of a handshake.
    schedule(() => this.#core.addresses.reconnect());
  }

  /** Handles a leader that lacks entries which the replica on this node has committed. */
  #handleConflictingLeader(shard: ShardId, leader: NodeId): void {
    const { config, log, events } = this.#node;
    if (!config.acceptOldCopy) {
      events.onFatal(new MembershipRefusal(conflictText(config.nodeId, shard, leader)));
    } else if (!this.contradicted.has(shard)) {
      const found = contradictionText(config.nodeId, shard, leader);
      log.warn({ shard, leader }, `${found}. Giving these writes up, because of --accept-old-copy`);
      this.contradicted.add(shard);
      this.#acceptsOldCopy = true;
      this.#beginWait();
    }
  }

  /**
   * The first phase of a decision, like a promise in Paxos: durably freezes all replicas until a
   * decision with this stamp or a later one. Resolves to false if it knows a stamp at least as
   * high.
   */
  async promise(stamp: number): Promise<boolean> {
    if (stamp <= this.#highestStamp || this.#isRejoining || this.isProcessRolledBack) {
      return false;
    }
    const promised = { first: this.promised?.first ?? stamp, last: stamp };
    this.#starts = { ...this.#starts, promised };
    this.#beginWait();
    await this.#save({});
    return true;
  }

  get #highestStamp(): number {
    return Math.max(this.stamp, stampOf(this.missed ?? {}), this.promised?.last ?? 0);
  }

  /** Returns the state of this directory's replicas, for a node that plans a rejoin or decision. */
  report(hasPromised: boolean): DirectoryReport {
    return {
      mayDecide: this.mayDecide,
      highest: this.#highestStamp,
      stillSince: this.promised?.first ?? 0,
      hasPromised,
      decision: this.#starts.decision ?? null,
      replicas: [...this.#core.replicas.multiRaft.replicas()].map(reportOfReplica),
    };
  }

  /** Empties the plan's replicas, and ends the wait. After a crash midway, the node waits again. */
  async rejoin({ restorable, givenUp, missed, decision, map }: RejoinPlan): Promise<void> {
    const { multiRaft } = this.#core.replicas;
    this.#isRejoining = true;
    restorable.forEach((shard) => multiRaft.hosted.quarantine(shard));
    givenUp.forEach((shard) => multiRaft.hosted.forget(shard));
    await multiRaft.hosted.created();
    if (missed !== null) {
      const rewinds = missed.rewinds + 1;
      const isNewDecision = stampOf(missed) > this.stamp;
      await this.#save({ rewinds, missed: null, promised: null, ...(decision && { decision }) });
      this.#node.log.warn({ restored: restorable, givenUp }, "the old copy takes part again");
      if (isNewDecision) {
        this.#core.signals.emit("copiesAccepted");
      }
    }
    if (givenUp.length > 0) {
      // Restart, because the map, leaders and watches in memory may be of the discarded history.
      this.#node.events.onOutdated();
      return;
    }
    this.#acceptsOldCopy = false;
    this.#isRejoining = false;
    this.contradicted.clear();
    this.peerAddresses.clear();
    multiRaft.hold(this.isWaiting);
    if (map !== null && restorable.includes(metaShard)) {
      this.#core.reconciler.follow(map);
    }
    this.#core.addresses.reconnect();
  }

  /** Saves changes to the start history, in call order. They take effect once they are durable. */
  #save(changes: Partial<StartHistory>): Promise<void> {
    this.#saving = this.#saving.then(async () => {
      await this.#node.home.watermarks.saveStarts({ ...this.#starts, ...changes });
      this.#starts = { ...this.#starts, ...changes };
    });
    return this.#saving;
  }
}
