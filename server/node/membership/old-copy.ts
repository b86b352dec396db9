import { featureLevels } from "../../../cluster/feature-level.ts";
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

/** Time for which a peer counts as an old copy after it has said so. It repeats that. */
const rememberedMs = 5000;
/** The issuer of a watch id has the hash of its instance in the low bits, and its stamp above. */
const hashes = 2 ** 32;
const stampsInIds = 2 ** 20;

/** The parts of a node that manage its connections and replicas, beyond `NodeCore`. */
export interface PeerWiring {
  readonly addresses: AddressBook;
  readonly reconciler: MapReconciler;
}

/** The changes that an old copy makes before it takes part in its cluster again. */
export interface RejoinPlan {
  /** Replicas whose committed entries the other nodes have. */
  readonly restorable: readonly ShardId[];
  /** Replicas that an operator has given up. */
  readonly givenUp: readonly ShardId[];
  /** The missed watermark. Afterwards, a peer that names it no longer makes this node wait. */
  readonly passes: Watermark | null;
  readonly decision: CopyDecision | null;
  readonly map: ClusterMap | null;
}

/**
 * Knows whether this data directory may take part in its cluster. While it may not, the node
 * refuses all peers and serves no replica. `OldCopyResolver` decides when this wait ends.
 * copies/README.md has the reasons.
 */
export class OldCopy {
  /** Peer addresses that this node has learned during the wait. Its own map may lack them. */
  readonly peerAddresses = new Map<NodeId, string>();
  /** The shards whose leaders have contradicted a node with `--accept-old-copy`. */
  readonly contradicted = new Set<ShardId>();
  /** The time at which the wait has begun, or got a new reason. */
  sinceMs = 0;
  /** Whether this process has gone back together with its directory. */
  isProcessOld = false;
  readonly #node: ClusterNodeOptions;
  readonly #core: NodeCore & PeerWiring;
  readonly #peers: PeerWatermarks;
  readonly #hash: number;
  #starts: StartHistory;
  #isStartSaved = false;
  #saving: Promise<void> = Promise.resolve();
  /** Whether `--accept-old-copy` still counts. It does until the node takes part. */
  #hasFlag: boolean;
  #isReturning = false;
  /** The time at which each peer has last said that it is an old copy. */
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
    this.#hasFlag = node.config.acceptOldCopy && clusterId !== null;
    // Before the replicas are open, because a sole voter would elect itself at once.
    core.replicas.multiRaft.hold(this.isWaiting);
    core.signals.on("contradicted", (shard, leader) => this.#contradict(shard, leader));
  }

  /** Whether this node refuses all peers and serves no replica. */
  get isWaiting(): boolean {
    return this.missed !== null || this.mayDecide || this.#isReturning;
  }

  /** Whether an operator has allowed a decision, on this node or on one that it has promised. */
  get mayDecide(): boolean {
    return this.#hasFlag || this.promised !== null;
  }

  /** The latest watermark that a peer has named, and that this directory lacks. */
  get missed(): Watermark | null {
    return this.#starts.missed;
  }

  /** The first and last stamp of the open decisions for which this node has promised to wait. */
  get promised(): NonNullable<StartHistory["promised"]> | null {
    const { promised = null } = this.#starts;
    return promised !== null && promised.last > this.stamp ? promised : null;
  }

