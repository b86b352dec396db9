import { declareBackupHistory } from "./backup-instruments.ts";
import { counts, diskSeconds, outageSeconds, requestSeconds, sizeBytes } from "./buckets.ts";
import type { Declarations } from "./declarations.ts";
import { declareJobs } from "./job-counts.ts";
import { declareNamespaces } from "./namespace-metrics.ts";

/** All metrics by the name that the code uses. */
export type Instruments = ReturnType<typeof declareAll>;

/** Declares all metrics of a node, each with its name, help text, labels and type. */
export function declareAll(declare: Declarations) {
  return {
    ...declareProcess(declare),
    ...declareHttp(declare),
    ...declareKeyValue(declare),
    ...declareTransactions(declare),
    ...declareLargeValues(declare),
    healthFindings: declare.gauge(
      "health_findings",
      "Findings about the whole cluster, as GET /v1/health on this node lists them. See docs/health.md.",
      ["code", "severity"],
    ),
    ...declareJobs(declare),
    ...declareNamespaces(declare),
    ...declareShards(declare),
    ...declareReplicas(declare),
    ...declareConsensus(declare),
    ...declarePeers(declare),
    ...declareSnapshots(declare),
    ...declareStorage(declare),
    ...declareUpkeep(declare),
    ...declareRing(declare),
    ...declareBackupHistory(declare),
  };
}

function declareProcess(declare: Declarations) {
  return {
    buildInfo: declare.gauge(
      "build_info",
      "Always 1. The labels show the version, the commit and the version of Node.js.",
      ["version", "commit", "node_version"],
    ),
    startReplaySeconds: declare.plainGauge(
      "start_replay_duration_seconds",
      "Duration of opening the store at the last start, including its verification and the replay of its logs.",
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

function declareHttp(declare: Declarations) {
  return {
    httpRequests: declare.counter(
      "http_requests_total",
      "Requests answered. Each part of a combined request counts, too.",
      ["method", "route", "code"],
    ),
    httpRequestSeconds: declare.histogram(
      "http_request_duration_seconds",
      "Time from the headers of a request to the end of its answer.",
      requestSeconds,
      ["method", "route"],
    ),
    etcdRequests: declare.counter(
      "etcd_requests_total",
      "Calls to the etcd ports that have ended, by the status code of gRPC.",
      ["name", "method", "code"],
    ),
    etcdRequestSeconds: declare.histogram(
      "etcd_request_duration_seconds",
      "Duration of the calls to the etcd ports, except streams.",
      requestSeconds,
      ["method"],
    ),
    httpRequestsInFlight: declare.plainGauge("http_requests_in_flight", "Requests in progress."),
    httpRejected: declare.counter(
      "http_rejected_total",
      "Requests refused before processing, by error code: the node has reached a limit, the client lacks the right, or the request is not valid HTTP.",
      ["code"],
    ),
    httpConnectionsCut: declare.counter(
      "http_connections_cut_total",
      "Connections closed because the client did not read its answers (stalled) or sent too many requests ahead (pipelining).",
      ["reason"],
    ),
    heldBytes: declare.gauge(
      "held_bytes",
      "Bytes that the node holds for clients and other nodes: all, and for the one that uses most.",
      ["of"],
    ),
    forwardedRequests: declare.counter(
      "forwarded_requests_total",
      "Operations forwarded to another node, by result.",
      ["peer", "result"],
    ),
    wrongShard: declare.plainCounter(
      "wrong_shard_total",
      "Operations that reached the wrong shard, because the sender had an outdated cluster map.",
    ),
  };
}

function declareKeyValue(declare: Declarations) {
  return {
    operations: declare.counter("operations_total", "Operations on keys, by result.", [
      "op",
      "result",
    ]),
    operationSeconds: declare.histogram(
      "operation_duration_seconds",
      "Duration of operations on keys, including forwarding and retries.",
      requestSeconds,
      ["op", "consistency"],
    ),
    valueBytes: declare.histogram("value_size_bytes", "Size of values.", sizeBytes, ["op"]),
    watchers: declare.plainGauge("watchers", "Open watches."),
    watchEvents: declare.plainCounter(
      "watch_events_total",
      "Changes and records of the current state that were sent to watchers.",
    ),
    watchResets: declare.plainCounter(
      "watch_resets_total",
      "Number of times that a watch had to send the whole current state again.",
    ),
    watchInterruptions: declare.counter(
      "watch_interruptions_total",
      "Deprecated: use flotilla_watch_resets_total, which equals the reason reset. The reason lagged is always 0.",
      ["reason"],
    ),
    expiredKeys: declare.plainCounter(
      "expired_keys_total",
      "Keys that expired on replicas of this node. Every replica of a shard counts them, even when it replays its log.",
    ),
  };
}

/** Declares the metrics of transactions over several shards. */
function declareTransactions(declare: Declarations) {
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
    transactionParts: declare.gauge(
      "transaction_open_parts",
      "Transactions that have locked keys of the shard, according to its leader.",
      ["shard"],
    ),
    transactionDecisions: declare.gauge(
      "transaction_open_decisions",
      "Commits that the shard keeps until all other shards have applied them, according to its leader.",
      ["shard"],
    ),
    keyLockAgeSeconds: declare.gauge(
      "key_lock_age_seconds",
      "Age of the oldest key lock of a transaction on the shard, according to its leader. 0 if there is none.",
      ["shard"],
    ),
  };
}

/** Declares the metrics of large values. */
function declareLargeValues(declare: Declarations) {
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
      "Reads of a stored large value that found a chunk missing. Only a recovery from a lost majority can lose chunks.",
    ),
  };
}

