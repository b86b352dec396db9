import { lowestServedLevel } from "../../../cluster/feature-level.ts";
import type {
  Hello,
  HelloRequest,
  HelloResponse,
} from "../../../cluster/multiraft/interfaces/transport.ts";
import { bannedId } from "../../../cluster/sharding/ban.ts";
import type { ClusterMap, NodeRecord } from "../../../cluster/sharding/cluster-map.ts";
import { encodeMap } from "../../../cluster/sharding/map-json.ts";
import { metaShard, type NodeId } from "../../../cluster/types.ts";
import {
  type Census,
  CensusTaker,
  completeShardsOf,
} from "../../control/recovery/census/census.ts";
import { Diagnosis } from "../../control/recovery/census/diagnosis.ts";
import { Split } from "../../control/recovery/split.ts";
import { loyaltyMs } from "../../routing/lease-limit.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { JoinRequests } from "./join-requests.ts";
import { archiverOf } from "../../base/config/backups.ts";
import { MapUpdater } from "./map-updater.ts";
import type { ClusterNodeOptions } from "../replicas/node-options.ts";
import { OldCopyResolver } from "./old-copy-resolver.ts";
import { OldCopy, type PeerWiring } from "./old-copy.ts";
import { encodeReport } from "./copies/report.ts";
import { FirstStart } from "./first-start.ts";
import { mapOf } from "./founding.ts";
import { levelObjection, olderPeerObjection, roleObjection } from "./level-check.ts";
import { MembershipChecker } from "./membership-checker.ts";
import { MembershipRefusal } from "./refusal.ts";
import { reasonToStopInMap } from "./reasons-to-stop.ts";

const helloTimeoutMs = 1000;
/** A census has a longer timeout, so that a busy node does not count as unreachable. */
const censusTimeoutMs = 3000;

/**
 * This node as a member of its cluster. It joins the cluster, decides which peers to accept,
 * maintains its own entry in the cluster map, and stops the node when it no longer belongs to the
 * cluster.
 */
export class Member {
  readonly diagnosis: Diagnosis;
  readonly split: Split;
  readonly oldCopy: OldCopy;
  readonly #node: ClusterNodeOptions;
  readonly #core: NodeCore & PeerWiring;
  readonly #firstStart: FirstStart;
  readonly #joinRequests: JoinRequests;
  readonly #mapUpdater: MapUpdater;
  readonly #checker: MembershipChecker;
  /** The peer address that each node of the map has named in its last accepted handshake. */
  readonly #advertised = new Map<NodeId, string>();
  #hasReplicas = false;
  #isStopping = false;
  #isForgetting = false;
  #isRoleChecked = false;
  /** The feature level of the last map, or Infinity before the first. */
  #featureLevel = Infinity;