  /** The stamp of the latest decision that this directory has followed. */
  get stamp(): number {
    return stampOf(this.#starts);
  }

  /** Whether this node is emptying replicas, or is about to start again. */
  get isReturning(): boolean {
    return this.#isReturning;
  }

  /** Resolves when everything that this node has learned about its directory is durable. */
  get saved(): Promise<void> {
    return this.#saving;
  }

  /** Returns whether a node, which may be this one, waits as an old copy. */
  waits(id: NodeId): boolean {
    const { config, clock } = this.#node;
    const saidMs = this.#oldPeers.get(id) ?? -Infinity;
    return id === config.nodeId ? this.isWaiting : clock() - saidMs < rememberedMs;
  }

  /** The present state of this directory, for the id of a watch's event. */
  get issuer(): IssuingDirectory {
    const { env, replicas } = this.#core;
    const directory = this.#hash + hashes * (this.stamp % stampsInIds);
    return [directory, env.incarnation, replicas.store.durableTurn];
  }

  /** Returns whether an id may come from a state that has been undone by an old copy. */
  isUndone([directory, incarnation, turn]: IssuingDirectory): boolean {
    if (Math.floor(directory / hashes) !== this.stamp % stampsInIds) {
      return true;
    }
    // Without a decision, only its issuer can tell.
    const { instanceId, rewinds } = this.#starts;
    const isOwn = directory % hashes === this.#hash;
    return isOwn && this.#lacks({ instanceId, rewinds, incarnation, turn });
  }

  /** Records this start. Must be called after the store has recovered. */
  async start(): Promise<void> {
    const { home, config, log, clock } = this.#node;
    // The recovery of the store has written one turn.
    const start = [home.identity.incarnation, this.#core.replicas.store.durableTurn - 1] as const;
    await this.#save({ list: [...this.#starts.list, start].slice(-startsMax) });
    this.#isStartSaved = true;
    this.sinceMs = clock();
    if (config.acceptOldCopy) {
      log.warn({}, "--accept-old-copy can lose acknowledged writes: remove it after this start");
    }
  }

  /** Returns the fields of this node's identity for a peer. */
  helloFor(peer: NodeId | undefined): Pick<Hello, "rewinds" | "seen" | "isOldCopy"> {
    const seen = peer && this.#expectedOf(peer);
    const { rewinds } = this.#starts;
    return {
      ...(rewinds > 0 && { rewinds }),
      ...(seen && { seen }),
      ...(this.isWaiting && { isOldCopy: true }),
    };
  }

  /** A peer of release 0.5.0 learns of a decision only as a watermark that it lacks. */
  #expectedOf(peer: NodeId): Watermark | undefined {
    const seen = this.#peers.of(peer);
    if (stampOf(seen ?? {}) >= this.stamp) {
      return seen;
    }
    const record = this.#core.meta.newestMap?.nodes.find(({ id }) => id === peer) ?? seen;
    return record && watermarkOf(this.stamp, record.instanceId);
  }

  /** Returns whether a peer has missed this directory's decision, and so must be ignored. */
  isLate(peer: Hello): boolean {
    // Releases up to 0.4.0 do not send their rewinds.
    const tells = peer.rewinds !== undefined || peer.featureLevel >= featureLevels.cluster_tags;
    return tells && stampOf(peer) < this.stamp;
  }

  /** Checks what a peer has seen of this node. Returns why to refuse the peer, or null. */
  objectionTo(peer: Hello): string | null {
    const { nodeId } = this.#node.config;
    if (!this.#isStartSaved) {
      return `${nodeId} is still starting`;
    }
    if (!this.#peers.isDouble(peer)) {
      this.check(peer);
    } else if (this.#missedBy(peer) !== null) {
      // It may belong to a clone of the cluster. It is believed only once the other is silent.
      return `another process runs as ${peer.nodeId}, and this one has seen another ${nodeId}`;
    }
    const isOld = peer.isOldCopy === true || this.isLate(peer);
    const old = this.isWaiting ? nodeId : isOld ? peer.nodeId : null;
    return old && `${old} has an old copy of its data directory: see the log of ${old}`;
  }

  /** Checks what a peer has seen of this node, and which decision it has followed. */
  check(hello: Hello): void {
    const { nodeId: peer, peerAddress, isOldCopy } = hello;
    const { home, events, clock } = this.#node;
    if (isOldCopy === true) {
      this.#oldPeers.set(peer, clock());
    } else {
      this.#oldPeers.delete(peer);
    }
    const missed = this.#missedBy(hello);
    const before = this.missed;
    if (missed !== null || this.isWaiting) {
      this.peerAddresses.set(peer, peerAddress);
    }
    if (missed === null || this.#isReturning) {
      return;
    }
    const isLate = stampOf(missed) > this.stamp;
    this.isProcessOld ||=
      !isLate && (this.#peers.hasMet(peer) || missed.incarnation === home.identity.incarnation);
    if (before === null || missed.rewinds > before.rewinds) {
      this.#starts = { ...this.#starts, missed };
      this.#save({}).catch((error: Error) => events.onFatal(error));
    }
    if (before === null) {
      this.#announce(peer, isLate);
      this.#wait();
    }
  }

  #announce(peer: NodeId, isLate: boolean): void {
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
  #missedBy(peer: Hello): Watermark | null {
    const { seen } = peer;
    if (seen !== undefined && stampOf(seen) >= stampOf(peer) && this.#lacks(seen)) {
      return seen;
    }
    return stampOf(peer) > this.stamp ? watermarkOf(stampOf(peer), this.#starts.instanceId) : null;
  }

  #lacks(seen: Watermark): boolean {
    return !hasPassed(this.#starts, this.#core.replicas.store.durableTurn, seen);
  }

  #wait(): void {
    const { clock, schedule } = this.#node;
    this.sinceMs = clock();
    this.#core.replicas.multiRaft.hold(true);
    // The transport may be in the middle of a handshake.
    schedule(() => this.#core.addresses.reconnect());
  }

  /** Handles a leader that lacks entries which the replica on this node has committed. */
  #contradict(shard: ShardId, leader: NodeId): void {
    const { config, log, events } = this.#node;
    if (!config.acceptOldCopy) {
      events.onFatal(new MembershipRefusal(conflictText(config.nodeId, shard, leader)));
    } else if (!this.contradicted.has(shard)) {
      const found = contradictionText(config.nodeId, shard, leader);
      log.warn({ shard, leader }, `${found}. Giving these writes up, because of --accept-old-copy`);
      this.contradicted.add(shard);
      this.#hasFlag = true;
      this.#wait();
    }
  }

  /**
   * Promises to leave all replicas unchanged until a decision with this stamp or a later one is
   * made, also across restarts. Resolves to false if this node has heard of such a stamp before.
   */
  async promise(stamp: number): Promise<boolean> {
    if (stamp <= this.#highest || this.#isReturning || this.isProcessOld) {
      return false;
    }
    const promised = { first: this.promised?.first ?? stamp, last: stamp };
    this.#starts = { ...this.#starts, promised };
    this.#wait();
    await this.#save({});
    return true;
  }

  get #highest(): number {
    return Math.max(this.stamp, stampOf(this.missed ?? {}), this.promised?.last ?? 0);
  }

