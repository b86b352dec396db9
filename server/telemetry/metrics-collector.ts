import type { BackupStatus } from "../base/api/backups.ts";
import type {
  DiskSnapshot,
  MetricsSource,
  NodeSnapshot,
  PeerSnapshot,
  ShardSnapshot,
} from "./metrics-source.ts";
import type { Instruments } from "./instruments.ts";
import type { Metrics } from "./metrics.ts";
import { collectNamespaces } from "./namespace-metrics.ts";
import type { ShardObserver } from "./shard-observer.ts";

/**
 * Sets the gauges from a snapshot of the node when Prometheus scrapes it, so that requests need not
 * update them.
 */
export class MetricsCollector {
  readonly #metrics: Metrics;
  readonly #source: MetricsSource;
  readonly #observer: ShardObserver;

  constructor(metrics: Metrics, source: MetricsSource, observer: ShardObserver) {
    this.#metrics = metrics;
    this.#source = source;
    this.#observer = observer;
  }

  /** Returns the body of /metrics. `nowMs` is the monotonic time. */
  async scrape(nowMs: number): Promise<string> {
    this.collect(nowMs);
    return await this.#metrics.render();
  }

  /**
   * Sets all gauges. It first removes the series of all shards and peers, so that removed shards
   * and peers disappear.
   */
  collect(nowMs: number): void {
    const into = this.#metrics.instruments;
    const snapshot = this.#source.snapshot();
    into.ringEpoch.set(snapshot.epoch);
    into.featureLevel.set(snapshot.featureLevel);
    for (const role of ["voter", "reader"]) {
      into.nodeRole.set({ role }, Number(role === snapshot.role));
    }
    into.stalenessSeconds.set(snapshot.stalenessMs / 1000);
    into.watchers.set(snapshot.watchers);
    collectWatches(into, snapshot.watchCounts);
    into.heldBytes.set({ of: "all" }, snapshot.held.bytes);
    into.heldBytes.set({ of: "largest" }, snapshot.held.largestBytes);
    into.logDiskBytes.set(snapshot.logDiskBytes);
    into.snapshotsInProgress.set({ op: "send" }, snapshot.snapshotsSending);
    into.snapshotsInProgress.set({ op: "receive" }, snapshot.snapshotsReceiving);
    into.jobs.set({ state: "active" }, snapshot.jobs.active);
    into.jobs.set({ state: "waiting" }, snapshot.jobs.waiting);
    collectShape(into, snapshot.shape);
    collectNamespaces(into, snapshot.namespaces ?? []);
    into.recommendedShards.set(snapshot.recommendedShards ?? 0);
    into.restoreIncomplete.set(Number(snapshot.isRestoring));
    into.ringOwnership.reset();
    for (const [node, ratio] of snapshot.ownership) {
      into.ringOwnership.set({ node }, ratio);
    }
    collectPeers(into, snapshot.peers);
    collectVoters(into, snapshot);
    collectDisk(into, snapshot.disk);
    this.#collectShards(snapshot.shards, nowMs);
    into.shardLeaderless.reset();
    for (const shard of snapshot.leaderless) {
      into.shardLeaderless.set({ shard: String(shard) }, 1);
    }
  }

  #collectShards(shards: readonly ShardSnapshot[], nowMs: number): void {
    const into = this.#metrics.instruments;
    for (const gauge of shardInstruments(into)) {
      gauge.reset();
    }
    const held = new Set(shards.map(({ shard }) => String(shard)));
    into.unplannedElections.keep(({ shard }) => held.has(shard));
    // A mismatch stays on record, because `flotilla doctor` reports it.
    into.digestMismatches.keep(({ shard }, value) => held.has(shard) || value > 0);
    const roles = new Map<string, number>([
      ["leader", 0],
      ["follower", 0],
    ]);
    for (const shard of shards) {
      roles.set(shard.role, (roles.get(shard.role) ?? 0) + 1);
      collectReplica(into, shard);
      const label = { shard: String(shard.shard) };
      const facts = this.#observer.facts(shard.shard, nowMs);
      into.shardAvailability.set(label, facts.availability);
      into.shardUnavailableSeconds.inc(label, facts.unavailableSeconds);
      into.leaderChanges.inc(label, facts.leaderChanges);
      // Create the series at zero, because Prometheus does not notice the first increase of a
      // series that starts above zero.
      into.digestMismatches.inc(label, 0);
      into.unplannedElections.inc(label, 0);
      for (const [peer, lagMs] of this.#observer.sampleLag(shard, nowMs)) {
        into.followerLagSeconds.set({ ...label, peer }, lagMs / 1000);
      }
    }
    for (const [role, count] of roles) {
      into.shards.set({ role }, count);
    }
  }
}

function shardInstruments(into: Instruments): readonly { reset(): void }[] {
  return [
    into.shards,
    into.shardAvailability,
    into.shardSpareVoters,
    into.shardUnavailableSeconds,
    into.leaderChanges,
    into.hasLeader,
    into.isLeader,
    into.isQuarantined,
    into.term,
    into.commitIndex,
    into.appliedIndex,
    into.lastLogIndex,
    into.logEntries,
    into.keptAnswerBytes,
    into.deadlineBytes,
    into.transactionParts,
    into.transactionDecisions,
    into.keyLockAgeSeconds,
    into.proposalsPending,
    into.followerLagEntries,
    into.followerLagSeconds,
    into.leaderLastContactSeconds,
  ];
}

