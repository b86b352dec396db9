import type { MultiRaft } from "../../cluster/multiraft/multi-raft.ts";
import type { Status } from "../../cluster/raft/status.ts";
import { isInUse } from "../../cluster/sharding/shard-changes.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import { isRestoring } from "../../storage/commands/restore-commands.ts";
import type { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import type { BackupStatus } from "../base/api/backups.ts";
import type { Budget } from "../base/budget/budget.ts";
import type { Usage } from "../base/budget/usage.ts";
import type { WatchService } from "../data/watch/service.ts";
import type { Majorities } from "../routing/majorities.ts";
import type { MetaShard } from "../routing/meta-shard.ts";
import { counts, diskSeconds, outageSeconds, requestSeconds, sizeBytes } from "./buckets.ts";
import {
  declareBackupHistory,
  declareReconfigurations,
  declareNamespaces,
  declareRing,
  declareUsage,
} from "./cluster-instruments.ts";
import type { MetricDeclarations, MetricValue } from "./declarations.ts";
import { declareHttp } from "./http-instruments.ts";
import {
  lagBytesOf,
  type NodeSnapshot,
  type PeerSnapshot,
  type ReplicaSnapshot,
} from "./observation.ts";
import { declareQueues, type QueueParts } from "./queue-instruments.ts";
import type { ShardObserver } from "./shard-observer.ts";
import { isClosedForWrites } from "../../storage/commands/closure.ts";

/** The state from which a scrape computes its metrics. */
export interface ScrapeState extends NodeSnapshot {
  /** The node's whole `ClusterNode`. To read another of its parts, name that part here. */
  readonly parts: QueueParts & {
    readonly budget: Budget;
    readonly majorities: Majorities;
    readonly meta: MetaShard;
    readonly multiRaft: MultiRaft;
    readonly replicas: { readonly store: DatabaseLogStore };
    readonly usage: Usage;
    readonly watches: WatchService;
  };
  readonly observer: ShardObserver;
  readonly backups: BackupStatus;
}

/** All metrics by the name that the code uses. */
export type Instruments = ReturnType<typeof declareAll>;

/**
 * Declares all metrics of a node, in the order of docs/metrics.md. A metric that shows existing
 * state is `computed`: its entry here is all the code that it needs.
 */
export function declareAll(declare: MetricDeclarations<ScrapeState>) {
  return {
    ...declareProcess(declare),
    ...declareHttp(declare),
    ...declareUsage(declare),
    ...declareKeyValue(declare),
    ...declareQueues(declare),
    ...declareTransactions(declare),
    ...declareLargeValues(declare),
    healthFindings: declare.gauge(
      "health_findings",
      "Findings about the whole cluster, as GET /v1/health on this node lists them. See docs/troubleshooting.md.",
      ["code", "severity"],
    ),
    ...declareReconfigurations(declare),
    ...declareNamespaces(declare),
    ...declareShards(declare),
    ...declareOutages(declare),
    ...declareReplicas(declare),
    ...declareLag(declare),
    ...declareConsensus(declare),
    ...declarePeers(declare),
    ...declareCredentials(declare),
    ...declareSnapshots(declare),
    ...declareStorage(declare),
    ...declareDisk(declare),
    ...declareUpkeep(declare),
    ...declareRing(declare),
    ...declareBackupHistory(declare),
  };
}

function declareProcess(declare: MetricDeclarations<ScrapeState>) {
  return {
    buildInfo: declare.gauge(
      "build_info",
      "Always 1. The labels show the version, the commit and the version of Node.js.",
      ["version", "commit", "node_version"],
    ),
    startReplaySeconds: declare.plainGauge(
      "start_replay_duration_seconds",
      "Duration of the last start, including the verification of the store and the replay of its logs.",
    ),
    tickDelaySeconds: declare.plainHistogram(
      "tick_delay_seconds",
      "Delay of ticks, caused by a blocked event loop or a paused process.",
      [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5],
    ),
    lostLines: declare.counter(
      "log_lost_lines_total",
      "Lines that could not be written, by log: node or audit.",
      ["log"],
    ),
    traceSpans: declare.counter(
      "trace_spans_total",
      "Trace spans by result: exported, failed (the collector refused them or was not reachable).",
      ["result"],
    ),
  };
}

function declareKeyValue(declare: MetricDeclarations<ScrapeState>) {
  return {
    operations: declare.counter("operations_total", "Operations on native keys, by result.", [
      "op",
      "result",
    ]),
    operationSeconds: declare.histogram(
      "operation_duration_seconds",
      "Duration of these operations, including forwarding and retries.",
      requestSeconds,
      ["op", "consistency"],
    ),
    failedOperationSeconds: declare.histogram(
      "failed_operation_duration_seconds",
      "Duration of those among them that failed with an error of the status 5xx.",
      requestSeconds,
      ["op"],
    ),
    valueBytes: declare.histogram(
      "value_size_bytes",
      "Size of the values of puts, except large ones.",
      sizeBytes,
      ["op"],
    ),
    watchers: declare.plainComputed(
      "watchers",
      "Open watches of native keys.",
      ({ parts }) => parts.watches.streamCount,
    ),
    watchEvents: declare.plainComputed(
      "watch_events_total",
      "Changes and records of the current state that were sent to these watches.",
      ({ parts }) => parts.watches.counts.events,
    ),
    watchResets: declare.plainComputed(
      "watch_resets_total",
      "Number of times that a watch had to send the whole current state again.",
      ({ parts }) => parts.watches.counts.resets,
    ),
    expiredKeys: declare.plainCounter(
      "expired_keys_total",
      "Native keys that expired on replicas of this node. Every replica of a shard counts them, even when it replays its log.",
    ),
  };
}

/** Declares the metrics of transactions over several shards. */
function declareTransactions(declare: MetricDeclarations<ScrapeState>) {
  const perReplica = perReplicaOf(declare);
  return {
    transactions: declare.counter(
      "transactions_total",
      "Transactions that this node has coordinated, by outcome: committed, read (without locks), refused (by a condition, fence or value), replayed, aborted, unknown. Writing transactions of one shard need no coordinator.",
      ["outcome"],
    ),
    transactionShards: declare.plainHistogram(
      "transaction_shards",
      "Number of shards of these transactions.",
      [1, 2, 4, 8, 16, 32, 64],
    ),
    transactionConflicts: declare.plainCounter(
      "transaction_conflicts_total",
      "Attempts of these transactions that were given up, because another one was in the way.",
    ),
    transactionSteps: declare.counter(
      "transaction_steps_total",
      "Steps of transactions that this node has sent to shards, by result. They do not count as operations.",
      ["step", "result"],
    ),
    transactionResolutions: declare.counter(
      "transaction_resolutions_total",
      "Transactions that this node has ended because their coordinator had left them open, by outcome: committed, aborted. Several nodes can count the same one.",
      ["outcome"],
    ),
    transactionParts: perReplica(
      "transaction_open_parts",
      "Transactions that have locked keys of the shard, according to its leader.",
      (each) => ledgerOf(each)?.parts.size,
    ),
    transactionDecisions: perReplica(
      "transaction_open_decisions",
      "Commits that the shard keeps until all other shards have applied them, according to its leader.",
      (each) => ledgerOf(each)?.decisions.size,
    ),
    keyLockAgeSeconds: perReplica(
      "key_lock_age_seconds",
      "Age of the oldest key lock of a transaction on the shard, according to its leader. 0 if there is none.",
      (each, { nowMs }) => {
        const parts = ledgerOf(each)?.parts;
        return parts && (nowMs - (parts.values().next().value?.sinceMs ?? nowMs)) / 1000;
      },
    ),
  };
}

function declareLargeValues(declare: MetricDeclarations<ScrapeState>) {
  return {
    largeBytes: declare.counter(
      "large_value_bytes_total",
      "Bytes of large values that clients have sent to this node (in) or read from it (out).",
      ["direction"],
    ),
    largeSteps: declare.counter(
      "large_value_steps_total",
      "Steps for uploads and chunks that this node has sent to shards, by result. They do not count as operations.",
      ["step", "result"],
    ),
    largeCollected: declare.plainCounter(
      "large_values_collected_total",
      "Replaced large values and abandoned uploads whose chunks this node has deleted.",
    ),
    largeSwept: declare.plainCounter(
      "large_value_stray_chunks_total",
      "Chunks that arrived after their upload was collected, and that this node has deleted.",
    ),
    largeLost: declare.plainCounter(
      "large_value_missing_chunks_total",
      "Reads of a stored large value that found a chunk missing, usually after a recovery from a lost majority.",
    ),
  };
}

function declareShards(declare: MetricDeclarations<ScrapeState>) {
  const perReplica = perReplicaOf(declare);
  return {
    shards: declare.computed(
      "shards",
      "Replicas on this node, by role.",
      ["role"],
      ({ replicas }) => countRoles(replicas),
    ),
    shardLeaderlessSeconds: declare.plainHistogram(
      "shard_leaderless_seconds",
      "Duration of periods without a leader as this node saw them, from the last message of the old leader to the first of the new one.",
      outageSeconds,
    ),
    shardLeaderless: declare.computed(
      "shard_leaderless",
      "1 for each shard in use whose leader this node does not know or cannot reach. Other shards have no series.",
      ["shard"],
      ({ map, leaderOf }) =>
        (map?.shards ?? [])
          .filter((shard) => isInUse(shard) && leaderOf(shard.id) === null)
          .map(({ id }) => [id, 1]),
    ),
    haltedEntry: declare.computed(
      "replica_halted_entry",
      "Index of the log entry at which a replica has halted, because it throws an exception. The series lasts as long as the halt, and at least five minutes.",
      ["shard", "command", "error"],
      ({ halts }) =>
        [...halts].map(([shard, it]) => [shard, it.command, it.error, it.index] as const),
    ),
    shardSpareVoters: perReplica(
      "shard_spare_voters",
      "Number of further nodes that may fail before the shard loses its majority, according to its leader. Only for shards with three voters or more.",
      ({ status }, { parts }) => spareVoters(status, parts.multiRaft),
    ),
    shardAvailability: perReplica(
      "shard_availability_ratio",
      "Fraction of the time since the replica opened in which it knew a leader.",
      ({ shard }, { observer, nowMs }) => observer.facts(shard, nowMs).availability,
    ),
    shardUnavailableSeconds: perReplica(
      "shard_unavailable_seconds_total",
      "Time during which the replica knew no leader.",
      ({ shard }, { observer, nowMs }) => observer.facts(shard, nowMs).unavailableSeconds,
    ),
    digestMismatches: declare.counter(
      "digest_mismatches_total",
      "How often this node found replicas of the shard that differ at the same applied index. Must stay 0.",
      ["shard"],
    ),
  };
}

function declareOutages(declare: MetricDeclarations<ScrapeState>) {
  const perShardWhile = (
    name: string,
    help: string,
    holds: (majorities: Majorities, shard: ShardId) => boolean,
  ) =>
    declare.computed(name, help, ["shard"], ({ map, parts }) =>
      (map?.shards ?? [])
        .filter((shard) => isInUse(shard) && holds(parts.majorities, shard.id))
        .map(({ id }) => [id, 1]),
    );
  return {
    shardHalted: perShardWhile(
      "shard_halted",
      "1 for each shard in use that refuses requests, because its replicas have halted. Other shards have no series.",
      (majorities, shard) => majorities.haltOf(shard) !== null,
    ),
    shardStalled: perShardWhile(
      "shard_stalled",
      "1 for each shard in use that refuses writes, because too many of its disks hang. Other shards have no series.",
      (majorities, shard) => majorities.hangingDisks(shard).length > 0,
    ),
    slowestFailoverSeconds: declare.plainComputed(
      "slowest_failover_seconds",
      "Duration of the slowest failover of the last two minutes after which this node led, or 0. Hand-overs do not count.",
      ({ observer, nowMs }) => observer.slowestFailoverMs(nowMs) / 1000,
    ),
  };
}

function declareReplicas(declare: MetricDeclarations<ScrapeState>) {
  const perReplica = perReplicaOf(declare);
  return {
    hasLeader: perReplica(
      "raft_has_leader",
      "1 when the replica knows a leader.",
      ({ status }) => status.leader !== null,
    ),
    isLeader: perReplica(
      "raft_is_leader",
      "1 when the replica leads.",
      ({ role }) => role === "leader",
    ),
    isQuarantined: perReplica(
      "raft_is_quarantined",
      "1 when the replica may not vote, because it lost log entries or differs from the others.",
      ({ status, replica }) => status.isQuarantined || replica.isOutOfService,
    ),
    term: perReplica("raft_term", "The replica's term.", ({ status }) => status.term),
    commitIndex: perReplica(
      "raft_commit_index",
      "Last entry the leader committed.",
      ({ replica }) => replica.raft.groupCommitIndex,
    ),
    appliedIndex: perReplica(
      "raft_applied_index",
      "Last entry applied.",
      ({ replica }) => replica.machine.appliedIndex,
    ),
    lastLogIndex: perReplica(
      "raft_last_log_index",
      "Last entry in the log.",
      ({ status }) => status.lastIndex,
    ),
    logEntries: perReplica(
      "raft_log_entries",
      "Entries in the log that are not compacted.",
      ({ status }) => status.lastIndex - status.compactedIndex,
    ),
    proposalsPending: perReplica(
      "raft_proposals_pending",
      "Proposals that wait for an answer.",
      ({ replica: { proposals } }) => proposals.queuedCount + proposals.waitingCount,
    ),
    keptAnswerBytes: perReplica(
      "kept_answer_bytes",
      "Disk space of the answers that are kept for idempotency keys.",
      (each) => dataOf(each)?.keptAnswerBytes ?? 0,
    ),
    deadlineBytes: perReplica(
      "deadline_bytes",
      "Memory of the deadlines of locks, claims and TTL groups.",
      (each) => dataOf(each)?.deadlineBytes ?? 0,
    ),
    removalLag: perReplica(
      "removal_lag_seconds",
      "Time by which the leader is behind with the removal of keys whose time has ended.",
      (each) => (each.role === "leader" ? (dataOf(each)?.removalLagMs ?? 0) / 1000 : 0),
    ),
  };
}

function declareLag(declare: MetricDeclarations<ScrapeState>) {
  const perReplica = perReplicaOf(declare);
  return {
    followerLagEntries: declare.computed(
      "raft_follower_lag_entries",
      "Log entries that a member is missing, according to its leader.",
      ["shard", "peer"],
      ({ replicas }) =>
        replicas.flatMap(({ shard, status: { progress, lastIndex } }) =>
          [...progress].map(
            ([peer, { matchIndex }]) => [shard, peer, Math.max(0, lastIndex - matchIndex)] as const,
          ),
        ),
    ),
    followerLagBytes: declare.computed(
      "raft_follower_lag_bytes",
      "Estimated size of the committed entries that a member is missing. Absent if some are from before its leader's start.",
      ["shard", "peer"],
      ({ replicas }) =>
        replicas.flatMap((each) =>
          lagBytesOf(each).map(([peer, bytes]) => [each.shard, peer, bytes ?? undefined] as const),
        ),
    ),
    followerLagSeconds: declare.computed(
      "raft_follower_lag_seconds",
      "For how long a member has been missing an entry that its leader had; 0 when it was up to date at the last sample.",
      ["shard", "peer"],
      ({ replicas, observer, nowMs }) =>
        replicas.flatMap(({ shard, status }) =>
          [...observer.sampleLag(shard, status, nowMs)].map(
            ([peer, lagMs]) => [shard, peer, lagMs / 1000] as const,
          ),
        ),
    ),
    leaderLastContactSeconds: perReplica(
      "raft_leader_last_contact_seconds",
      "Time since a follower last received a message from its leader. Absent while the shard is idle.",
      ({ status: { role, isQuiesced, leader } }, { silenceMs }) =>
        role === "follower" && !isQuiesced && leader !== null
          ? silenceMs(leader) / 1000
          : undefined,
    ),
  };
}

function declareConsensus(declare: MetricDeclarations<ScrapeState>) {
  const perReplica = perReplicaOf(declare);
  return {
    unplannedElections: declare.counter(
      "raft_unplanned_elections_total",
      "Elections that the replica has won without a hand-over: at the start, or because the leader had failed or was too slow.",
      ["shard"],
    ),
    leaderChanges: perReplica(
      "raft_leader_changes_total",
      "New leaders seen.",
      ({ shard }, { observer, nowMs }) => observer.facts(shard, nowMs).leaderChanges,
    ),
    electionsWon: declare.plainCounter(
      "raft_elections_won_total",
      "Elections won by replicas of this node, including transferred leaderships.",
    ),
    handOvers: declare.counter(
      "raft_leadership_transfers_total",
      "Leaderships that this node started to hand over, by reason: near (another node is in a preferred zone, or reaches a majority sooner), gather (one node can do the work of all leaders), spread (this node is saturated, and another one has room), chosen (by an operator), leaving (the node stops, is drained or gives up the replica, or its disk hangs or is nearly full), odd (its state differs from the others).",
      ["reason"],
    ),
    proposals: declare.counter(
      "raft_proposals_total",
      "Proposals of this node by result: applied, refused and dropped (certainly not applied), unknown.",
      ["result"],
    ),
    commitSeconds: declare.plainHistogram(
      "raft_commit_duration_seconds",
      "Time from a proposal until it is applied on the leader.",
      requestSeconds,
    ),
    readIndexSeconds: declare.plainHistogram(
      "raft_read_index_duration_seconds",
      "Time until a quorum has confirmed a linearizable read and its index is applied.",
      requestSeconds,
    ),
    readIndexFailures: declare.counter(
      "raft_read_index_failures_total",
      "Attempts to confirm a read with the leader that failed or timed out. The read may still succeed.",
      ["reason"],
    ),
  };
}

function declarePeers(declare: MetricDeclarations<ScrapeState>) {
  const perPeer = (name: string, help: string, read: (peer: PeerSnapshot) => MetricValue) =>
    declare.computed(name, help, ["peer"], ({ peers }) =>
      peers.map((each) => [each.id, read(each)]),
    );
  return {
    peerUp: perPeer(
      "peer_up",
      "1 when the stream to the peer is open.",
      (peer) => peer.isConnected,
    ),
    peerUnstable: perPeer(
      "peer_link_unstable",
      "1 while the link to the peer keeps breaking, stalling or losing packets.",
      (peer) => peer.isUnstable,
    ),
    peerSuspicion: perPeer(
      "peer_suspicion",
      "Phi-accrual suspicion that the peer has failed: 1 means a 10 % chance that it is healthy, 3 means 0.1 %.",
      (peer) => peer.suspicion,
    ),
    peerRoundTripSeconds: declare.histogram(
      "peer_round_trip_seconds",
      "Round-trip time to the peer.",
      requestSeconds,
      ["peer"],
    ),
    peerQueueBytes: perPeer(
      "peer_send_queue_bytes",
      "Bytes queued for the peer.",
      (peer) => peer.queuedBytes,
    ),
    peerFrames: declare.computed(
      "peer_frames_total",
      "Frames exchanged with the peer.",
      ["peer", "direction"],
      ({ peers }) =>
        peers.flatMap((peer) => [
          [peer.id, "sent", peer.sentFrames],
          [peer.id, "received", peer.receivedFrames],
        ]),
    ),
    peerBytes: declare.computed(
      "peer_bytes_total",
      "Bytes exchanged with the peer.",
      ["peer", "direction"],
      ({ peers }) =>
        peers.flatMap((peer) => [
          [peer.id, "sent", peer.sentBytes],
          [peer.id, "received", peer.receivedBytes],
        ]),
    ),
    peerDropped: perPeer(
      "peer_dropped_frames_total",
      "Frames not sent: no connection, or a full queue.",
      (peer) => peer.droppedFrames,
    ),
    peerReconnects: perPeer(
      "peer_stream_restarts_total",
      "Streams to the peer that were opened again.",
      (peer) => peer.reconnects,
    ),
  };
}

function declareCredentials(declare: MetricDeclarations<ScrapeState>) {
  return {
    certificateSeconds: declare.gauge(
      "certificate_remaining_seconds",
      "Time until the certificate for clients or for other nodes expires, or an authority in its chain.",
      ["use"],
    ),
    loginChecks: declare.counter(
      "login_checks_total",
      "Checks of JWTs that were not accepted before, by result: accepted, or the cause of the refusal.",
      ["result"],
    ),
    issuerFetches: declare.counter(
      "issuer_fetches_total",
      "Fetches of the keys of an issuer of JWTs, by result: ok or failed.",
      ["issuer", "result"],
    ),
    peerRefusals: declare.counter(
      "peer_refusals_total",
      "Connections refused on the peer port: certificate (not that of a node of this cluster), secret (no proof of the cluster secret), crowded (too many connections without a certificate or proof yet), identity (not a peer of this node).",
      ["reason"],
    ),
  };
}

function declareSnapshots(declare: MetricDeclarations<ScrapeState>) {
  return {
    snapshots: declare.counter("snapshots_total", "Snapshots sent, received and installed.", [
      "op",
    ]),
    snapshotFailures: declare.counter(
      "snapshot_failures_total",
      "Snapshot transfers that failed.",
      ["op"],
    ),
    snapshotSeconds: declare.histogram(
      "snapshot_duration_seconds",
      "Duration of successful snapshot transfers.",
      outageSeconds,
      ["op"],
    ),
    snapshotBytes: declare.counter(
      "snapshot_bytes_total",
      "Bytes of snapshots sent and received, failed transfers included.",
      ["op"],
    ),
    snapshotPauseSeconds: declare.plainCounter(
      "snapshot_pause_seconds_total",
      "Time for which this node paused the sending of snapshots, because it or the receiver was busy with clients.",
    ),
    revivedShards: declare.plainCounter(
      "recovery_revived_shards_total",
      "Shards that a recovery from a lost majority has restarted on this node.",
    ),
    backupReads: declare.counter(
      "backup_reads_total",
      "Backups that this node has read from the cluster, or has aborted.",
      ["result"],
    ),
    backupReadBytes: declare.plainCounter(
      "backup_read_bytes_total",
      "Bytes of these backups, before compression.",
    ),
    restoreIncomplete: declare.plainComputed(
      "restore_incomplete",
      "1 while clients are refused because the restore of a backup is not complete, as in a standby, otherwise 0.",
      ({ parts }) => isRestoring(parts.meta.restore),
    ),
    writesClosed: declare.plainComputed(
      "writes_closed",
      "1 while a switchover or a promotion has closed the cluster, and it is no standby yet.",
      ({ parts: { meta } }) => isClosedForWrites(meta.closure) && !isRestoring(meta.restore),
    ),
    backupPauseSeconds: declare.plainHistogram(
      "backup_pause_seconds",
      "Time for which this node held back writes, so that a backup shows one moment.",
      outageSeconds,
    ),
    snapshotsInProgress: declare.computed(
      "snapshots_in_progress",
      "Snapshot transfers in progress.",
      ["op"],
      ({ parts: { multiRaft } }) => [
        ["send", multiRaft.snapshots.sendingCount],
        ["receive", multiRaft.snapshots.receivingCount],
      ],
    ),
  };
}

function declareStorage(declare: MetricDeclarations<ScrapeState>) {
  return {
    slowSyncSeconds: declare.plainGauge(
      "storage_slow_sync_seconds",
      "Duration of the latest slow sync while syncs keep being slow or one hangs, and otherwise 0.",
    ),
    syncSeconds: declare.plainHistogram(
      "storage_sync_duration_seconds",
      "Duration of a synced write, which contains the changes of all shards.",
      diskSeconds,
    ),
    batchEntries: declare.plainHistogram(
      "storage_batch_entries",
      "Log entries per synced write.",
      counts,
    ),
    logDiskBytes: declare.plainComputed(
      "log_disk_bytes",
      "Size of the Raft logs on disk, before compression. It grows while a member is away or behind.",
      ({ parts }) => parts.replicas.store.longLog.bytes,
    ),
    logDiskSentEntries: declare.plainCounter(
      "log_disk_sent_entries_total",
      "Log entries that this node has read from disk and sent to members that were far behind.",
    ),
    logDiskSentBytes: declare.plainCounter(
      "log_disk_sent_bytes_total",
      "Size of the log entries that this node has read from disk and sent.",
    ),
    storageErrors: declare.counter(
      "storage_errors_total",
      "Failures of the store by cause. The node stops at the first one.",
      ["code"],
    ),
    damagedReplicas: declare.plainCounter(
      "storage_damaged_replicas_total",
      "Replicas that the last start found damaged on the disk. Other nodes restore them.",
    ),
  };
}

function declareDisk(declare: MetricDeclarations<ScrapeState>) {
  return {
    storageBytes: declare.plainComputed(
      "storage_size_bytes",
      "Size of the data directory, without those of further processes.",
      ({ disk }) => disk?.usedBytes,
    ),
    payloadBytes: declare.computed(
      "storage_payload_bytes",
      "Size of the payload files: live (stored values) or other (garbage, and entries that only the log needs).",
      ["use"],
      ({ disk }) =>
        disk === null
          ? []
          : [
              ["live", disk.payloads.liveBytes],
              ["other", disk.payloads.bytes - disk.payloads.liveBytes],
            ],
    ),
    diskLow: declare.plainComputed(
      "storage_disk_low",
      "1 while the disk is nearly full. The node then leads no shard if another node can.",
      ({ disk }) => disk?.isLow,
    ),
    diskFreeBytes: declare.plainComputed(
      "storage_disk_free_bytes",
      "Free space on the file system of the data directory.",
      ({ disk }) => disk?.freeBytes,
    ),
    diskSizeBytes: declare.plainComputed(
      "storage_disk_size_bytes",
      "Size of the file system of the data directory, or 0 if it reports none.",
      ({ disk }) => disk?.sizeBytes,
    ),
  };
}

function declareUpkeep(declare: MetricDeclarations<ScrapeState>) {
  return {
    scrubbedBytes: declare.plainCounter(
      "storage_scrubbed_bytes_total",
      "Bytes that scrubbing has verified.",
    ),
    scrubPasses: declare.plainCounter(
      "storage_scrub_passes_total",
      "Complete passes of scrubbing over all files.",
    ),
    damagedFiles: declare.plainGauge(
      "storage_damaged_files",
      "Damaged files that scrubbing has found, and whose repair has not begun.",
    ),
    wrongReplicas: declare.plainCounter(
      "storage_wrong_replicas_total",
      "Replicas whose rows did not match their digest.",
    ),
    compactedBytes: declare.counter(
      "storage_compacted_bytes_total",
      "Bytes of tables that were compacted to free space, by cause: deletions or request.",
      ["cause"],
    ),
  };
}

/** Returns a function that declares a metric with one series for each replica on this node. */
function perReplicaOf(declare: MetricDeclarations<ScrapeState>) {
  return (
    name: string,
    help: string,
    read: (each: ReplicaSnapshot, node: ScrapeState) => MetricValue,
  ) =>
    declare.computed(name, help, ["shard"], (node) =>
      node.replicas.map((each) => [each.shard, read(each, node)]),
    );
}

/** Returns the state machine of a replica, if it holds keys. */
function dataOf({ replica: { machine } }: ReplicaSnapshot): KvStateMachine | undefined {
  return machine instanceof KvStateMachine ? machine : undefined;
}

/** Returns the open transactions of a shard, if this replica leads it. */
function ledgerOf(each: ReplicaSnapshot): KvStateMachine["ledger"] | undefined {
  return each.status.role === "leader" ? dataOf(each)?.ledger : undefined;
}

function countRoles(replicas: readonly ReplicaSnapshot[]): ReadonlyMap<string, number> {
  const roles = new Map<string, number>().set("leader", 0).set("follower", 0);
  replicas.forEach(({ role }) => roles.set(role, (roles.get(role) ?? 0) + 1));
  return roles;
}

function spareVoters(status: Status, multiRaft: MultiRaft): number | undefined {
  const { voters } = status.configuration;
  if (status.role !== "leader" || voters.length < 3) {
    return undefined;
  }
  const { peers } = multiRaft;
  const isPresent = (id: NodeId): boolean =>
    id === status.id || (peers.isReachable(id) && status.progress.get(id)?.isQuarantined === false);
  const working = voters.filter((id) => isPresent(id) && !peers.isDiskHanging(id));
  const majority = Math.floor(voters.length / 2) + 1;
  return Math.max(0, working.length - majority);
}
