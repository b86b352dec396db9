# Outages of more than a day. The rules run rarely here, as if Prometheus were down for hours.
rule_files: [recording.yml, alerts.yml]
group_eval_order: [flotilla-recording, flotilla-availability, flotilla-alerts]
evaluation_interval: 2h

tests:
  - name: A node stays down for more than a day
    interval: 30m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x60" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x60" }
      - { series: 'up{job="kv",instance="n2"}', values: "1x5 0x60" }
      - { series: 'flotilla_build_info{job="kv",instance="n2"}', values: "1x5 stale" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30h
        exp_samples:
          - { labels: '{alertname="FlotillaNodeDown",instance="n2"}', value: 1 }

  - name: A cluster without targets is reported for a week
    interval: 30m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x5 stale" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x5 stale" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30h
        exp_samples:
          - { labels: '{alertname="FlotillaClusterUnreachable"}', value: 1 }
      - { expr: ALERTS, eval_time: 8d, exp_samples: [] }

  - name: A cluster that does not return is unavailable for a week
    interval: 30m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x5 0x400" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x5 stale" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x5 stale"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x5 stale"
    promql_expr_test:
      - expr: flotilla:availability:ratio_rate5m + 0
        eval_time: 30h
        exp_samples: [{ labels: '{job="kv"}', value: 0 }]
      - expr: flotilla:availability:ratio_rate5m
        eval_time: 8d
        exp_samples: []

  - name: Prometheus has not asked yet after its own downtime, which is no outage
    interval: 30m
    input_series:
      - { series: 'up{job="kv",instance="n1"}', values: "1x5 _x3 1x5" }
      - { series: 'flotilla_build_info{job="kv",instance="n1"}', values: "1x5 _x3 1x5" }
      - series: 'flotilla_raft_has_leader{job="kv",instance="n1",shard="1"}'
        values: "1x5 _x3 1x5"
      - series: 'flotilla_shard_unavailable_seconds_total{job="kv",instance="n1",shard="1"}'
        values: "0x5 _x3 0x5"
    promql_expr_test:
      - expr: min_over_time(flotilla:availability:ratio_rate5m[7h])
        eval_time: 6h
        exp_samples: [{ labels: '{job="kv"}', value: 1 }]