function declareShards(declare: Declarations) {
  return {
    shards: declare.gauge("shards", "Replicas on this node, by role.", ["role"]),
    shardLeaderlessSeconds: declare.plainHistogram(
      "shard_leaderless_seconds",
      "Duration of periods without a leader as this node saw them, from the last message of the old leader to the first of the new one.",
      outageSeconds,
    ),
    shardLeaderless: declare.gauge(
      "shard_leaderless",
      "1 for each shard of the cluster whose leader this node does not know or cannot reach. Other shards have no series.",
      ["shard"],
    ),
    shardSpareVoters: declare.gauge(
      "shard_spare_voters",
      "Number of further nodes that may fail before the shard loses its majority, according to its leader. Only for shards with three replicas or more.",
      ["shard"],
    ),
    shardAvailability: declare.gauge(
      "shard_availability_ratio",
      "Fraction of the time since the replica opened in which it knew a leader.",
      ["shard"],
    ),
    shardUnavailableSeconds: declare.counter(
      "shard_unavailable_seconds_total",
      "Time during which the replica knew no leader.",
      ["shard"],
    ),
    digestMismatches: declare.counter(
      "digest_mismatches_total",
      "How often this node found replicas of the shard that differ at the same applied index. Must stay 0.",
      ["shard"],
    ),
  };
}

function declareReplicas(declare: Declarations) {
  return {
    hasLeader: declare.gauge("raft_has_leader", "1 when the replica knows a leader.", ["shard"]),
    isLeader: declare.gauge("raft_is_leader", "1 when the replica leads.", ["shard"]),
    isQuarantined: declare.gauge(
      "raft_is_quarantined",
      "1 when the replica may not vote, because it lost log entries or differs from the others.",
      ["shard"],
    ),
    term: declare.gauge("raft_term", "The replica's term.", ["shard"]),
    commitIndex: declare.gauge("raft_commit_index", "Last entry the leader committed.", ["shard"]),
    appliedIndex: declare.gauge("raft_applied_index", "Last entry applied.", ["shard"]),
    lastLogIndex: declare.gauge("raft_last_log_index", "Last entry in the log.", ["shard"]),
    logEntries: declare.gauge("raft_log_entries", "Entries in the log that are not compacted.", [
      "shard",
    ]),
    proposalsPending: declare.gauge(
      "raft_proposals_pending",
      "Proposals that wait for an answer.",
      ["shard"],
    ),
    keptAnswerBytes: declare.gauge(
      "kept_answer_bytes",
      "Disk space of the answers that are kept for idempotency keys.",
      ["shard"],
    ),
    deadlineBytes: declare.gauge(
      "deadline_bytes",
      "Memory of the deadlines of keys, locks and TTL groups.",
      ["shard"],
    ),
    followerLagEntries: declare.gauge(
      "raft_follower_lag_entries",
      "Log entries that a member is missing, according to its leader.",
      ["shard", "peer"],
    ),
    followerLagSeconds: declare.gauge(
      "raft_follower_lag_seconds",
      "For how long a member has been missing an entry that its leader had; 0 when it was up to date at the last sample.",
      ["shard", "peer"],
    ),
    leaderLastContactSeconds: declare.gauge(
      "raft_leader_last_contact_seconds",
      "Time since a follower last received a message from its leader.",
      ["shard"],
    ),
  };
}

function declareConsensus(declare: Declarations) {
  return {
    unplannedElections: declare.counter(
      "raft_unplanned_elections_total",
      "Elections that the replica has won without a hand-over: at the start, or because the leader had failed or was too slow.",
      ["shard"],
    ),
    leaderChanges: declare.counter("raft_leader_changes_total", "New leaders seen.", ["shard"]),
    electionsWon: declare.plainCounter(
      "raft_elections_won_total",
      "Elections won by replicas of this node, including transferred leaderships.",
    ),
    handOvers: declare.counter(
      "raft_leadership_transfers_total",
      "Leaderships that this node started to hand over, by reason: near (another node is in a preferred zone, or reaches a majority sooner), gather (one node can do the work of all leaders), spread (this node is saturated, and another one has room), chosen (by an operator), leaving (the node stops or is drained, or its disk hangs or is nearly full), odd (its state differs from the others).",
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
      "Linearizable reads that no leader confirmed in time.",
      ["reason"],
    ),
  };
}

