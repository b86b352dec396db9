# A critical alert means that requests fail or data is in danger, now or within hours. A warning
# leaves more time. docs/troubleshooting.md says what to do about each alert. The files *_test.yml
# have unit tests.
#
# Every node serves that page, and `runbook` links to it. Set the external label flotilla_url of
# Prometheus to a URL at which your browser reaches the nodes, without a final slash.
#
# The labels job, namespace and cluster together identify a cluster, so every `by` and `on` names
# all three. Only job must exist.
groups:
  - name: flotilla-alerts
    rules:
      # The other nodes also miss a node whose target has vanished, but not one that was removed.
      - alert: FlotillaNodeDown
        expr: >-
          (flotilla:up == 0 or on (job, namespace, cluster, instance) flotilla:peer_up:max == 0) unless on (job, namespace, cluster, instance) (flotilla:up == 1 or flotilla:peer_up:max == 1)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Prometheus cannot scrape the node. FlotillaQuorumAtRisk lists the shards that cannot lose another replica."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillanodedown'
      - alert: FlotillaQuorumAtRisk
        expr: min by (job, namespace, cluster, shard) (flotilla_shard_spare_voters) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Shard {{ $labels.shard }} cannot lose another replica"
          description: "A majority of its replicas works, but no more. If another one fails, the shard accepts neither writes nor linearizable reads."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaquorumatrisk'
      # If no node can be scraped, the last report stays valid.
      - alert: FlotillaQuorumLost
        expr: last_over_time(flotilla:connected_nodes:ratio[1d]) <= 0.5
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "No node reaches a majority of the nodes"
          description: "{{ $value | humanizePercentage }} of the nodes are connected. Shards without a majority accept neither writes nor linearizable reads until nodes return. Nothing that was acknowledged is lost."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaquorumlost'
      # Prometheus cannot tell a cluster that is down from one that refuses its token.
      - alert: FlotillaClusterUnreachable
        expr: >-
          (count by (job, namespace, cluster) (flotilla:up) or flotilla:last_scrape:timestamp_seconds) unless on (job, namespace, cluster) flotilla:up == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus cannot scrape any node"
          description: "All nodes are down, or Prometheus has a wrong token, a wrong certificate or no targets. Meanwhile, other alerts cannot see new faults."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaclusterunreachable'
      - alert: FlotillaScrapeFailing
        expr: >-
          max by (job, namespace, cluster) (flotilla_cluster_members{state="connected"}) - count by (job, namespace, cluster) (flotilla:up == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape nodes that run"
          description: "{{ $value }} nodes are connected to the others, but deliver no metrics."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillascrapefailing'
      # Fires only if every node that answers reports that the shard has no leader, because an
      # isolated node knows no leaders.
      - alert: FlotillaShardWithoutLeader
        expr: >-
          count by (job, namespace, cluster, shard) (flotilla_shard_leaderless == 1) >= on (job, namespace, cluster) group_left () count by (job, namespace, cluster) (flotilla:up == 1)
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "Shard {{ $labels.shard }} has no leader"
          description: "No node knows a leader of the shard, so it accepts neither writes nor linearizable reads. Usually a majority of its replicas is down or cut off."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillashardwithoutleader'
      # Leaders that hand over, as in a restart, a move or a drain, do not count.
      - alert: FlotillaLeaderFlapping
        expr: sum by (job, namespace, cluster, shard) (increase(flotilla_raft_unplanned_elections_total[15m])) > 4
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Shard {{ $labels.shard }} changes its leader repeatedly"
          description: "{{ $value | humanize }} unplanned elections within 15 minutes. Look at the event loop's delay, disk sync times and round trips."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaleaderflapping'
      - alert: FlotillaFailoverSlow
        # Counts outages from 3 to 10 seconds. Longer outages are usually caused by the loss of a
        # majority, for which FlotillaQuorumLost fires. The histogram also counts a node that was
        # cut off, so a new leader must confirm it.
        expr: >-
          sum by (job, namespace, cluster) (increase(flotilla_shard_leaderless_seconds_bucket{le=~"10(.0)?"}[15m])) - sum by (job, namespace, cluster) (increase(flotilla_shard_leaderless_seconds_bucket{le=~"3(.0)?"}[15m])) > 1
          unless on (job, namespace, cluster) max by (job, namespace, cluster) (max_over_time(flotilla_slowest_failover_seconds[15m])) <= 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Failovers are slow"
          description: "Within 15 minutes, {{ $value | humanize }} times a shard had no leader for 3 to 10 seconds, summed over its replicas."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillafailoverslow'
      - alert: FlotillaDigestMismatch
        expr: sum by (job, namespace, cluster, shard) (increase(flotilla_digest_mismatches_total[1h])) > 0
        labels:
          severity: critical
        annotations:
          summary: "Replicas of shard {{ $labels.shard }} differ"
          description: "Replicas of the shard have different states at the same log index. If a majority agrees, the log lists the other replicas. They stop serving requests, and a copy of the majority's state replaces them."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotilladigestmismatch'
      - alert: FlotillaReplicaQuarantined
        expr: flotilla_raft_is_quarantined == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A replica of shard {{ $labels.shard }} on {{ $labels.instance }} may not vote"
          description: "It lost log entries or differs from the others, and waits for a snapshot from its leader. It should be back within minutes."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillareplicaquarantined'
      - alert: FlotillaDiskDamaged
        # After scrubbing has found damage, a node starts again within the same process.
        expr: >-
          (flotilla_storage_damaged_replicas_total > 0 and on (job, namespace, cluster, instance) time() - process_start_time_seconds < 3600)
          or (flotilla_storage_damaged_replicas_total > flotilla_storage_damaged_replicas_total offset 1h)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found damage on its disk"
          description: "{{ $value }} replicas did not match their checksums when the node started. The node restores them from the other nodes. Its disk or memory may be failing."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotilladiskdamaged'
      - alert: FlotillaRepairBlocked
        expr: flotilla_storage_damaged_files > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has a damaged file that other nodes cannot restore now"
          description: "The node keeps running, because a shard would lose its majority without it. It forwards or refuses requests for the damaged keys."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillarepairblocked'
      - alert: FlotillaWrongRows
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="wrong_rows"}) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The rows of a replica are not what was written"
          description: "Deleted keys or old values may be back, and no right replica has replaced them yet. Backups of the shard fail if it has none."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillawrongrows'
      - alert: FlotillaReplicaHalted
        expr: flotilla_replica_halted_entry > 0
        labels:
          severity: critical
        annotations:
          summary: "A bug has halted the replica of shard {{ $labels.shard }} on {{ $labels.instance }}"
          description: 'Entry {{ $value | printf "%.0f" }} ({{ $labels.command }}) throws "{{ $labels.error }}". If all voters have halted, the shard refuses requests.'
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillareplicahalted'
      - alert: FlotillaFollowerLagging
        # Ignores nodes that no other node can reach. FlotillaNodeDown covers them. Also
        # ignores nodes that receive replicas for a job.
        expr: >-
          max by (job, namespace, cluster, shard, peer) (flotilla_raft_follower_lag_seconds) > 30 and on (job, namespace, cluster, peer) max by (job, namespace, cluster, peer) (flotilla_peer_up) == 1
          unless on (job, namespace, cluster, peer) (label_replace(flotilla_snapshots_in_progress{op="receive"} > 0, "peer", "$1", "instance", "(.*)") and on (job, namespace, cluster) flotilla_jobs{state="active"} > 0)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.peer }} is behind in shard {{ $labels.shard }}"
          description: "The replica lacks entries that its leader has had for {{ $value | humanizeDuration }}. Until it catches up, the loss of another node can stop the shard."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillafollowerlagging'
      - alert: FlotillaApplyLagging
        expr: flotilla_raft_commit_index - flotilla_raft_applied_index > 5000
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} applies shard {{ $labels.shard }} too slowly"
          description: "{{ $value }} committed entries are not applied."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaapplylagging'
      - alert: FlotillaSyncSlow
        expr: flotilla:sync_seconds:p99_5m > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow"
          description: "A synced write takes {{ $value | humanizeDuration }} (p99). Every write waits for it on a majority."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillasyncslow'
      - alert: FlotillaCommitSlow
        expr: flotilla:commit_seconds:p99_5m > 0.25
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Writes led by {{ $labels.instance }} are slow"
          description: "A write takes {{ $value | humanizeDuration }} (p99) from its proposal to its commit."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillacommitslow'
      - alert: FlotillaDiskFilling
        expr: >-
          flotilla_storage_disk_free_bytes / flotilla_storage_disk_size_bytes < 0.2 unless on (job, namespace, cluster, instance) flotilla_storage_disk_low == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} free"
          description: "A node with a nearly full disk refuses writes that need more space. Free some space or add nodes."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotilladiskfilling'
      - alert: FlotillaDiskFullSoon
        expr: >-
          predict_linear(flotilla_storage_disk_free_bytes[1h], 4 * 3600) < 0 unless on (job, namespace, cluster, instance) flotilla_storage_disk_low == 1
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 4 hours"
          description: "Estimated from the growth in the last hour."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotilladiskfullsoon'
      - alert: FlotillaDiskFull
        expr: flotilla_storage_disk_low == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "Other nodes take over its leaderships if they can. If most replicas of a shard are on nearly full disks, the shard refuses writes that need more space, with status 507."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotilladiskfull'
      - alert: FlotillaErrors
        # On a quiet cluster, a single error is more than a percent.
        expr: >-
          flotilla:http_errors:ratio_rate5m > 0.01 and on (job, namespace, cluster)
          sum by (job, namespace, cluster) (increase(flotilla_http_requests_total{code=~"5..",route!~"/livez|/readyz"}[5m])) >= 5
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail"
          description: "Answers with 5xx: no leader, overload, or an unknown outcome."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaerrors'
      - alert: FlotillaEventLoopBlocked
        expr: histogram_quantile(0.99, sum by (job, namespace, cluster, instance, le) (rate(flotilla_tick_delay_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} stalls"
          description: "Ticks run {{ $value | humanizeDuration }} late (p99): too little CPU, swapping, or long garbage collections. Stalls cause elections."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaeventloopblocked'
      - alert: FlotillaPeerUnreachable
        # Fires only if another node can reach the peer. Otherwise, the peer is down.
        expr: flotilla_peer_up == 0 and on (job, namespace, cluster, peer) max by (job, namespace, cluster, peer) (flotilla_peer_up) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.peer }}"
          description: "The stream between the two nodes is down although both may answer clients."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillapeerunreachable'
      - alert: FlotillaRestarting
        expr: changes(process_start_time_seconds[15m]) > 2 and on (job, namespace, cluster, instance) flotilla:up
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} restarts repeatedly"
          description: "{{ $value }} starts within 15 minutes. Its log says why it stopped."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillarestarting'
      # A receiver refuses snapshots until it knows of a move, and while it is busy with others.
      - alert: FlotillaSnapshotsFailing
        expr: >-
          increase(flotilla_snapshot_failures_total[15m]) > 3 unless increase(flotilla_snapshots_total[15m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Snapshots fail on {{ $labels.instance }}"
          description: "{{ $value | humanize }} attempts to {{ $labels.op }} a snapshot failed in 15 minutes, and none succeeded. A replica that needs one cannot catch up."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillasnapshotsfailing'
      - alert: FlotillaCertificateExpiring
        expr: flotilla_certificate_remaining_seconds < 14 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "After that, {{ $labels.use }} refuse connections to this node."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillacertificateexpiring'
      - alert: FlotillaJobWaiting
        expr: max by (job, namespace, cluster) (flotilla_jobs{state="waiting"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A change of the cluster does not progress"
          description: "{{ $value }} jobs wait for something, for example for a node that can take replicas. GET /v1/jobs says what is missing."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillajobwaiting'
      # A refused move is tried again and again, so FlotillaJobWaiting can miss it.
      - alert: FlotillaArcMoveStalled
        expr: >-
          max by (job, namespace, cluster) (flotilla_job_arc_moves{state="open"}) > 0 unless on (job, namespace, cluster) changes(flotilla_job_arc_moves{state="done"}[5m]) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "No arc move has ended for an hour"
          description: "A job that adds or removes shards has {{ $value }} arc moves left. `flotilla jobs` shows what it waits for."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaarcmovestalled'
      # Scrapes can meet the short pauses of several moves in a row.
      - alert: FlotillaKeysBetweenShards
        expr: >-
          max by (job, namespace, cluster) (flotilla_arc_move_released) > 0 unless on (job, namespace, cluster) changes(flotilla_job_arc_moves{state="done"}[1m]) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Keys have left their shard, and the new one does not serve them"
          description: "Requests for these keys fail with key_moving. `flotilla jobs` shows what the move waits for."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillakeysbetweenshards'
      - alert: FlotillaShardsRecommended
        expr: max by (job, namespace, cluster) (flotilla_recommended_new_shards) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The shards are too large, or too few for the nodes"
          description: "Run `flotilla shards add {{ $value }}`. `flotilla status` shows the reason."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillashardsrecommended'
      - alert: FlotillaNamespaceFull
        expr: max by (job, namespace, cluster, name) (flotilla_namespace_used_bytes / flotilla_namespace_quota_bytes) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The namespace {{ $labels.name }} uses {{ $value | humanizePercentage }} of its quota"
          description: "At 100% it refuses puts and new leases. Raise its quota, shorten its history, or delete keys."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillanamespacefull'
      # While all shards work, a transaction keeps its key locks for about ten seconds at most.
      - alert: FlotillaKeysLocked
        expr: max by (job, namespace, cluster, shard) (flotilla_key_lock_age_seconds) > 30
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Keys of shard {{ $labels.shard }} stay locked"
          description: "A transaction has been open for {{ $value | humanizeDuration }}. Requests for its keys fail with key_locked."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillakeyslocked'
      - alert: FlotillaRequestsDenied
        expr: sum by (job, namespace, cluster) (rate(flotilla_http_rejected_total{code=~"unauthenticated|forbidden"}[5m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Clients are denied access"
          description: "{{ $value | humanize }} requests per second lack a valid token or a permission. A client has an expired token, or somebody tries to get unauthorized access."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillarequestsdenied'
      # `unless` makes both alerts fire without any age, too: then no backup has ever succeeded.
      - alert: FlotillaBackupOverdue
        expr: >-
          max by (job, namespace, cluster) (flotilla_backup_interval_seconds) > 0 unless min by (job, namespace, cluster) (flotilla_backup_age_seconds{kind="scheduled"}) < 1.5 * max by (job, namespace, cluster) (flotilla_backup_interval_seconds) unless max by (job, namespace, cluster) (flotilla_health_findings{code="standby"}) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "No verified backup for too long"
          description: "A backup is due every {{ $value | humanizeDuration }}, but none has succeeded in time. `flotilla status` shows the last failure."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillabackupoverdue'
      - alert: FlotillaBackupMissing
        expr: >-
          max by (job, namespace, cluster) (flotilla_backup_interval_seconds) == 0 unless min by (job, namespace, cluster) (flotilla_backup_age_seconds) < 2 * 86400 unless max by (job, namespace, cluster) (flotilla_health_findings{code="standby"}) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The cluster has no schedule and no recent backup"
          description: "Set --backup-target, or run `flotilla backup` every day."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillabackupmissing'
      # These alerts follow findings of docs/troubleshooting.md that no alert above covers.
      - alert: FlotillaClusterSplit
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="cluster_split"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "A recovery has split the cluster"
          description: "Two sides run with different data. `flotilla status` names them."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaclustersplit'
      - alert: FlotillaReplicasMissing
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="replicas_missing"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Shards have fewer replicas than they should"
          description: "`flotilla status` names the shards and the next step."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillareplicasmissing'
      - alert: FlotillaPeriodicWorkFailing
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="periodic_work_failing"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A bug keeps some keys, locks or delays from ending"
          description: "`flotilla status` names the shard and the node whose log has the exception."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaperiodicworkfailing'
      - alert: FlotillaProcessMissing
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="process_missing"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A new process has not joined the cluster"
          description: "`flotilla status` names it, and the log of its machine says why."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaprocessmissing'
      # A cluster on one machine has this risk by design.
      - alert: FlotillaMachineRisk
        expr: |
          max by (job, namespace, cluster) (flotilla_health_findings{code="machine_risk"}) > 0
          and max by (job, namespace, cluster) (flotilla_cluster_machines) > 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The loss of one machine would stop shards"
          description: "`flotilla status` names the machine and the shards."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillamachinerisk'
      - alert: FlotillaWritesRefused
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="writes_refused"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Shards refuse writes, because disks are nearly full"
          description: "`flotilla status` says how much space each node needs."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillawritesrefused'
      - alert: FlotillaWritesStalled
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="writes_stalled"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Shards store no writes, because disks hang"
          description: "`flotilla status` names the nodes."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillawritesstalled'
      - alert: FlotillaLimitReached
        expr: max by (job, namespace, cluster) (max_over_time(flotilla_health_findings{code="limit_reached"}[1m])) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Requests keep being refused at a limit"
          description: "`flotilla status` names the limit and the next step."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillalimitreached'
      - alert: FlotillaRestoreIncomplete
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="restore_incomplete"}) > 0
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: "A restore has not ended"
          description: "No key can be used until it ends or is abandoned."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillarestoreincomplete'
      - alert: FlotillaWritesClosed
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="writes_closed"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A switchover or a promotion has closed the cluster"
          description: "`flotilla status` names the next step."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillawritesclosed'
      - alert: FlotillaStandbyPromoted
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="standby_promoted"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A promotion has not closed its source"
          description: "Both clusters may take writes."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillastandbypromoted'
      - alert: FlotillaContinuousBackupBehind
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="continuous_backup_behind"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Continuous backup does not advance"
          description: "The latest changes cannot be restored. `flotilla status` names the reason."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillacontinuousbackupbehind'
      - alert: FlotillaStandbyBehind
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="standby_behind"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The standby has no recent whole state"
          description: "Read the output of `flotilla restore TARGET --follow`, and check the source."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillastandbybehind'
      - alert: FlotillaStandbyStalled
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="standby_stalled"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Nothing keeps the standby up to date"
          description: "Run `flotilla restore TARGET --follow` again, or read its output."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillastandbystalled'
      - alert: FlotillaNamespaceLoading
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="namespace_loading"}) > 0
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: "A restore or an import into a namespace has not ended"
          description: "The namespace refuses clients. `flotilla status` names it."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillanamespaceloading'
      - alert: FlotillaNodeStarting
        expr: max by (job, namespace, cluster, instance) (flotilla_health_findings{code="node_starting"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not founded or joined a cluster"
          description: "The node serves no key. Its log says what it waits for."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillanodestarting'
      - alert: FlotillaAuditLinesLost
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="audit_lines_lost"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "An audit log has a gap"
          description: "A node could not write some lines. `flotilla status` names it."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaauditlineslost'
      - alert: FlotillaLinkUnstable
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="link_unstable"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A link between nodes keeps breaking or losing packets"
          description: "`flotilla status` names the nodes."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillalinkunstable'
      - alert: FlotillaDiskSlow
        expr: max by (job, namespace, cluster) (flotilla_health_findings{code="disk_slow"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Syncs of a node take a quarter of a second or more"
          description: "`flotilla status` names the node."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotilladiskslow'
      - alert: FlotillaReplicationImpaired
        # FlotillaPeerUnreachable and FlotillaFollowerLagging fire earlier, for some causes.
        expr: max by (job, namespace, cluster, code) (flotilla_health_findings{code=~"nodes_disagree|replicas_behind"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The finding {{ $labels.code }} has lasted for 15 minutes"
          description: "`flotilla status` names the nodes and the next step."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillareplicationimpaired'
      - alert: FlotillaQueueStalled
        # The series moves to another node with the leader of shard 0, and its accuracy can change.
        expr: max by (job, namespace, cluster, queue) (flotilla_queue_oldest_waiting_seconds) > 900
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A job has waited in {{ $labels.queue }} for more than 15 minutes"
          description: "The queue has no workers, or too few."
          runbook: '{{ or $externalLabels.flotilla_url "http://localhost:8080" | reReplaceAll "/$" "" }}/docs/troubleshooting.md#flotillaqueuestalled'
