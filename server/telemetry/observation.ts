import type { DataDirectory } from "../../storage/directory/data-directory.ts";
import { measureSpace } from "../../storage/directory/disk-space.ts";
import type { MultiRaft } from "../../cluster/multiraft/multi-raft.ts";
import type { Replica } from "../../cluster/multiraft/replica/replica.ts";
import { firstFeatureLevel, lowestServedLevel } from "../../cluster/feature-level.ts";
import type { Halt } from "../../cluster/halt.ts";
import type { FailingShard, HaltedReplica } from "../../cluster/health/evidence.ts";
import type { PeerStatus, Transport } from "../../cluster/multiraft/interfaces/transport.ts";
import { isBanned } from "../../cluster/sharding/ban.ts";
import type { Reconfiguration } from "../../cluster/sharding/reconfiguration.ts";
import type { Status } from "../../cluster/raft/status.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { machineOf } from "../../cluster/sharding/machines.ts";
import { namespacesOf } from "../../cluster/sharding/namespace-changes.ts";
import type { NamespaceRecord } from "../../cluster/sharding/namespaces.ts";
import { type NodeRole, roleOf } from "../../cluster/sharding/readers.ts";
import { type Recommendation, recommendShards } from "../../cluster/sharding/recommendation.ts";
import { hasKeys, isInUse } from "../../cluster/sharding/shard-changes.ts";
import { metaShard, type NodeId, type ShardId } from "../../cluster/types.ts";
import { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import { NamespaceMachine } from "../../storage/namespace/namespace-machine.ts";
import type { NodeCore } from "../routing/node-core.ts";
import type { FailureDetector } from "./failure-detector.ts";
import type { DegradationDetector } from "./degradation.ts";
import { DirectorySize } from "./directory-size.ts";
import { hasCaughtUp, type HealthSnapshot } from "./health.ts";
import type { ClusterView, NodeView, ShardView } from "../base/api/service.ts";
import type { Config } from "../base/config/config.ts";

/** A node that is silent for this long is shown as not connected, even if its sockets are open. */
const silenceMsMax = 1500;
/** Number of replicas whose sizes are measured. Their median stands for all shards. */
const measuredReplicasMax = 64;
/** Time for which the metrics show a halt that has ended. It may end between two scrapes. */
const haltShownMs = 5 * 60_000;

/** The dependencies of the observation, from which it reads the state of the node. */
export interface ObservationOptions extends Pick<
  NodeCore,
  "meta" | "leaders" | "majorities" | "leaderOf"
> {
  readonly config: Pick<Config, "nodeId" | "featureLevel" | "data" | "shardBytesWarning">;
  readonly directory: Pick<DataDirectory, "space" | "payloads">;
  readonly multiRaft: MultiRaft;
  readonly transport: Transport;
  readonly detector: FailureDetector;
  /** Returns whether a node waits with an old copy of its data directory. */
  readonly isOldCopy: (id: NodeId) => boolean;
  readonly degradation: Pick<DegradationDetector, "isUnstable">;
  readonly clock: () => number;
}

/** The state of a node during one scrape, as far as several metrics share the work to get it. */
export interface NodeSnapshot extends Pick<ObservationOptions, "leaderOf"> {
  readonly nowMs: number;
  readonly map: ClusterMap | null;
  readonly reconfigurations: readonly Reconfiguration[];
  /** Role of this node, or null if no cluster map records it yet. */
  readonly role: NodeRole | null;
  readonly replicas: readonly ReplicaSnapshot[];
  /** The present and recent halts of these replicas. */
  readonly halts: ReadonlyMap<ShardId, Halt>;
  /** The open namespaces that have a working replica on this node. */
  readonly namespaces: readonly NamespaceSnapshot[];
  /** The connections to all other nodes of the cluster. */
  readonly peers: readonly PeerSnapshot[];
  /** Null before the first measurement. */
  readonly disk: DiskSnapshot | null;
  readonly recommendation: Recommendation | null;
  readonly silenceMs: Observation["silenceMs"];
}

/** One replica on this node, with the status of its Raft group. */
export interface ReplicaSnapshot {
  readonly shard: ShardId;
  readonly replica: Replica;
  readonly status: Status;
  readonly role: Status["role"] | "learner";
  readonly stalenessMs: number;
}

/** The record of a namespace in the cluster map, with the counters of its replica. */
export type NamespaceSnapshot = NamespaceRecord & NamespaceMachine["status"];

/** The state of the connection to one other node. */
export interface PeerSnapshot extends PeerStatus {
  readonly id: NodeId;
  readonly isReader: boolean;
  /** Suspicion that the node has failed, see `FailureDetector`. */
  readonly suspicion: number;
  readonly isUnstable: boolean;
}

/** The size of the file system that contains the data directory. */
export interface DiskSnapshot {
  readonly sizeBytes: number;
  readonly freeBytes: number;
  /** Whether the node has too little free space to store more. */
  readonly isLow: boolean;
  /** Free space at which it can store more again. */
  readonly neededBytes?: number;
  /** Size of the files in the data directory. */
  readonly usedBytes: number;
  /** Size of the payload files among them, and of the stored values in these. */
  readonly payloads: { readonly bytes: number; readonly liveBytes: number };
}

/** Reads the state of a running node for metrics, health checks and GET /v1/cluster. */
export class Observation {
  readonly #size: DirectorySize;
  readonly #options: ObservationOptions;
  readonly #roundTripMs = new Map<NodeId, number>();
  readonly #lastHeardMs = new Map<NodeId, number>();
  readonly #recentHalts = new Map<ShardId, { readonly halt: Halt; readonly atMs: number }>();
  #disk: DiskSnapshot | null = null;
  /** The sizes of some shards, and the last arc move before their measurement. */
  #shardSizes: { readonly bytes: readonly number[]; readonly lastMove: number } | null = null;
  #lastTickMs: number | null = null;
  #hasCaughtUp = false;
  #storeFailure: string | null = null;
  isStopping = false;

  constructor(options: ObservationOptions) {
    this.#options = options;
    this.#size = new DirectorySize(options.config.data);
  }

  ticked(nowMs: number): void {
    this.#lastTickMs = nowMs;
    this.#hasCaughtUp ||= hasCaughtUp(this.health());
  }

  failed(error: Error): void {
    this.#storeFailure ??= error.message;
  }

  halted(shard: ShardId, halt: Halt): void {
    this.#recentHalts.set(shard, { halt, atMs: this.#options.clock() });
  }

  heard(peer: NodeId, roundTripMs: number | null): void {
    this.#lastHeardMs.set(peer, this.#options.clock());
    if (roundTripMs !== null) {
      this.#roundTripMs.set(peer, roundTripMs);
    }
  }

  /**
   * Measures the size of the disk, the data directory and the shards. Call this regularly, so that
   * a scrape can use the last result instead of waiting.
   */
  async measureDisk(): Promise<void> {
    const { config, directory } = this.#options;
    const { sizeBytes, freeBytes } = await measureSpace(config.data);
    const hasSize = Number.isFinite(sizeBytes);
    const usedBytes = await this.#size.measure();
    this.#disk = {
      sizeBytes: hasSize ? sizeBytes : 0,
      freeBytes: hasSize ? freeBytes : 0,
      usedBytes,
      payloads: directory.payloads.usage,
      isLow: false,
    };
    await this.#measureShards();
  }

  async #measureShards(): Promise<void> {
    const { meta, multiRaft } = this.#options;
    const lastMove = lastMoveOf(meta.newestMap);
    const bytes: number[] = [];
    const held = (meta.newestMap?.shards ?? []).filter(
      (shard) => hasKeys(shard) && multiRaft.replica(shard.id)?.canServe === true,
    );
    const step = Math.ceil(held.length / measuredReplicasMax);
    for (const { id } of held.filter((_, at) => at % step === 0)) {
      const machine = multiRaft.replica(id)?.machine;
      if (machine instanceof KvStateMachine) {
        bytes.push(await machine.sizeOnDisk());
      }
    }
    this.#shardSizes = { bytes, lastMove };
  }

  #recommendation(): Recommendation | null {
    const { meta, config } = this.#options;
    const bytesMax = config.shardBytesWarning;
    const current = meta.newestMap;
    // Sizes from before an arc move would repeat the advice that the user has just followed.
    const bytes = this.#shardSizes?.lastMove === lastMoveOf(current) ? this.#shardSizes.bytes : [];
    return current && recommendShards(current, meta.reconfigurations, { bytes, bytesMax });
  }

  /**
   * Returns the number of milliseconds since data arrived from a node. Returns 0 for this node and
   * for a node that has never sent data.
   */
  silenceMs(node: NodeId): number {
    const heard = this.#lastHeardMs.get(node);
    return heard === undefined ? 0 : this.#options.clock() - heard;
  }

  /** Returns the age of the replica's state in milliseconds. See `Freshness.ageMs`. */
  stalenessMs(replica: Replica): number {
    return this.#options.multiRaft.freshness.ageMs(replica);
  }

  /** The last size of the disk and its present state. Null before the first measurement. */
  get disk(): DiskSnapshot | null {
    const { state, freeBytes, neededBytes } = this.#options.directory.space;
    const present = { isLow: state !== "ok", neededBytes };
    return this.#disk && { ...this.#disk, ...present, ...(freeBytes < Infinity && { freeBytes }) };
  }

  haltedReplicas(): readonly HaltedReplica[] {
    return [...this.#options.multiRaft.replicas()].flatMap(({ shard, halt, shardHalt }) => {
      if (halt === null) {
        return [];
      }
      const { index, command, error } = halt;
      return { shard, index, command, error, haltsShard: shardHalt !== null };
    });
  }

  dueFailures(): readonly FailingShard[] {
    return [...this.#options.multiRaft.replicas()].flatMap(({ shard, due: { failure } }) =>
      failure === null ? [] : { shard, error: failure.error },
    );
  }

  /**
   * Returns the shards in use of which this node should have a replica, and has no working one. A
   * halted replica waits for no copy, so it does not count.
   */
  incompleteShards(): readonly ShardId[] {
    const { config, meta, multiRaft } = this.#options;
    return (meta.newestMap?.shards ?? [])
      .filter(
        (shard) => isInUse(shard) && [...shard.voters, ...shard.learners].includes(config.nodeId),
      )
      .map(({ id }) => id)
      .filter((id) => multiRaft.replica(id)?.followsGroup !== true);
  }

  snapshot(): NodeSnapshot {
    const { multiRaft, meta, leaderOf, clock } = this.#options;
    return {
      nowMs: clock(),
      map: meta.newestMap,
      reconfigurations: meta.reconfigurations,
      role: this.#role(),
      replicas: [...multiRaft.replicas()].map((replica) => this.#replica(replica)),
      halts: this.#halts(),
      namespaces: this.#namespaces(),
      peers: this.#peers(),
      disk: this.disk,
      recommendation: this.#recommendation(),
      leaderOf,
      silenceMs: (node) => this.silenceMs(node),
    };
  }

  health(): HealthSnapshot {
    const { config, clock, meta, multiRaft, leaderOf, majorities } = this.#options;
    const unused = new Set(
      meta.newestMap?.shards.flatMap((shard) => (isInUse(shard) ? [] : shard.id)),
    );
    const replicas = [...multiRaft.replicas()].filter(
      ({ shard, halt }) => !unused.has(shard) && halt === null,
    );
    return {
      nodeId: config.nodeId,
      storeFailure: this.#storeFailure,
      tickSilenceMs: this.#lastTickMs === null ? null : clock() - this.#lastTickMs,
      isStopping: this.isStopping,
      epoch: meta.newestMap?.epoch ?? null,
      awaitsLevel: (meta.newestMap?.featureLevel ?? Infinity) < lowestServedLevel,
      hasCaughtUp: this.#hasCaughtUp,
      isReader: this.#role() === "reader",
      shards: (meta.newestMap?.shards ?? [])
        .filter((shard) => hasKeys(shard) || shard.namespace?.isOpen === true)
        .map(({ id, namespace }) => ({
          shard: id,
          ...(namespace && { namespace: namespace.name }),
          leader: leaderOf(id),
          missingVoters: majorities.missing(id),
          emptyVoters: majorities.emptyVoters(id),
          oldCopies: majorities.oldCopies(id),
          halt: multiRaft.replica(id)?.halt ?? majorities.haltOf(id),
        })),
      isMetaLost: majorities.missing(metaShard).length > 0,
      incomplete: this.incompleteShards(),
      replicas: replicas.map((replica) => ({
        shard: replica.shard,
        leader: replica.raft.leader,
        isQuarantined: replica.raft.isQuarantined || replica.isOutOfService,
        isReceivingSnapshot: multiRaft.snapshots.isReceiving(replica.shard),
        hasBeenCurrent: this.stalenessMs(replica) < Infinity,
        commitIndex: replica.raft.groupCommitIndex,
        appliedIndex: replica.machine.appliedIndex,
      })),
    };
  }

  cluster(): ClusterView {
    const { config, meta } = this.#options;
    const current = meta.newestMap;
    const usages = new Map(this.#namespaces().map((each) => [each.name, each]));
    return {
      clusterId: current?.clusterId ?? "",
      nodeId: config.nodeId,
      epoch: current?.epoch ?? 0,
      featureLevel: current?.featureLevel ?? firstFeatureLevel,
      replicationFactor: current?.replicationFactor ?? 0,
      leaderZones: current?.leaderZones ?? [],
      recommendation: this.#recommendation(),
      nodes: (current?.nodes ?? []).map((node) => this.#node(node)),
      shards: (current?.shards ?? [])
        .filter(isInUse)
        .map(({ id, voters, learners, namespace }) => ({
          ...this.#shardView(id, voters, learners),
          ...(namespace && { namespace: namespace.name, usage: usages.get(namespace.name) }),
        })),
    };
  }

  #halts(): ReadonlyMap<ShardId, Halt> {
    const { multiRaft, clock } = this.#options;
    for (const [shard, { halt, atMs }] of this.#recentHalts) {
      if (clock() - atMs > haltShownMs && multiRaft.replica(shard)?.halt !== halt) {
        this.#recentHalts.delete(shard);
      }
    }
    return new Map([...this.#recentHalts].map(([shard, { halt }]) => [shard, halt]));
  }

  #role(): NodeRole | null {
    const { config, meta } = this.#options;
    const record = meta.newestMap?.nodes.find(({ id }) => id === config.nodeId);
    return record === undefined ? null : roleOf(record);
  }

  #node(node: ClusterMap["nodes"][number]): NodeView {
    const { config, transport, detector, multiRaft, clock } = this.#options;
    const isSelf = node.id === config.nodeId;
    const isSilent =
      !multiRaft.peers.isReachable(node.id) && this.silenceMs(node.id) >= silenceMsMax;
    return {
      id: node.id,
      httpAddress: node.httpAddress,
      peerAddress: node.peerAddress,
      zone: node.zone,
      machine: machineOf(node),
      state: node.state,
      role: roleOf(node),
      isConnected: isSelf || (multiRaft.peers.isConnected(node.id) && !isSilent),
      ...(this.#options.degradation.isUnstable(node.id) && { isLinkUnstable: true }),
      ...(isBanned(node) && { isBanned: true }),
      ...(this.#options.isOldCopy(node.id) && { isOldCopy: true }),
      suspicion: isSelf ? 0 : detector.suspicion(node.id, clock()),
      roundTripMs: isSelf ? 0 : (this.#roundTripMs.get(node.id) ?? null),
      featureLevel: isSelf
        ? config.featureLevel
        : (transport.status().get(node.id)?.featureLevel ?? null),
    };
  }

  #shardView(id: ShardId, voters: readonly NodeId[], learners: readonly NodeId[]): ShardView {
    const { config, multiRaft, leaderOf, leaders, majorities } = this.#options;
    const replica = multiRaft.replica(id);
    const leader = leaderOf(id);
    const leaderUnknownMs = leader === null ? Math.round(leaders.ageMs(id)) : 0;
    const empty = majorities.emptyVoters(id);
    const isEmptyHere =
      replica !== null &&
      (replica.raft.isQuarantined || replica.isOutOfService || replica.halt?.isOvertaken === true);
    const emptyVoters = voters.filter((each) =>
      each === config.nodeId ? isEmptyHere : empty.includes(each),
    );
    if (replica === null) {
      return { id, leader, leaderUnknownMs, voters, learners, emptyVoters, local: null };
    }
    replica.flush();
    const { raft, machine } = replica;
    const status = raft.status();
    const lags = [...status.progress].map(
      ([member, { matchIndex }]) => [member, Math.max(0, status.lastIndex - matchIndex)] as const,
    );
    return {
      id,
      leader,
      leaderUnknownMs,
      voters: status.configuration.voters,
      learners: status.configuration.learners,
      emptyVoters,
      local: {
        role: status.role,
        term: status.term,
        commitIndex: raft.groupCommitIndex,
        appliedIndex: machine.appliedIndex,
        revision: machine.revision,
        digest: machine.digest,
        lagEntries: Object.fromEntries(lags),
        lagBytes: Object.fromEntries(lagBytesOf({ replica, status })),
      },
    };
  }

  #replica(replica: Replica): ReplicaSnapshot {
    const status = replica.raft.status();
    const role = status.configuration.learners.includes(status.id) ? "learner" : status.role;
    return { shard: replica.shard, replica, status, role, stalenessMs: this.stalenessMs(replica) };
  }

  #namespaces(): NamespaceSnapshot[] {
    const { meta, multiRaft } = this.#options;
    return namespacesOf(meta.newestMap ?? { shards: [] }).flatMap(({ id, namespace }) => {
      const replica = multiRaft.replica(id);
      return namespace.isOpen &&
        replica?.canServe === true &&
        replica.machine instanceof NamespaceMachine
        ? { ...namespace, ...replica.machine.status }
        : [];
    });
  }

  #peers(): PeerSnapshot[] {
    const { detector, transport, clock, meta } = this.#options;
    return [...transport.status()].map(([id, status]) => ({
      ...status,
      id,
      isReader:
        meta.newestMap?.nodes.some((node) => node.id === id && roleOf(node) === "reader") ?? false,
      suspicion: detector.suspicion(id, clock()),
      isUnstable: this.#options.degradation.isUnstable(id),
    }));
  }
}

/** Estimates the bytes that each member lacks of a leader's applied entries. Null if unknown. */
export function lagBytesOf({
  replica,
  status,
}: Pick<ReplicaSnapshot, "replica" | "status">): readonly (readonly [NodeId, number | null])[] {
  return [...status.progress].map(([id, to]) => [id, replica.retention.bytesAfter(to.matchIndex)]);
}

function lastMoveOf(map: ClusterMap | null): number {
  return Math.max(0, ...(map?.shards ?? []).map(({ lastMove = 0 }) => lastMove));
}
