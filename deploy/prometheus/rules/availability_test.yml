# Availability and the length of outages. Most outages begin at 5m and last for four samples.
# Percentages are rounded to fives, because a range has one more sample before Prometheus 3.
rule_files: [recording.yml, alerts.yml]
group_eval_order: [flotilla-recording, flotilla-availability, flotilla-alerts]
evaluation_interval: 15s

tests:
  - name: A majority that is away is an outage, although its own counters have not grown
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x45" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x20 0x3 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x20 15+15x3 60x20"
      - { series: 'up{job="kv",instance="n2"}', values: "1x20 0x3 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x20 stale _x3 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n2",shard="1"}'
        values: "1x20 stale _x3 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n2",shard="1"}'
        values: "0x20 stale _x3 0x20"
      - { series: 'up{job="kv",instance="n3"}', values: "1x20 0x3 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x20 stale _x3 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n3",shard="1"}'
        values: "1x20 stale _x3 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n3",shard="1"}'
        values: "0x20 stale _x3 0x20"
    promql_expr_test:
      - expr: round(flotilla:availability:ratio_rate5m * 20) * 5
        eval_time: 5m
        exp_samples: [{ labels: '{job="kv"}', value: 100 }]
      - expr: round(flotilla:availability:ratio_rate5m * 20) * 5
        eval_time: 6m
        exp_samples: [{ labels: '{job="kv"}', value: 80 }]
      - expr: round(flotilla:availability:ratio_rate5m * 20) * 5
        eval_time: 9m
        exp_samples: [{ labels: '{job="kv"}', value: 80 }]
      - expr: round(flotilla:shard_availability:ratio_rate5m * 20) * 5
        eval_time: 9m
        exp_samples: [{ labels: '{job="kv",shard="1"}', value: 80 }]
      - expr: max_over_time(flotilla:outage_seconds:max[1h])
        eval_time: 9m
        exp_samples: [{ labels: '{job="kv"}', value: 45 }]

  - name: A frozen node hides no outage while its scrape hangs
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x45" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x20 0x3 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x20 15+15x3 60x20"
      - { series: 'up{job="kv",instance="n2"}', values: "1x20 _x4 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x20 _x4 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n2",shard="1"}'
        values: "1x20 _x4 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n2",shard="1"}'
        values: "0x20 _x4 0x20"
    promql_expr_test:
      - expr: flotilla:availability:ratio + 0
        eval_time: 330s
        exp_samples: [{ labels: '{job="kv"}', value: 0 }]

  - name: A node that thaws during a scrape has not watched the interval after it
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x45" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x20 0x3 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x20 15+15x3 60x20"
      - { series: 'up{job="kv",instance="n2"}', values: "1x20 0x1 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x20 stale _ 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n2",shard="1"}'
        values: "1x20 stale _ 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n2",shard="1"}'
        values: "0x20 stale _ 0x20"
      - { series: 'scrape_duration_seconds{job="kv",instance="n2"}', values: "0x20 10 10 9 0x19" }
    promql_expr_test:
      - expr: flotilla:availability:ratio + 0
        eval_time: 6m
        exp_samples: [{ labels: '{job="kv"}', value: 0 }]

  - name: A restart of all nodes is an outage, and its last interval counts half
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x20 0x3 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x20 stale _x3 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x20 stale _x3 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x20 stale _x3 0x20"
      - { series: 'up{job="kv",instance="n2"}', values: "1x20 0x3 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x20 stale _x3 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n2",shard="1"}'
        values: "1x20 stale _x3 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n2",shard="1"}'
        values: "0x20 stale _x3 0x20"
    promql_expr_test:
      - expr: flotilla:shard_up + 0
        eval_time: 6m
        exp_samples: [{ labels: '{job="kv",shard="1"}', value: 0 }]
      - expr: flotilla:availability:ratio + 0
        eval_time: 375s
        exp_samples: [{ labels: '{job="kv"}', value: 0.5 }]
      - expr: round(flotilla:availability:ratio_rate5m * 20) * 5
        eval_time: 9m
        exp_samples: [{ labels: '{job="kv"}', value: 80 }]
      - expr: max_over_time(flotilla:outage_seconds:max[1h])
        eval_time: 9m
        exp_samples: [{ labels: '{job="kv"}', value: 45 }]

  - name: Pods that are replaced are an outage, although no scrape has failed
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x20 stale _x3 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x20 stale _x3 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x20 stale _x3 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x20 stale _x3 0x20"
      - series: 'process_start_time_seconds{job="kv",instance="n1"}'
        values: "1x20 stale _x3 370x20"
    promql_expr_test:
      - expr: flotilla:availability:ratio + 0
        eval_time: 375s
        exp_samples: [{ labels: '{job="kv"}', value: 0.5 }]
      - expr: round(flotilla:availability:ratio_rate5m * 20) * 5
        eval_time: 9m
        exp_samples: [{ labels: '{job="kv"}', value: 80 }]

  - name: An outage of all nodes lasts until they return
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x4 0x60" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x4 stale" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x4 stale"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x4 stale"
    promql_expr_test:
      - expr: round(flotilla:availability:ratio_rate5m * 20) * 5
        eval_time: 15m
        exp_samples: [{ labels: '{job="kv"}', value: 0 }]
      - expr: max_over_time(flotilla:outage_seconds:max[1h])
        eval_time: 15m
        exp_samples: [{ labels: '{job="kv"}', value: 825 }]

  - name: An outage between two scrapes counts with its length
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}', values: "1x45" }
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x20 3x24"
    promql_expr_test:
      - expr: round(flotilla:availability:ratio * 100)
        eval_time: 315s
        exp_samples: [{ labels: '{job="kv"}', value: 80 }]

  - name: A node that is cut off, and one that restarts, are no outage
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}', values: "1x45" }
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x45"
      - { series: 'up{job="kv",instance="n2"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x45" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n2",shard="1"}'
        values: "1x4 0x8 1x31"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n2",shard="1"}'
        values: "0x4 15+15x8 135x31"
      - series: 'flotilla_shard_leaderless{job="kv",instance="n2",shard="1"}'
        values: "_x5 1x8 stale"
      - { series: 'up{job="kv",instance="n3"}', values: "1x20 0x3 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x20 stale _x3 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n3",shard="1"}'
        values: "1x20 stale _x3 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n3",shard="1"}'
        values: "0x20 stale _x3 0x20"
    promql_expr_test:
      - expr: min_over_time(flotilla:availability:ratio_rate5m[10m])
        eval_time: 10m
        exp_samples: [{ labels: '{job="kv"}', value: 1 }]
      - expr: max_over_time(flotilla:outage_seconds:max[1h])
        eval_time: 10m
        exp_samples: []

  - name: A rolling restart is no outage, even if no node answers twice in a row
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x20 0 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x20 stale 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x20 stale 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x20 stale 0x20"
      - { series: 'up{job="kv",instance="n2"}', values: "1x21 0 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x21 stale 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n2",shard="1"}'
        values: "1x21 stale 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n2",shard="1"}'
        values: "0x21 stale 0x20"
      - { series: 'up{job="kv",instance="n3"}', values: "1x21 0 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n3"}', values: "1x21 stale 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n3",shard="1"}'
        values: "1x21 stale 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n3",shard="1"}'
        values: "0x21 stale 0x20"
    promql_expr_test:
      - expr: min_over_time(flotilla:availability:ratio_rate5m[10m])
        eval_time: 10m
        exp_samples: [{ labels: '{job="kv"}', value: 1 }]

  - name: A reader and a learner, which keep their last leader, hide no outage
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x45" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x20 0x3 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x20 15+15x3 60x20"
      - { series: 'up{job="kv",instance="n4"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="n4"}', values: "1x45" }
      - { series: 'flotilla_raft_has_leader{job="kv",instance="n4",shard="1"}', values: "1x45" }
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n4",shard="1"}'
        values: "0x45"
      - series: 'flotilla_shard_leaderless{job="kv",instance="n4",shard="1"}'
        values: "_x21 1x3 stale"
      - { series: 'up{job="kv",instance="r2"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="r2"}', values: "1x45" }
      - { series: 'flotilla_raft_has_leader{job="kv",instance="r2",shard="1"}', values: "1x45" }
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="r2",shard="1"}'
        values: "0x45"
      - { series: 'flotilla_node_role{job="kv",instance="r2",role="reader"}', values: "1x45" }
    promql_expr_test:
      - expr: round(flotilla:availability:ratio_rate5m * 20) * 5
        eval_time: 9m
        exp_samples: [{ labels: '{job="kv"}', value: 80 }]

  - name: A halted shard is down, although it has a leader
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}', values: "1x45" }
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x45"
      - series: 'flotilla_shard_halted{job="kv",instance="n1",shard="1"}'
        values: "_x21 1x3 stale"
    promql_expr_test:
      - expr: round(flotilla:availability:ratio_rate5m * 20) * 5
        eval_time: 9m
        exp_samples: [{ labels: '{job="kv"}', value: 80 }]

  - name: A shard whose replicas are all away is down, and the others are not
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}', values: "1x45" }
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x45"
      - series: 'flotilla_shard_leaderless{job="kv",instance="n1",shard="2"}'
        values: "_x21 1x3 stale"
      - { series: 'up{job="kv",instance="n2"}', values: "1x20 0x3 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x20 stale _x3 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n2",shard="2"}'
        values: "1x20 stale _x3 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n2",shard="2"}'
        values: "0x20 stale _x3 0x20"
    promql_expr_test:
      - expr: round(flotilla:shard_availability:ratio_rate5m * 20) * 5
        eval_time: 9m
        exp_samples:
          - { labels: '{job="kv",shard="1"}', value: 100 }
          - { labels: '{job="kv",shard="2"}', value: 80 }
      - expr: round(flotilla:availability:ratio_rate5m * 20) * 5
        eval_time: 9m
        exp_samples: [{ labels: '{job="kv"}', value: 90 }]

  - name: A shard that was removed is no outage
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}', values: "1x45" }
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x45"
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="2"}'
        values: "1x20 stale"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="2"}'
        values: "0x20 stale"
    promql_expr_test:
      - expr: min_over_time(flotilla:availability:ratio_rate5m[10m])
        eval_time: 10m
        exp_samples: [{ labels: '{job="kv"}', value: 1 }]
      - expr: flotilla:shard_availability:ratio_rate5m + 0
        eval_time: 6m
        exp_samples: [{ labels: '{job="kv",shard="1"}', value: 1 }]

  - name: With a scrape every 30 s, a dead majority counts as much
    interval: 30s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x22" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x22" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x10 0x1 1x10"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x10 30 60x11"
      - { series: 'up{job="kv",instance="n2"}', values: "1x10 0x1 1x10" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x10 stale _ 1x10" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n2",shard="1"}'
        values: "1x10 stale _ 1x10"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n2",shard="1"}'
        values: "0x10 stale _ 0x10"
    promql_expr_test:
      - expr: round(flotilla:availability:ratio_rate5m * 20) * 5
        eval_time: 9m
        exp_samples: [{ labels: '{job="kv"}', value: 80 }]

  - name: A failover has the length that its new leader has measured
    interval: 15s
    input_series:
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x45" }
      - series: 'flotilla_slowest_failover_seconds{job="kv",instance="n1"}'
        values: "0x20 4.5x7 0x16"
      - series: 'flotilla_shard_leaderless_seconds_bucket{job="kv",instance="n1",le="3"}'
        values: "0x45"
      - series: 'flotilla_shard_leaderless_seconds_bucket{job="kv",instance="n1",le="10"}'
        values: "0x20 8x24"
      - series: 'flotilla_shard_leaderless_seconds_bucket{job="kv",instance="n1",le="+Inf"}'
        values: "0x20 8x24"
    promql_expr_test:
      - expr: max_over_time(flotilla:outage_seconds:max[1h])
        eval_time: 10m
        exp_samples: [{ labels: '{job="kv"}', value: 4.5 }]
      - expr: count by (job) (ALERTS{alertname="FlotillaFailoverSlow",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="kv"}', value: 1 }]

  - name: A node that was cut off has seen no failover
    interval: 15s
    input_series:
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x45" }
      - { series: 'flotilla_slowest_failover_seconds{job="kv",instance="n1"}', values: "0x45" }
      - series: 'flotilla_shard_leaderless_seconds_bucket{job="kv",instance="n1",le="3"}'
        values: "0x45"
      - series: 'flotilla_shard_leaderless_seconds_bucket{job="kv",instance="n1",le="10"}'
        values: "0x20 8x24"
      - series: 'flotilla_shard_leaderless_seconds_bucket{job="kv",instance="n1",le="+Inf"}'
        values: "0x20 8x24"
    promql_expr_test:
      - expr: max_over_time(flotilla:outage_seconds:max[1h])
        eval_time: 10m
        exp_samples: [{ labels: '{job="kv"}', value: 0 }]
      - expr: count by (job) (ALERTS{alertname="FlotillaFailoverSlow",alertstate="firing"})
        eval_time: 10m
        exp_samples: []

  - name: A majority that has died while Prometheus was down is an outage
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x20 _x2 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x20 _x2 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x20 _x2 0x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x20 _x2 45+15x20"
      - { series: 'up{job="kv",instance="n2"}', values: "1x20 _x2 0x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n2",shard="1"}'
        values: "1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n2",shard="1"}'
        values: "0x20"
    promql_expr_test:
      - expr: flotilla:availability:ratio + 0
        eval_time: 7m
        exp_samples: [{ labels: '{job="kv"}', value: 0 }]

  - name: So is a cluster that has no targets after the downtime of Prometheus
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x20"
    promql_expr_test:
      - expr: flotilla:availability:ratio + 0
        eval_time: 8m
        exp_samples: [{ labels: '{job="kv"}', value: 0 }]

  - name: An outage that has ended while Prometheus was down does not grow
    interval: 15s
    input_series:
      - { series: 'flotilla:shard_down_since:timestamp_seconds{job="kv",shard="1"}', values: "0" }
      - { series: 'flotilla_slowest_failover_seconds{job="kv",instance="n1"}', values: "_ 0x20" }
      - { series: 'up{job="kv",instance="n1"}', values: "_ 1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "_ 1x20" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "_ 1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "_ 0x20"
    promql_expr_test:
      - expr: flotilla:outage_seconds:max + 0
        eval_time: 4m
        exp_samples: [{ labels: '{job="kv"}', value: 0 }]

  - name: A shard whose disks hang is unavailable, although it has a leader
    interval: 15s
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x20" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x20" }
      - { series: 'flotilla_shard_stalled{job="kv",instance="n1",shard="1"}', values: "_x10 1x10" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x20"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x20"
    promql_expr_test:
      - expr: flotilla:availability:ratio + 0
        eval_time: 4m
        exp_samples: [{ labels: '{job="kv"}', value: 0 }]

  - name: The job that readers have left is not a lost cluster
    interval: 1m
    input_series:
      - { series: 'up{job="readers",instance="r1"}', values: "1x2 stale" }
      - { series: 'flotilla_build_info{job="readers",instance="r1"}', values: "1x2 stale" }
      - series: 'flotilla_node_role{job="readers",instance="r1",role="reader"}'
        values: "1x2 stale"
    promql_expr_test:
      - { expr: ALERTS, eval_time: 10m, exp_samples: [] }
