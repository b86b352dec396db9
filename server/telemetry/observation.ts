import { readdir, stat } from "node:fs/promises";
import { join } from "node:path";
import { type DiskSpace, measureSpace } from "../../storage/directory/disk-space.ts";
import { processesFolder } from "../../storage/directory/process-directories.ts";
import type { MultiRaft } from "../../cluster/multiraft/multi-raft.ts";
import type { Replica } from "../../cluster/multiraft/replica.ts";
import { type FeatureLevel, firstFeatureLevel } from "../../cluster/feature-level.ts";
import type { Transport } from "../../cluster/multiraft/transport.ts";
import { isBanned } from "../../cluster/sharding/ban.ts";
import type { Job } from "../../cluster/sharding/jobs.ts";
import type { Status } from "../../cluster/raft/status.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { machineOf } from "../../cluster/sharding/machines.ts";
import { type NodeRole, roleOf } from "../../cluster/sharding/readers.ts";
import { type Recommendation, recommendShards } from "../../cluster/sharding/recommendation.ts";
import { hasKeys, isInUse } from "../../cluster/sharding/shard-changes.ts";
import { metaShard, type NodeId, type ShardId } from "../../cluster/types.ts";
import { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import type { FailureDetector } from "./failure-detector.ts";
import { countJobs, shapeOf } from "./job-counts.ts";
import { namespaceSnapshots } from "./namespace-metrics.ts";
import { hasCaughtUp, type HealthSnapshot, type HealthSource } from "./health.ts";
import type { Budget } from "../base/budget/budget.ts";
import type { ClusterView, NodeView, ShardView } from "../base/api/service.ts";
import type {
  DiskSnapshot,
  LedgerSnapshot,
  MetricsSource,
  NodeSnapshot,
  PeerSnapshot,
  ShardSnapshot,
} from "./metrics-source.ts";
import type { WatchCounts } from "../data/watch/merged-stream.ts";

/**
 * Silence after which a node is shown as not connected. The connections of a paused node stay open
 * for much longer.
 */
const silenceMsMax = 1500;
/** Number of replicas whose sizes are measured. Their median stands for all shards. */
const measuredReplicasMax = 64;

/** The dependencies of the observation, from which it reads the state of the node. */
export interface ObservationOptions {
  readonly nodeId: NodeId;
  /** Highest feature level that this node supports. */
  readonly featureLevel: FeatureLevel;
  readonly dataDirectory: string;
  readonly shardBytesWarning: number;
  readonly space: Pick<DiskSpace, "state" | "freeBytes" | "neededBytes">;
  readonly payloads?: () => DiskSnapshot["payloads"];
  readonly multiRaft: MultiRaft;
  readonly transport: Transport;
  readonly detector: FailureDetector;
  /** Returns the leader of a shard, or null if this node is not sure of it. */
  readonly leaderOf: (shard: ShardId) => NodeId | null;
  /**
   * Returns the time since this node last knew the leader of a shard. 0 if it knows the leader now.
   */
  readonly leaderUnknownMs: (shard: ShardId) => number;
  /** Returns the missing voters of a shard that has lost its majority. See `Majorities`. */
  readonly missingVoters: (shard: ShardId) => readonly NodeId[];
  readonly emptyVoters: (shard: ShardId) => readonly NodeId[];
  readonly map: () => ClusterMap | null;
  readonly jobs: () => readonly Job[];
  readonly isRestoring: () => boolean;
  readonly logDiskBytes: () => number;
  readonly watcherCount: () => number;
  readonly watchCounts: () => Readonly<WatchCounts>;
  readonly budget: Budget;
  readonly clock: () => number;
}

/**
 * Reads the state of a running node for metrics, health checks and GET /v1/cluster. It never
 * changes the state.
 */
export class Observation implements MetricsSource, HealthSource {
  readonly #options: ObservationOptions;
  readonly #roundTripMs = new Map<NodeId, number>();
  readonly #lastHeardMs = new Map<NodeId, number>();
  #disk: DiskSnapshot | null = null;
  /** The sizes of some shards, and the last arc move before their measurement. */
  #shardSizes: { readonly bytes: readonly number[]; readonly lastMove: number } | null = null;
  #lastTickMs: number | null = null;
  #hasCaughtUp = false;
  #storeFailure: string | null = null;
  isStopping = false;

  constructor(options: ObservationOptions) {
    this.#options = options;
  }

  ticked(nowMs: number): void {
    this.#lastTickMs = nowMs;
    this.#hasCaughtUp ||= hasCaughtUp(this.health());
  }

  failed(error: Error): void {
    this.#storeFailure ??= error.message;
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
    const { dataDirectory } = this.#options;
    const { sizeBytes, freeBytes } = await measureSpace(dataDirectory);
    const hasSize = Number.isFinite(sizeBytes);
    const usedBytes = await sizeOfFiles(dataDirectory);
    this.#disk = {
      sizeBytes: hasSize ? sizeBytes : 0,
      freeBytes: hasSize ? freeBytes : 0,
      usedBytes,
      payloads: this.#options.payloads?.(),
      isLow: false,
    };
    await this.#measureShards();
  }

  async #measureShards(): Promise<void> {
    const { map, multiRaft } = this.#options;
    const lastMove = lastMoveOf(map());
    const bytes: number[] = [];
    const held = (map()?.shards ?? []).filter(
      (shard) => hasKeys(shard) && multiRaft.replica(shard.id)?.takesPart === true,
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
    const { map, jobs, shardBytesWarning: bytesMax } = this.#options;
    const current = map();
    // Sizes from before an arc move would repeat the advice that the user has just followed.
    const bytes = this.#shardSizes?.lastMove === lastMoveOf(current) ? this.#shardSizes.bytes : [];
    return current && recommendShards(current, jobs(), { bytes, bytesMax });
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
    const { state, freeBytes, neededBytes } = this.#options.space;
    const present = { isLow: state !== "ok", neededBytes };
    return this.#disk && { ...this.#disk, ...present, ...(freeBytes < Infinity && { freeBytes }) };
  }

  /** Returns the shards in use of which this node should have a replica, and has no working one. */
  incompleteShards(): readonly ShardId[] {
    const { nodeId, map, multiRaft } = this.#options;
    return (map()?.shards ?? [])
      .filter((shard) => isInUse(shard) && [...shard.voters, ...shard.learners].includes(nodeId))
      .map(({ id }) => id)
      .filter((id) => multiRaft.replica(id)?.takesPart !== true);
  }

  snapshot(): NodeSnapshot {
    const { multiRaft, map, watcherCount, watchCounts, budget } = this.#options;
    const { sending, receiving } = multiRaft.snapshotCounts;
    return {
      epoch: map()?.epoch ?? 0,
      featureLevel: map()?.featureLevel ?? firstFeatureLevel,
      role: this.#role(),
      stalenessMs: Math.max(0, ...[...multiRaft.replicas()].map((each) => this.stalenessMs(each))),
      ownership: this.#ownership(),
      watchers: watcherCount(),
      watchCounts: watchCounts(),
      held: { bytes: budget.heldBytes, largestBytes: budget.largestAccountBytes },
      logDiskBytes: this.#options.logDiskBytes(),
      snapshotsSending: sending,
      snapshotsReceiving: receiving,
      shards: [...multiRaft.replicas()].map((replica) => this.#shard(replica)),
      namespaces: namespaceSnapshots(map(), multiRaft),
      jobs: countJobs(this.#options.jobs()),
      shape: shapeOf(map(), this.#options.jobs()),
      recommendedShards: this.#recommendation()?.add ?? 0,
      isRestoring: this.#options.isRestoring(),
      leaderless: (map()?.shards ?? [])
        .filter(isInUse)
        .map(({ id }) => id)
        .filter((id) => this.#options.leaderOf(id) === null),
      peers: this.#peers(),
      disk: this.disk,
    };
  }

  health(): HealthSnapshot {
    const { nodeId, clock, map, multiRaft, leaderOf, missingVoters, emptyVoters } = this.#options;
    const unused = new Set(map()?.shards.flatMap((shard) => (isInUse(shard) ? [] : shard.id)));
    const replicas = [...multiRaft.replicas()].filter(({ shard }) => !unused.has(shard));
    return {
      nodeId,
      storeFailure: this.#storeFailure,
      tickSilenceMs: this.#lastTickMs === null ? null : clock() - this.#lastTickMs,
      isStopping: this.isStopping,
      epoch: map()?.epoch ?? null,
      hasCaughtUp: this.#hasCaughtUp,
      isReader: this.#role() === "reader",
      shards: (map()?.shards ?? [])
        .filter((shard) => hasKeys(shard) || shard.namespace?.isOpen === true)
        .map(({ id, namespace }) => ({
          shard: id,
          ...(namespace && { namespace: namespace.name }),
          leader: leaderOf(id),
          missingVoters: missingVoters(id),
          emptyVoters: emptyVoters(id),
        })),
      isMetaLost: missingVoters(metaShard).length > 0,
      incomplete: this.incompleteShards(),
      replicas: replicas.map((replica) => ({
        shard: replica.shard,
        leader: replica.raft.leader,
        isLearner: replica.raft.configuration.learners.includes(nodeId),
        isQuarantined: replica.raft.isQuarantined || replica.isOutOfService,
        isReceivingSnapshot: multiRaft.isReceivingSnapshot(replica.shard),
        hasBeenCurrent: this.stalenessMs(replica) < Infinity,
        commitIndex: replica.raft.groupCommitIndex,
        appliedIndex: replica.machine.appliedIndex,
      })),
    };
  }

  cluster(): ClusterView {
    const { nodeId, map, multiRaft } = this.#options;
    const current = map();
    const usages = new Map(namespaceSnapshots(current, multiRaft).map((each) => [each.name, each]));
    return {
      clusterId: current?.clusterId ?? "",
      nodeId,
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

  #role(): NodeRole | null {
    const { nodeId, map } = this.#options;
    const record = map()?.nodes.find(({ id }) => id === nodeId);
    return record === undefined ? null : roleOf(record);
  }

  #node(node: ClusterMap["nodes"][number]): NodeView {
    const { nodeId, featureLevel, transport, detector, multiRaft, clock } = this.#options;
    const isSelf = node.id === nodeId;
    const isSilent = !multiRaft.isReachable(node.id) && this.silenceMs(node.id) >= silenceMsMax;
    return {
      id: node.id,
      httpAddress: node.httpAddress,
      peerAddress: node.peerAddress,
      zone: node.zone,
      machine: machineOf(node),
      state: node.state,
      role: roleOf(node),
      isConnected: isSelf || (multiRaft.isConnected(node.id) && !isSilent),
      ...(isBanned(node) && { isBanned: true }),
      suspicion: isSelf ? 0 : detector.suspicion(node.id, clock()),
      roundTripMs: isSelf ? 0 : (this.#roundTripMs.get(node.id) ?? null),
      featureLevel: isSelf ? featureLevel : (transport.status().get(node.id)?.featureLevel ?? null),
    };
  }

  #shardView(id: ShardId, voters: readonly NodeId[], learners: readonly NodeId[]): ShardView {
    const { nodeId, multiRaft, leaderOf } = this.#options;
    const replica = multiRaft.replica(id);
    const leader = leaderOf(id);
    const leaderUnknownMs = Math.round(this.#options.leaderUnknownMs(id));
    const empty = this.#options.emptyVoters(id);
    const isEmptyHere = replica !== null && (replica.raft.isQuarantined || replica.isOutOfService);
    const emptyVoters = voters.filter((each) =>
      each === nodeId ? isEmptyHere : empty.includes(each),
    );
    if (replica === null) {
      return { id, leader, leaderUnknownMs, voters, learners, emptyVoters, local: null };
    }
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
      },
    };
  }

  /** Returns the fraction of the shards that each node leads, as far as this node knows. */
  #ownership(): ReadonlyMap<NodeId, number> {
    const shards = (this.#options.map()?.shards ?? []).filter((shard) => shard.tokens.length > 0);
    const led = new Map<NodeId, number>();
    for (const { id } of shards) {
      const leader = this.#options.leaderOf(id);
      if (leader !== null) {
        led.set(leader, (led.get(leader) ?? 0) + 1 / shards.length);
      }
    }
    return led;
  }

  #shard(replica: Replica): ShardSnapshot {
    const { raft, machine, proposals } = replica;
    const status = raft.status();
    const { nodeId } = this.#options;
    const isLearner = status.configuration.learners.includes(nodeId);
    const { leader } = status;
    const isFollowing = status.role === "follower" && !status.isQuiesced && leader !== null;
    return {
      shard: replica.shard,
      role: isLearner ? "learner" : status.role,
      leader: status.leader,
      isQuarantined: status.isQuarantined || replica.isOutOfService,
      term: status.term,
      commitIndex: raft.groupCommitIndex,
      appliedIndex: machine.appliedIndex,
      lastIndex: status.lastIndex,
      logEntries: status.lastIndex - status.compactedIndex,
      pendingProposals: proposals.queuedCount + proposals.waitingCount,
      keptAnswerBytes: machine instanceof KvStateMachine ? machine.keptAnswerBytes : 0,
      deadlineBytes: machine instanceof KvStateMachine ? machine.deadlineBytes : 0,
      leaderSilenceMs: isFollowing ? this.silenceMs(leader) : null,
      matchIndexes: new Map(
        [...status.progress].map(([member, { matchIndex }]) => [member, matchIndex]),
      ),
      spareVoters: status.role === "leader" ? this.#spareVoters(status) : null,
      ledger: raft.isLeader && machine instanceof KvStateMachine ? this.#ledger(machine) : null,
    };
  }

  #ledger({ ledger: { parts, decisions } }: KvStateMachine): LedgerSnapshot {
    const [oldest] = parts.values();
    const keyLockAgeMs = oldest === undefined ? 0 : this.#options.clock() - oldest.sinceMs;
    return { parts: parts.size, decisions: decisions.size, keyLockAgeMs };
  }

  #spareVoters({ configuration, progress }: Status): number | null {
    const { voters } = configuration;
    const { nodeId, multiRaft } = this.#options;
    const working = voters.filter(
      (id) =>
        id === nodeId || (multiRaft.isReachable(id) && progress.get(id)?.isQuarantined === false),
    );
    const majority = Math.floor(voters.length / 2) + 1;
    return voters.length < 3 ? null : Math.max(0, working.length - majority);
  }

  #peers(): PeerSnapshot[] {
    const { detector, transport, clock, map } = this.#options;
    return [...transport.status()].map(([id, status]) => ({
      ...status,
      id,
      isReader: map()?.nodes.some((node) => node.id === id && roleOf(node) === "reader") ?? false,
      suspicion: detector.suspicion(id, clock()),
    }));
  }
}

function lastMoveOf(map: ClusterMap | null): number {
  return Math.max(0, ...(map?.shards ?? []).map(({ lastMove = 0 }) => lastMove));
}

/**
 * Returns the space that all files below a directory occupy on the disk. It skips files that the
 * store deletes while this function runs, and folders that cannot be read, such as `lost+found`.
 * The directories of further processes belong to other nodes, and do not count.
 */
export async function sizeOfFiles(directory: string): Promise<number> {
  let bytes = 0;
  for (const entry of await readdir(directory, { withFileTypes: true })) {
    const path = join(directory, entry.name);
    if (entry.isDirectory() && entry.name !== processesFolder) {
      bytes += await sizeOfFiles(path).catch(() => 0);
    } else if (entry.isFile()) {
      const found = await stat(path).catch(() => null);
      bytes += 512 * (found?.blocks ?? 0);
    }
  }
  return bytes;
}