  constructor(core: NodeCore & PeerWiring, node: ClusterNodeOptions) {
    this.#node = node;
    this.#core = core;
    const { config, home, transport, log, clock, timers, events } = node;
    const { meta, replicas, signals, leaderOf, addresses } = core;
    const { multiRaft } = replicas;
    const others = new Map([...config.initialCluster].filter(([id]) => id !== config.nodeId));
    const hello = (to?: NodeId): Hello => this.hello(to);
    const map = (): ClusterMap | null => meta.map;
    const isConnected = (id: NodeId): boolean => multiRaft.peers.isConnected(id);
    const ask = (address: string, request: HelloRequest): Promise<HelloResponse> =>
      transport.hello(address, request, helloTimeoutMs);
    const isStopped = (): boolean => this.#isStopping;
    const shared = { ask, log, clock, timers, others, addresses, isStopped };
    const { targetHasKeys } = node;
    const own = { config, home, replicas, own: hello, targetHasKeys };
    this.#firstStart = new FirstStart({ ...shared, ...own });
    this.oldCopy = new OldCopy(core, node);
    this.split = new Split(core);
    this.#checker = new MembershipChecker({
      split: this.split,
      oldCopy: this.oldCopy,
      resolver: new OldCopyResolver(core, this.oldCopy, (of, stamp) => this.#askPromise(of, stamp)),
      hello,
      map,
      joins: config.join,
      isConnected,
      metaLeader: () => leaderOf(metaShard),
      onRefusal: (refusal) => events.onFatal(refusal),
      ...shared,
    });
    const reconfigurations = () => meta.reconfigurations;
    const copies = { taker: this.#newCensusTaker(), map, reconfigurations, log, clock };
    const onArrival = (id: NodeId, isNewNode: boolean): void =>
      this.#announceArrival(id, isNewNode);
    this.#joinRequests = new JoinRequests({ ...copies, meta, isConnected, onArrival });
    this.diagnosis = new Diagnosis(core, copies.taker);
    this.#mapUpdater = new MapUpdater({
      meta,
      log,
      clock,
      map,
      own: () => this.#record(),
      archiver: archiverOf(config),
      foundingMap: () => this.#firstMap(),
      leadsMeta: meta.isLedHere,
      ownLevel: config.featureLevel,
      peers: () => transport.status(),
    });
    signals
      .on("map", (newer) => this.#applyMap(newer))
      .on("heard", (peer) => this.split.heard(peer));
    core.majorities.emptyVoters = (shard) => this.diagnosis.emptyVoters(shard);
    core.majorities.isOldCopy = (id) => this.oldCopy.waits(id);
  }

  #askPromise({ hello }: HelloResponse, promise: number): Promise<HelloResponse | null> {
    const own = this.hello(hello.nodeId);
    const request = { hello: own, proposal: null, replaces: null, joins: null, promise };
    const address = this.#checker.addressOf(hello.nodeId) ?? hello.peerAddress;
    return this.#node.transport.hello(address, request, censusTimeoutMs).catch(() => null);
  }

  /** Asks the nodes which complete replicas they have now. */
  takeCensus(map: ClusterMap): Promise<Census> {
    return this.#newCensusTaker().take(map);
  }

  #newCensusTaker(): CensusTaker {
    const { config, transport, clock } = this.#node;
    return new CensusTaker(clock, (node) => {
      const request = { hello: this.hello(), proposal: null, replaces: null, joins: null };
      return node.id === config.nodeId
        ? this.answer(request)
        : transport.hello(this.#addressOf(node), request, censusTimeoutMs);
    });
  }

  /** Returns the present peer address of a node, which the map may still lack. */
  #addressOf({ id, peerAddress }: Pick<NodeRecord, "id" | "peerAddress">): string {
    if (id === this.#node.config.nodeId) {
      return this.#node.addresses().peer;
    }
    const isConnected = this.#core.replicas.multiRaft.peers.isConnected(id);
    return (isConnected ? this.#advertised.get(id) : undefined) ?? peerAddress;
  }

  #announceArrival(id: NodeId, isNewNode: boolean): void {
    const how = isNewNode ? "has joined the cluster" : "has replaced its lost data directory";
    this.#node.events.onEvent?.({ kind: "node_joined", nodeId: id, detail: `${id} ${how}` });
  }

  /**
   * Joins the cluster. Resolves to false when the node was stopped first. Rejects with a
   * `MembershipRefusal`. Must be called after the groups have started.
   */
  async enter(): Promise<boolean> {
    await this.oldCopy.start();
    this.#hasReplicas = true;
    if (this.#node.home.identity.clusterId !== null) {
      await this.#checker.checkAtStart();
    }
    this.split.start();
    return this.#firstStart.run();
  }

  /** The unreachable nodes that prevent this node from founding a cluster. */
  get absentFounders(): readonly string[] {
    return this.#firstStart.absentFounders;
  }

  /** Returns the identity that this node sends to others, or to one peer. */
  hello(to?: NodeId): Hello {
    const { home, config, addresses } = this.#node;
    const { nodeId, instanceId, clusterId, founders, incarnation } = home.identity;
    const { peer, http } = addresses();
    return {
      nodeId,
      instanceId,
      clusterId,
      founders,
      incarnation,
      peerAddress: peer,
      httpAddress: http,
      featureLevel: config.featureLevel,
      zone: config.zone,
      ...(config.machine === null ? {} : { machine: config.machine }),
      recordedEpoch: this.#recordedEpoch(),
      loyaltyMs: loyaltyMs(config),
      ...(config.role === null ? {} : { role: config.role }),
      ...this.oldCopy.helloFor(to),
    };
  }

  /**
   * Answers the hello of another node, which may contain a proposal for the founding or a request
   * to replace a lost data directory. Rejects while this node still reads its log, because the
   * answer would show a node without data.
   */
  async answer(request: HelloRequest): Promise<HelloResponse> {
    if (!this.#hasReplicas && this.#node.home.identity.clusterId !== null) {
      throw new Error(`${this.#node.config.nodeId} is still reading its log`);
    }
    const { founding } = this.#firstStart;
    const objection = request.proposal && (await founding.consider(request.proposal));
    this.#joinRequests.consider(request);
    const isMember = this.#recordHello(request.hello);
    const stamp = isMember ? request.promise : undefined;
    const hasPromised = stamp !== undefined && (await this.oldCopy.promise(stamp));
    const { map } = this.#core.meta;
    const { multiRaft } = this.#core.replicas;
    const { nodeId, instanceId, isOldCopy = false } = request.hello;
    const record = map && {
      epoch: map.epoch,
      featureLevel: map.featureLevel,
      instanceId: map.nodes.find(({ id }) => id === nodeId)?.instanceId ?? null,
      isConnected: multiRaft.peers.isConnected(nodeId),
      isReachable: multiRaft.peers.isReachable(nodeId),
    };
    const nodes = map?.nodes ?? [];
    return {
      hello: this.hello(nodeId),
      accepted: founding.accepted,
      objection: objection ?? this.#joinRequests.objectionTo(instanceId),
      record,
      members: new Map(nodes.map((node) => [node.id, this.#addressOf(node)])),
      recordedAs: nodes.find((node) => node.instanceId === instanceId)?.id ?? null,
      completeShards: this.oldCopy.isWaiting
        ? []
        : completeShardsOf(multiRaft, this.#node.config.nodeId),
      leftBehind: this.split.leftBehind(),
      ...(isOldCopy && map !== null && { map: encodeMap(map) }),
      ...(isOldCopy && { copy: encodeReport(this.oldCopy.report(hasPromised)) }),
    };
  }

  /**
   * Handles the hello of a node that this node may not know, because its map is old or lost.
   * Returns false if that node cannot be trusted as a member.
   */
  #recordHello(peer: Hello): boolean {
    const { clusterId, nodeId } = this.#node.home.identity;
    // A second process with the id of a connected peer may belong to a clone of the cluster.
    const isDouble =
      peer.nodeId === nodeId || this.#core.replicas.multiRaft.peers.isReachable(peer.nodeId);
    if (clusterId === null || peer.clusterId !== clusterId || isDouble) {
      return false;
    }
    this.oldCopy.recordHello(peer);
    if (this.#core.meta.newestMap === null && peer.seen !== undefined) {
      this.#core.addresses.meet(peer.nodeId, peer.peerAddress);
    }
    return true;
  }

  /** Returns why a peer must be refused, or null. */
  objectionTo(peer: Hello): string | null {
    const map = this.#core.meta.map ?? this.#firstMap();
    const tooOld = olderPeerObjection(peer);
    if (tooOld !== null && map !== null && map.featureLevel < lowestServedLevel) {
      // The older nodes may have a majority. A recovery here would take them for lost.
      this.#node.events.onFatal(new MembershipRefusal(tooOld));
    }
    const objection = objectionTo(peer, map) ?? this.oldCopy.objectionTo(peer);
    if (objection === null && map?.nodes.some(({ id }) => id === peer.nodeId) === true) {
      this.#advertised.set(peer.nodeId, peer.peerAddress);
    }
    return objection;
  }

  /** Stops the node if a new cluster map does not allow it to run. */
  #applyMap(map: ClusterMap): void {
    const { home, log, events } = this.#node;
    this.#joinRequests.follow(map);
    const from = this.#featureLevel;
    const to = map.featureLevel;
    this.#featureLevel = to;
    if (to > from) {
      const detail = `the feature level has risen from ${from} to ${to}, so nodes of a lower level can no longer take part`;
      log.info({ from, to }, detail);
      events.onEvent?.({ kind: "feature_level_raised", detail });
    }
    const refusal =
      reasonToStopInMap(this.hello(), home.identity.admittedEpoch, map) ?? this.#checkRole(map);
    if (refusal !== null) {
      events.onFatal(refusal);
    } else if (map.featureLevel > home.identity.featureLevel) {
      // The new feature level allows formats that older programs cannot read. The identity file
      // records the level, so that an older program refuses the directory.
      home
        .remember({ featureLevel: map.featureLevel })
        .catch((error: unknown) => log.warn({ error }, "the identity file could not be written"));
    }
  }

  /** Checks `--role` against the first map only, since a recovery may promote a running reader. */
  #checkRole(map: ClusterMap): MembershipRefusal | null {
    const own = this.hello();
    const record = map.nodes.find(({ instanceId }) => instanceId === own.instanceId);
    if (record === undefined || this.#isRoleChecked) {
      return null;
    }
    this.#isRoleChecked = true;
    const reason = roleObjection(own, record);
    return reason === null ? null : new MembershipRefusal(reason);
  }

  /** Runs the periodic checks. Must be called with each tick. */
  tick(): void {
    this.#mapUpdater.check();
    this.#checker.check();
    this.diagnosis.check();
    this.#forgetFounding();
  }

  /** Ends the attempts to join a cluster. */
  stop(): void {
    this.#isStopping = true;
  }

  /**
   * Deletes the accepted proposal once every founder is connected. Until then, a founder that
   * starts late needs the proposal to found the same cluster.
   */
  #forgetFounding(): void {
    const { home, log } = this.#node;
    const { map } = this.#core.meta;
    const { multiRaft } = this.#core.replicas;
    const { nodeId, accepted } = home.identity;
    if (accepted === null || map === null || this.#isForgetting) {
      return;
    }
    if (map.nodes.every(({ id }) => id === nodeId || multiRaft.peers.isConnected(id))) {
      this.#isForgetting = true;
      home
        .remember({ accepted: null })
        .catch((error: unknown) => log.warn({ error }, "the identity file could not be written"));
    }
  }

  /** Returns the first cluster map that this node has accepted, or null after the founding. */
  #firstMap(): ClusterMap | null {
    const { accepted } = this.#firstStart.founding;
    return accepted && mapOf(accepted);
  }

  #recordedEpoch(): number {
    const { instanceId, admittedEpoch } = this.#node.home.identity;
    const { map } = this.#core.meta;
    const isRecorded = map?.nodes.some((node) => node.instanceId === instanceId) ?? false;
    return map !== null && isRecorded ? map.epoch : admittedEpoch;
  }

  #record(): Omit<NodeRecord, "state"> {
    const { nodeId: id, instanceId, peerAddress, httpAddress, zone, machine } = this.hello();
    return { id, instanceId, peerAddress, httpAddress, zone, ...(machine && { machine }) };
  }
}

/**
 * Returns why this node must refuse a peer with the identity `theirs`, or null.
 *
 * A node id belongs to one instance (data directory) at a time: the one that the newest cluster map
 * records. `recordedEpoch` is the epoch of the newest map that records the peer's instance. If that
 * map is newer than the map on this node, the peer has replaced the instance that this node's map
 * records.
 */
export function objectionTo(theirs: Hello, map: ClusterMap | null): string | null {
  const { nodeId, instanceId, recordedEpoch } = theirs;
  const levelReason =
    (map && levelObjection(theirs, map.featureLevel)) ?? olderPeerObjection(theirs);
  if (levelReason !== null) {
    return levelReason;
  }
  const record = map?.nodes.find(({ id }) => id === nodeId);
  if (map === null || record === undefined || record.instanceId === instanceId) {
    return null;
  }
  if (record.instanceId === bannedId(instanceId)) {
    return `a recovery has banned the data directory of ${nodeId} (instance ${instanceId})`;
  }
  return recordedEpoch > map.epoch
    ? null
    : `the cluster records instance ${record.instanceId} as ${nodeId}, not ${instanceId}: ` +
        "two processes use one node id, or this data directory was replaced";
}
