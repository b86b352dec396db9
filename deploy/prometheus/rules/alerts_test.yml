# promtool test rules *_test.yml. Three nodes, one sample every 15 s.
rule_files: [recording.yml, alerts.yml]
group_eval_order: [flotilla-recording, flotilla-availability, flotilla-alerts]
evaluation_interval: 15s

tests:
  - name: The link to a remedy begins with the external label flotilla_url, less its final slash
    interval: 1m
    external_labels: { flotilla_url: "https://kv.example.org/" }
    input_series:
      - { series: 'flotilla_health_findings{job="kv",code="cluster_split"}', values: "1x2" }
    alert_rule_test:
      - alertname: FlotillaClusterSplit
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: kv }
            exp_annotations:
              summary: A recovery has split the cluster
              description: Two sides run with different data. `flotilla status` names them.
              runbook: https://kv.example.org/docs/troubleshooting.md#flotillaclustersplit

  - name: Probes neither count as failed requests, nor hide them
    interval: 1m
    input_series:
      - series: 'flotilla_http_requests_total{job="good",route="/v1/kv/*",code="200"}'
        values: "0+60x10"
      - series: 'flotilla_http_requests_total{job="good",route="/readyz",code="503"}'
        values: "0+60x10"
      - series: 'flotilla_http_requests_total{job="good",route="/livez",code="503"}'
        values: "0+60x10"
      - series: 'flotilla_http_requests_total{job="bad",route="/v1/kv/*",code="503"}'
        values: "0+60x10"
      - series: 'flotilla_http_requests_total{job="bad",route="/readyz",code="200"}'
        values: "0+6000x10"
    promql_expr_test:
      - expr: flotilla:http_errors:ratio_rate5m
        eval_time: 10m
        exp_samples:
          - { labels: 'flotilla:http_errors:ratio_rate5m{job="good"}', value: 0 }
          - { labels: 'flotilla:http_errors:ratio_rate5m{job="bad"}', value: 1 }

  - name: One failed request of a quiet cluster raises nothing, but steady failures do
    interval: 1m
    input_series:
      - series: 'flotilla_http_requests_total{job="once",route="/metrics",code="200"}'
        values: "0+12x10"
      - series: 'flotilla_http_requests_total{job="once",route="/v1/kv/*",code="503"}'
        values: "1x5 2x5"
      - series: 'flotilla_http_requests_total{job="steady",route="/v1/kv/*",code="503"}'
        values: "0+2x10"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="FlotillaErrors",alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - { labels: '{job="steady"}', value: 1 }

  - name: A cluster that works raises nothing
    interval: 15s
    input_series:
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x500" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x500" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x500" }
      # A target of another program, which is not a node.
      - { series: 'up{job="kv",instance="other"}', values: "0x500" }
      - { series: 'up{job="kv",instance="n1"}', values: "1x80" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x80" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x80" }
      - { series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}', values: "1x80" }
      - { series: 'flotilla_raft_is_leader{job="kv",instance="n1",shard="1"}', values: "1x80" }
      - { series: 'flotilla_raft_is_leader{job="kv",instance="n2",shard="1"}', values: "0x80" }
      - { series: 'flotilla_raft_is_leader{job="kv",instance="n3",shard="1"}', values: "0x80" }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n2"}', values: "1x80" }
      - {
          series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}',
          values: "0.3x80",
        }
      - {
          series: 'flotilla_http_requests_total{job="kv",instance="n1",method="PUT",route="/v1/kv/*",code="200"}',
          values: "0+1500x80",
        }
    promql_expr_test:
      - expr: flotilla:availability:ratio_rate5m
        eval_time: 10m
        exp_samples: [{ labels: 'flotilla:availability:ratio_rate5m{job="kv"}', value: 1 }]
      - expr: flotilla:http_errors:ratio_rate5m
        eval_time: 10m
        exp_samples: [{ labels: 'flotilla:http_errors:ratio_rate5m{job="kv"}', value: 0 }]
      - expr: count(ALERTS) or vector(0)
        eval_time: 15m
        exp_samples: [{ labels: "{}", value: 0 }]

  - name: One lost node warns, and names the shards that cannot lose another replica
    interval: 15s
    input_series:
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x500" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x500" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x8" }
      - { series: 'up{job="kv",instance="n1"}', values: "1x40" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x40" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x8 0x31" }
      - {
          series: 'flotilla_shard_spare_voters{job="kv",instance="n1",shard="1"}',
          values: "1x8 0x31",
        }
      - { series: 'flotilla_shard_spare_voters{job="kv",instance="n1",shard="2"}', values: "1x40" }
    alert_rule_test:
      - { alertname: FlotillaNodeDown, eval_time: 2m, exp_alerts: [] }
      - alertname: FlotillaNodeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, job: kv, instance: n3 }
            exp_annotations:
              summary: n3 does not answer
              description: Prometheus cannot scrape the node. FlotillaQuorumAtRisk lists the shards that cannot lose another replica.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillanodedown
      - alertname: FlotillaQuorumAtRisk
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: kv, shard: "1" }
            exp_annotations:
              summary: Shard 1 cannot lose another replica
              description: A majority of its replicas works, but no more. If another one fails, the shard accepts neither writes nor linearizable reads.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillaquorumatrisk
      - { alertname: FlotillaQuorumLost, eval_time: 5m, exp_alerts: [] }

  - name: A rolling restart raises nothing
    interval: 15s
    input_series:
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x500" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x500" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x500" }
      - { series: 'up{job="kv",instance="n1"}', values: "1x8 0x2 1x30" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x12 0x2 1x26" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x16 0x2 1x22" }
      - {
          series: 'flotilla_shard_spare_voters{job="kv",instance="n1",shard="1"}',
          values: "1x8 _x2 1x1 0x2 1x1 0x2 1x22",
        }
    promql_expr_test:
      - expr: count(count_over_time(ALERTS{alertstate="firing"}[9m])) or vector(0)
        eval_time: 9m
        exp_samples: [{ labels: "{}", value: 0 }]

  - name: A shard without a leader is critical until it has one, even if all its replicas are down
    interval: 15s
    input_series:
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x500" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x500" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x500" }
      - { series: 'up{job="kv",instance="n1"}', values: "1x40" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x40" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x8 0x32" }
      - {
          series: 'flotilla_shard_leaderless{job="kv",instance="n1",shard="1"}',
          values: "_x8 1x12 stale",
        }
      - {
          series: 'flotilla_shard_leaderless{job="kv",instance="n2",shard="1"}',
          values: "_x8 1x12 stale",
        }
      # n1 is the only node that does not reach the leader of shard 2.
      - { series: 'flotilla_shard_leaderless{job="kv",instance="n1",shard="2"}', values: "1x40" }
    alert_rule_test:
      - { alertname: FlotillaShardWithoutLeader, eval_time: 2m, exp_alerts: [] }
      - alertname: FlotillaShardWithoutLeader
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: kv, shard: "1" }
            exp_annotations:
              summary: Shard 1 has no leader
              description: No node knows a leader of the shard, so it accepts neither writes nor linearizable reads. Usually a majority of its replicas is down or cut off.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillashardwithoutleader
      - { alertname: FlotillaShardWithoutLeader, eval_time: 9m, exp_alerts: [] }

  - name: An outage of 30 s in 5 minutes is 90 % availability, seen by the replica that saw least of it
    interval: 15s
    input_series:
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x20 0 1x18"
      - { series: 'flotilla_raft_has_leader{job="kv",instance="n2",shard="1"}', values: "0x40" }
      - {
          series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}',
          values: "0x20 15 30x19",
        }
      - {
          series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n2",shard="1"}',
          values: "0+15x40",
        }
    promql_expr_test:
      - expr: round(flotilla:shard_availability:ratio_rate5m, 0.01)
        eval_time: 9m
        exp_samples: [{ labels: '{job="kv",shard="1"}', value: 0.9 }]

  - name: Slow failovers raise an alert
    interval: 15s
    input_series:
      - {
          series: 'flotilla_shard_leaderless_seconds_bucket{job="kv",instance="n1",le="3"}',
          values: "0x80",
        }
      - {
          series: 'flotilla_shard_leaderless_seconds_bucket{job="kv",instance="n1",le="10"}',
          values: "0x20 8x60",
        }
      - {
          series: 'flotilla_shard_leaderless_seconds_bucket{job="kv",instance="n1",le="+Inf"}',
          values: "0x20 8x60",
        }
    promql_expr_test:
      - expr: ALERTS{alertname="FlotillaFailoverSlow",alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaFailoverSlow",alertstate="firing",job="kv",severity="warning"}'
            value: 1

  - name: Whatever endangers data or service raises its own alert
    interval: 15s
    input_series:
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x500" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x500" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x120" }
      - { series: 'flotilla_peer_up{job="kv",instance="n3",peer="n2"}', values: "1x120" }
      - { series: 'flotilla_storage_disk_low{job="kv",instance="n3"}', values: "1x120" }
      # Several replicas report the same difference. This must raise only one alert.
      - {
          series: 'flotilla_digest_mismatches_total{job="kv",instance="n1",shard="4"}',
          values: "0x20 1x100",
        }
      - {
          series: 'flotilla_digest_mismatches_total{job="kv",instance="n2",shard="4"}',
          values: "0x20 1x100",
        }
      - {
          series: 'flotilla_raft_is_quarantined{job="kv",instance="n2",shard="4"}',
          values: "1x120",
        }
      - {
          series: 'flotilla_raft_follower_lag_seconds{job="kv",instance="n1",shard="4",peer="n2"}',
          values: "0+15x120",
        }
      - {
          series: 'flotilla_raft_commit_index{job="kv",instance="n1",shard="4"}',
          values: "90000x120",
        }
      - {
          series: 'flotilla_raft_applied_index{job="kv",instance="n1",shard="4"}',
          values: "80000x120",
        }
      - {
          series: 'flotilla_raft_unplanned_elections_total{job="kv",instance="n1",shard="4"}',
          values: "0+1x120",
        }
      - { series: 'flotilla_storage_disk_size_bytes{job="kv",instance="n1"}', values: "1000x120" }
      - { series: 'flotilla_storage_disk_free_bytes{job="kv",instance="n1"}', values: "190-1x120" }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n2"}', values: "0x120" }
      - {
          series: 'flotilla_snapshot_failures_total{job="kv",instance="n1",op="send"}',
          values: "0+1x120",
        }
      - { series: 'process_start_time_seconds{job="kv",instance="n3"}', values: "1x90 2 3 4 5x27" }
      - {
          series: 'flotilla_storage_damaged_replicas_total{job="kv",instance="n3"}',
          values: "2x120",
        }
      - {
          series: 'flotilla_http_requests_total{job="kv",instance="n1",code="200"}',
          values: "0+95x120",
        }
      - {
          series: 'flotilla_http_requests_total{job="kv",instance="n1",code="503"}',
          values: "0+5x120",
        }
      - {
          series: 'flotilla_storage_sync_duration_seconds_bucket{job="kv",instance="n1",le="0.128"}',
          values: "0x120",
        }
      - {
          series: 'flotilla_storage_sync_duration_seconds_bucket{job="kv",instance="n1",le="0.256"}',
          values: "0+10x120",
        }
      - {
          series: 'flotilla_storage_sync_duration_seconds_bucket{job="kv",instance="n1",le="+Inf"}',
          values: "0+10x120",
        }
      - {
          series: 'flotilla_raft_commit_duration_seconds_bucket{job="kv",instance="n1",le="0.25"}',
          values: "0x120",
        }
      - {
          series: 'flotilla_raft_commit_duration_seconds_bucket{job="kv",instance="n1",le="0.5"}',
          values: "0+10x120",
        }
      - {
          series: 'flotilla_raft_commit_duration_seconds_bucket{job="kv",instance="n1",le="+Inf"}',
          values: "0+10x120",
        }
      - {
          series: 'flotilla_tick_delay_seconds_bucket{job="kv",instance="n1",le="0.25"}',
          values: "0x120",
        }
      - {
          series: 'flotilla_tick_delay_seconds_bucket{job="kv",instance="n1",le="0.5"}',
          values: "0+10x120",
        }
      - {
          series: 'flotilla_tick_delay_seconds_bucket{job="kv",instance="n1",le="+Inf"}',
          values: "0+10x120",
        }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="FlotillaApplyLagging",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaCommitSlow",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaDigestMismatch",severity="critical"}', value: 1 }
          - { labels: '{alertname="FlotillaDiskDamaged",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaDiskFilling",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaDiskFull",severity="critical"}', value: 1 }
          - { labels: '{alertname="FlotillaDiskFullSoon",severity="critical"}', value: 1 }
          - { labels: '{alertname="FlotillaErrors",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaEventLoopBlocked",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaFollowerLagging",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaLeaderFlapping",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaPeerUnreachable",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaReplicaQuarantined",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaRestarting",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaSnapshotsFailing",severity="warning"}', value: 1 }
          - { labels: '{alertname="FlotillaSyncSlow",severity="warning"}', value: 1 }

  - name: Keys that stay between two shards are reported, and many short pauses are not
    interval: 15s
    input_series:
      - { series: 'flotilla_arc_move_released{job="stuck"}', values: "1x12 0x8" }
      - { series: 'flotilla_job_arc_moves{job="stuck",state="done"}', values: "2x20" }
      - { series: 'flotilla_arc_move_released{job="quick"}', values: "1x20" }
      - { series: 'flotilla_job_arc_moves{job="quick",state="done"}', values: "0+1x20" }
    alert_rule_test:
      - { alertname: FlotillaKeysBetweenShards, eval_time: 30s, exp_alerts: [] }
      - alertname: FlotillaKeysBetweenShards
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: stuck }
            exp_annotations:
              summary: Keys have left their shard, and the new one does not serve them
              description: Requests for these keys fail with key_moving. `flotilla jobs` shows what the move waits for.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillakeysbetweenshards
      - { alertname: FlotillaKeysBetweenShards, eval_time: 5m, exp_alerts: [] }

  - name: A nearly full namespace is reported until its quota is raised
    interval: 1m
    input_series:
      - {
          series: 'flotilla_namespace_used_bytes{job="kv",instance="n1",name="a"}',
          values: "90x20",
        }
      - {
          series: 'flotilla_namespace_quota_bytes{job="kv",instance="n1",name="a"}',
          values: "100x10 200x9",
        }
    alert_rule_test:
      - alertname: FlotillaNamespaceFull
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: kv, name: a }
            exp_annotations:
              summary: The namespace a uses 90% of its quota
              description: At 100% it refuses puts and new leases. Raise its quota, shorten its history, or delete keys.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillanamespacefull
      - { alertname: FlotillaNamespaceFull, eval_time: 15m, exp_alerts: [] }

  - name: Keys that stay locked are reported across a change of leaders, and brief locks are not
    interval: 15s
    input_series:
      - {
          series: 'flotilla_key_lock_age_seconds{job="kv",instance="n1",shard="1"}',
          values: "0+15x5 stale",
        }
      - {
          series: 'flotilla_key_lock_age_seconds{job="kv",instance="n2",shard="1"}',
          values: "_x6 90+15x6 0x9",
        }
      - {
          series: 'flotilla_key_lock_age_seconds{job="kv",instance="n1",shard="2"}',
          values: "10x20",
        }
    alert_rule_test:
      - { alertname: FlotillaKeysLocked, eval_time: 1m, exp_alerts: [] }
      - alertname: FlotillaKeysLocked
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, job: kv, shard: "1" }
            exp_annotations:
              summary: Keys of shard 1 stay locked
              description: A transaction has been open for 2m 0s. Requests for its keys fail with key_locked.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillakeyslocked
      - { alertname: FlotillaKeysLocked, eval_time: 4m, exp_alerts: [] }

  - name: A certificate that expires within two weeks is reported
    interval: 1m
    input_series:
      - {
          series: 'flotilla_certificate_remaining_seconds{job="kv",instance="n1",use="nodes"}',
          values: "1210200-60x60",
        }
    alert_rule_test:
      - { alertname: FlotillaCertificateExpiring, eval_time: 5m, exp_alerts: [] }
      - alertname: FlotillaCertificateExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: kv, instance: n1, use: nodes }
            exp_annotations:
              summary: A certificate of n1 expires in 13d 23h 40m 0s
              description: After that, nodes refuse connections to this node.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillacertificateexpiring

  - name: Clients without rights are reported, a few denials are not
    interval: 15s
    input_series:
      - {
          series: 'flotilla_http_rejected_total{job="kv",instance="n1",code="unauthenticated"}',
          values: "0+2x40 80+60x80",
        }
      - {
          series: 'flotilla_http_rejected_total{job="kv",instance="n1",code="overloaded"}',
          values: "0+600x120",
        }
    alert_rule_test:
      - { alertname: FlotillaRequestsDenied, eval_time: 10m, exp_alerts: [] }
      - alertname: FlotillaRequestsDenied
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: kv }
            exp_annotations:
              summary: Clients are denied access
              description: 4 requests per second lack a valid token or a permission. A client has an expired token, or somebody tries to get unauthorized access.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillarequestsdenied

  - name: A node whose target vanishes is down
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x30" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x5 stale" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x5 stale" }
      - {
          series: 'flotilla_cluster_members{job="kv",instance="n1",state="connected"}',
          values: "3x5 2x24",
        }
      - {
          series: 'flotilla_cluster_members{job="kv",instance="n1",state="disconnected"}',
          values: "0x5 1x24",
        }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n3"}', values: "1x5 0x30" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="FlotillaNodeDown",instance="n3"}', value: 1 }

  - name: A removed node raises nothing
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x30" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x5 stale" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x5 stale" }
      - {
          series: 'flotilla_cluster_members{job="kv",instance="n1",state="connected"}',
          values: "3x5 2x24",
        }
      - {
          series: 'flotilla_cluster_members{job="kv",instance="n1",state="disconnected"}',
          values: "0x30",
        }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n3"}', values: "1x5 stale" }
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[20m])
        eval_time: 20m
        exp_samples: []

  # Prometheus keeps the last list of a discovery URL that no longer answers.
  - name: The alert of a dead node ends with its removal, also if its target stays
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x20 0x10" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x20 stale" }
      - { series: 'flotilla_ring_epoch{job="kv",instance="n1"}', values: "4x10 5x9 stale" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x5 0x25" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x5 stale" }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n3"}', values: "1x5 0x4 stale" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaNodeDown"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="n3"}', value: 1 }]
      - expr: count by (instance) (ALERTS{alertname="FlotillaNodeDown"})
        eval_time: 14m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="FlotillaNodeDown"})
        eval_time: 28m
        exp_samples: [{ labels: '{instance="n1"}', value: 1 }]

  - name: A node without a cluster map does not end the alert of a dead node
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'flotilla_ring_epoch{job="kv",instance="n1"}', values: "4x10 0x19" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x5 0x25" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x5 stale" }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n3"}', values: "1x5 0x4 stale" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaNodeDown"})
        eval_time: 20m
        exp_samples: [{ labels: '{instance="n3"}', value: 1 }]

  - name: The quorum is lost when the targets of a majority vanish, and stays lost without any target
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x15 stale" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x15 stale" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x5 stale" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x5 stale" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x5 stale" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x5 stale" }
      - {
          series: 'flotilla_cluster_voters{job="kv",instance="n1",state="connected"}',
          values: "3x5 1x9 stale",
        }
      - {
          series: 'flotilla_cluster_voters{job="kv",instance="n1",state="disconnected"}',
          values: "0x5 2x9 stale",
        }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n2"}', values: "1x5 0x9 stale" }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n3"}', values: "1x5 0x9 stale" }
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[5m])
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="FlotillaQuorumLost"}', value: 1 }
          - { labels: '{alertname="FlotillaNodeDown",instance="n2"}', value: 1 }
          - { labels: '{alertname="FlotillaNodeDown",instance="n3"}', value: 1 }
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="FlotillaQuorumLost"}', value: 1 }
          - { labels: '{alertname="FlotillaClusterUnreachable"}', value: 1 }

  - name: The quorum is lost when a majority does not answer, until it is back
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x5 0x9 1x15" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x5 stale _x9 1x15" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x5 0x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x5 stale" }
      - {
          series: 'flotilla_cluster_voters{job="kv",instance="n1",state="connected"}',
          values: "3x5 1x9 2x15",
        }
      - {
          series: 'flotilla_cluster_voters{job="kv",instance="n1",state="disconnected"}',
          values: "0x5 2x9 1x15",
        }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="FlotillaQuorumLost"}', value: 1 }
          - { labels: '{alertname="FlotillaNodeDown",instance="n2"}', value: 1 }
          - { labels: '{alertname="FlotillaNodeDown",instance="n3"}', value: 1 }
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="FlotillaNodeDown",instance="n3"}', value: 1 }

  - name: A cut-off node does not mean that the quorum is lost
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x30" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x30" }
      - {
          series: 'flotilla_cluster_voters{job="kv",instance="n1",state="connected"}',
          values: "2x30",
        }
      - {
          series: 'flotilla_cluster_voters{job="kv",instance="n1",state="disconnected"}',
          values: "1x30",
        }
      - {
          series: 'flotilla_cluster_voters{job="kv",instance="n3",state="connected"}',
          values: "1x30",
        }
      - {
          series: 'flotilla_cluster_voters{job="kv",instance="n3",state="disconnected"}',
          values: "2x30",
        }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n3"}', values: "0x30" }
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[20m])
        eval_time: 20m
        exp_samples: []

  - name: A wrong token for all nodes is not a lost quorum
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x5 0x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x5 stale" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x5 0x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x5 stale" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x5 0x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x5 stale" }
      - {
          series: 'flotilla_cluster_voters{job="kv",instance="n1",state="connected"}',
          values: "3x5 stale",
        }
      - {
          series: 'flotilla_cluster_voters{job="kv",instance="n1",state="disconnected"}',
          values: "0x5 stale",
        }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n2"}', values: "1x5 stale" }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n3"}', values: "1x5 stale" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="FlotillaClusterUnreachable"}', value: 1 }
          - { labels: '{alertname="FlotillaNodeDown",instance="n1"}', value: 1 }
          - { labels: '{alertname="FlotillaNodeDown",instance="n2"}', value: 1 }
          - { labels: '{alertname="FlotillaNodeDown",instance="n3"}', value: 1 }

  - name: Nodes that run but cannot be scraped are not down
    interval: 1m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x30" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x5 0x30" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x5 stale" }
      - { series: 'up{job="kv",instance="n3"}', values: "1x5 stale" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x5 stale" }
      - {
          series: 'flotilla_cluster_members{job="kv",instance="n1",state="connected"}',
          values: "3x30",
        }
      - {
          series: 'flotilla_cluster_members{job="kv",instance="n1",state="disconnected"}',
          values: "0x30",
        }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n2"}', values: "1x30" }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n3"}', values: "1x30" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="FlotillaScrapeFailing"}', value: 1 }

  - name: Readers neither cause nor hide the loss of the majority
    interval: 15s
    input_series:
      - { series: 'flotilla_cluster_members{job="far",state="connected"}', values: "3x8" }
      - { series: 'flotilla_cluster_members{job="far",state="disconnected"}', values: "3x8" }
      - { series: 'flotilla_cluster_voters{job="far",state="connected"}', values: "3x8" }
      - { series: 'flotilla_cluster_voters{job="far",state="disconnected"}', values: "0x8" }
      - { series: 'flotilla_cluster_members{job="lost",state="connected"}', values: "3x8" }
      - { series: 'flotilla_cluster_members{job="lost",state="disconnected"}', values: "2x8" }
      - { series: 'flotilla_cluster_voters{job="lost",state="connected"}', values: "1x8" }
      - { series: 'flotilla_cluster_voters{job="lost",state="disconnected"}', values: "2x8" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="FlotillaQuorumLost"})
        eval_time: 2m
        exp_samples: [{ labels: '{job="lost"}', value: 1 }]