function declarePeers(declare: Declarations) {
  return {
    peerUp: declare.gauge("peer_up", "1 when the stream to the peer is open.", ["peer"]),
    peerSuspicion: declare.gauge(
      "peer_suspicion",
      "Phi-accrual suspicion that the peer has failed: 1 means a 10 % chance that it is healthy, 3 means 0.1 %.",
      ["peer"],
    ),
    peerRoundTripSeconds: declare.histogram(
      "peer_round_trip_seconds",
      "Round-trip time to the peer.",
      requestSeconds,
      ["peer"],
    ),
    peerQueueBytes: declare.gauge("peer_send_queue_bytes", "Bytes queued for the peer.", ["peer"]),
    peerFrames: declare.counter("peer_frames_total", "Frames exchanged with the peer.", [
      "peer",
      "direction",
    ]),
    peerBytes: declare.counter("peer_bytes_total", "Bytes exchanged with the peer.", [
      "peer",
      "direction",
    ]),
    peerDropped: declare.counter(
      "peer_dropped_frames_total",
      "Frames not sent: no connection, or a full queue.",
      ["peer"],
    ),
    certificateSeconds: declare.gauge(
      "certificate_remaining_seconds",
      "Time until the certificate for clients or for other nodes expires, or an authority in its chain.",
      ["use"],
    ),
    peerRefusals: declare.counter(
      "peer_refusals_total",
      "Connections refused on the peer port: certificate (not that of a node of this cluster), secret (no proof of the cluster secret), crowded (too many connections without a certificate or proof yet), identity (not a peer of this node).",
      ["reason"],
    ),
    peerReconnects: declare.counter(
      "peer_stream_restarts_total",
      "Streams to the peer that were opened again.",
      ["peer"],
    ),
  };
}

function declareSnapshots(declare: Declarations) {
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
      "Backups that this node was asked to read from the cluster.",
      ["result"],
    ),
    backupReadBytes: declare.plainCounter(
      "backup_read_bytes_total",
      "Bytes of these backups, before compression.",
    ),
    restoreIncomplete: declare.plainGauge(
      "restore_incomplete",
      "1 while clients are refused because the restore of a backup is not complete, otherwise 0.",
    ),
    backupPauseSeconds: declare.plainHistogram(
      "backup_pause_seconds",
      "Time for which this node held back writes, so that a backup shows one moment.",
      outageSeconds,
    ),
    snapshotsInProgress: declare.gauge("snapshots_in_progress", "Snapshot transfers in progress.", [
      "op",
    ]),
  };
}

function declareStorage(declare: Declarations) {
  return {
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
    logDiskBytes: declare.plainGauge(
      "log_disk_bytes",
      "Size of the Raft logs on disk, before compression. It grows while a member is away or behind.",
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
    storageBytes: declare.plainGauge("storage_size_bytes", "Size of the data directory."),
    payloadBytes: declare.gauge(
      "storage_payload_bytes",
      "Size of the payload files: live (stored values) or other (garbage, and entries that only the log needs).",
      ["use"],
    ),
    diskLow: declare.plainGauge(
      "storage_disk_low",
      "1 while the disk is nearly full. The node then leads no shard if another node can.",
    ),
    diskFreeBytes: declare.plainGauge(
      "storage_disk_free_bytes",
      "Free space on the file system of the data directory.",
    ),
    diskSizeBytes: declare.plainGauge(
      "storage_disk_size_bytes",
      "Size of the file system of the data directory, or 0 if it reports none.",
    ),
  };
}

function declareUpkeep(declare: Declarations) {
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
    compactedBytes: declare.counter(
      "storage_compacted_bytes_total",
      "Bytes of tables that were compacted to free space, by cause: deletions or request.",
      ["cause"],
    ),
  };
}

function declareRing(declare: Declarations) {
  return {
    clusterMembers: declare.gauge(
      "cluster_members",
      "Nodes in the cluster map, by connection state.",
      ["state"],
    ),
    clusterVoters: declare.gauge(
      "cluster_voters",
      "Nodes in the cluster map that are not readers, by connection state.",
      ["state"],
    ),
    featureLevel: declare.plainGauge(
      "feature_level",
      "Feature level of the cluster. It rises when every node runs the new release.",
    ),
    ringEpoch: declare.plainGauge("ring_epoch", "Epoch of the cluster map that this node uses."),
    nodeRole: declare.gauge("node_role", "1 for the role of this node, voter or reader.", ["role"]),
    stalenessSeconds: declare.plainGauge(
      "staleness_seconds",
      "Age of the oldest replica on this node. +Inf if one has not caught up since the start.",
    ),
    ringOwnership: declare.gauge(
      "ring_ownership_ratio",
      "Fraction of the key space that the node leads.",
      ["node"],
    ),
  };
}