  /** Describes this directory. */
  report(hasPromised: boolean): DirectoryReport {
    return {
      mayDecide: this.mayDecide,
      highest: this.#highest,
      stillSince: this.promised?.first ?? 0,
      hasPromised,
      decision: this.#starts.decision ?? null,
      replicas: [...this.#core.replicas.multiRaft.replicas()].map(reportOfReplica),
    };
  }

  /** Empties replicas, and ends the wait. After a crash in between, the node waits again. */
  async takePart({ restorable, givenUp, passes, decision, map }: RejoinPlan): Promise<void> {
    const { multiRaft } = this.#core.replicas;
    this.#isReturning = true;
    restorable.forEach((shard) => multiRaft.hosted.quarantine(shard));
    givenUp.forEach((shard) => multiRaft.hosted.forget(shard));
    await multiRaft.hosted.created();
    if (passes !== null) {
      const rewinds = passes.rewinds + 1;
      const isNewDecision = stampOf(passes) > this.stamp;
      await this.#save({ rewinds, missed: null, promised: null, ...(decision && { decision }) });
      this.#node.log.warn({ restored: restorable, givenUp }, "the old copy takes part again");
      if (isNewDecision) {
        this.#core.signals.emit("copiesAccepted");
      }
    }
    if (givenUp.length > 0) {
      // Its map, its leaders and its watches may belong to the history that was given up.
      this.#node.events.onOutdated();
      return;
    }
    this.#hasFlag = false;
    this.#isReturning = false;
    this.contradicted.clear();
    this.peerAddresses.clear();
    multiRaft.hold(this.isWaiting);
    if (map !== null && restorable.includes(metaShard)) {
      this.#core.reconciler.follow(map);
    }
    this.#core.addresses.reconnect();
  }

  /** Writes the starts with these changes. They take effect when they are durable. */
  #save(changes: Partial<StartHistory>): Promise<void> {
    this.#saving = this.#saving.then(async () => {
      await this.#node.home.watermarks.saveStarts({ ...this.#starts, ...changes });
      this.#starts = { ...this.#starts, ...changes };
    });
    return this.#saving;
  }
}