function collectReplica(into: Instruments, replica: ShardSnapshot): void {
  const shard = String(replica.shard);
  const label = { shard };
  into.hasLeader.set(label, replica.leader === null ? 0 : 1);
  into.isLeader.set(label, replica.role === "leader" ? 1 : 0);
  into.isQuarantined.set(label, replica.isQuarantined ? 1 : 0);
  into.term.set(label, replica.term);
  into.commitIndex.set(label, replica.commitIndex);
  into.appliedIndex.set(label, replica.appliedIndex);
  into.lastLogIndex.set(label, replica.lastIndex);
  into.logEntries.set(label, replica.logEntries);
  into.proposalsPending.set(label, replica.pendingProposals);
  into.keptAnswerBytes.set(label, replica.keptAnswerBytes);
  into.deadlineBytes.set(label, replica.deadlineBytes);
  if (replica.leaderSilenceMs !== null) {
    into.leaderLastContactSeconds.set(label, replica.leaderSilenceMs / 1000);
  }
  if (replica.ledger !== null) {
    into.transactionParts.set(label, replica.ledger.parts);
    into.transactionDecisions.set(label, replica.ledger.decisions);
    into.keyLockAgeSeconds.set(label, replica.ledger.keyLockAgeMs / 1000);
  }
  if (replica.spareVoters !== null) {
    into.shardSpareVoters.set(label, replica.spareVoters);
  }
  for (const [peer, matchIndex] of replica.matchIndexes) {
    into.followerLagEntries.set({ shard, peer }, Math.max(0, replica.lastIndex - matchIndex));
  }
}

function collectShape(into: Instruments, shape: NodeSnapshot["shape"]): void {
  if (shape !== undefined) {
    Object.entries(shape.shards).forEach(([state, count]) =>
      into.clusterShards.set({ state }, count),
    );
    Object.entries(shape.arcMoves).forEach(([state, count]) =>
      into.jobArcMoves.set({ state }, count),
    );
    into.replicationFactor.set(shape.replicationFactor);
    into.clusterMachines.set(shape.machines);
    into.jobMovedBytes.set(shape.movedBytes);
    into.arcMoveReleased.set(Number(shape.isHandingOver));
  }
}

function collectPeers(into: Instruments, peers: readonly PeerSnapshot[]): void {
  const counters = [into.peerFrames, into.peerBytes, into.peerDropped, into.peerReconnects];
  for (const instrument of [into.peerUp, into.peerSuspicion, into.peerQueueBytes, ...counters]) {
    instrument.reset();
  }
  let connected = 0;
  for (const peer of peers) {
    const label = { peer: peer.id };
    connected += peer.isConnected ? 1 : 0;
    into.peerUp.set(label, peer.isConnected ? 1 : 0);
    into.peerSuspicion.set(label, peer.suspicion);
    into.peerQueueBytes.set(label, peer.queuedBytes);
    into.peerFrames.inc({ ...label, direction: "sent" }, peer.sentFrames);
    into.peerFrames.inc({ ...label, direction: "received" }, peer.receivedFrames);
    into.peerBytes.inc({ ...label, direction: "sent" }, peer.sentBytes);
    into.peerBytes.inc({ ...label, direction: "received" }, peer.receivedBytes);
    into.peerDropped.inc(label, peer.droppedFrames);
    into.peerReconnects.inc(label, peer.reconnects);
  }
  into.clusterMembers.set({ state: "connected" }, connected + 1);
  into.clusterMembers.set({ state: "disconnected" }, peers.length - connected);
}

function collectVoters(into: Instruments, { role, peers }: NodeSnapshot): void {
  const voters = peers.filter(({ isReader }) => isReader !== true);
  const connected = voters.filter(({ isConnected }) => isConnected).length;
  into.clusterVoters.set({ state: "connected" }, connected + Number(role !== "reader"));
  into.clusterVoters.set({ state: "disconnected" }, voters.length - connected);
}

/**
 * Copies the counts of the watches. Watches have counters of their own, because one event may reach
 * thousands of watchers.
 */
function collectWatches(into: Instruments, counts: NodeSnapshot["watchCounts"]): void {
  into.watchEvents.reset();
  into.watchEvents.inc(counts.events);
  into.watchResets.reset();
  into.watchResets.inc(counts.resets);
  into.watchInterruptions.reset();
  into.watchInterruptions.inc({ reason: "reset" }, counts.resets);
  into.watchInterruptions.inc({ reason: "lagged" }, 0);
}

/** Sets the gauges of backups. */
export function collectBackups(into: Instruments, status: BackupStatus): void {
  const { last, verified, schedule, failuresInRow } = status;
  into.backupAgeSeconds.reset();
  into.backupBytes.reset();
  for (const { kind, ageMs, bytes } of [last, verified].filter((each) => each !== null)) {
    into.backupAgeSeconds.set({ kind }, ageMs / 1000);
    into.backupBytes.set({ kind }, bytes);
  }
  into.backupIntervalSeconds.set((schedule?.intervalMs ?? 0) / 1000);
  into.backupFailures.set(failuresInRow);
  into.backupPointAgeSeconds.set((status.continuous?.ageMs ?? 0) / 1000);
  into.backupGaps.set(status.continuous?.gaps ?? 0);
}

function collectDisk(into: Instruments, disk: DiskSnapshot | null): void {
  if (disk !== null) {
    into.diskLow.set(disk.isLow ? 1 : 0);
    into.diskSizeBytes.set(disk.sizeBytes);
    into.diskFreeBytes.set(disk.freeBytes);
    into.storageBytes.set(disk.usedBytes);
    const { bytes = 0, liveBytes = 0 } = disk.payloads ?? {};
    into.payloadBytes.set({ use: "live" }, liveBytes);
    into.payloadBytes.set({ use: "other" }, bytes - liveBytes);
  }
}
