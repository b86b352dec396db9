# Series that the rules and the chart of release 0.3.0 leave behind.
rule_files: [recording.yml, alerts.yml]
group_eval_order: [flotilla-recording, flotilla-availability, flotilla-alerts]
evaluation_interval: 1m

tests:
  - name: A recorded series without a namespace is not a lost cluster
    interval: 1m
    input_series:
      - { series: 'flotilla:last_scrape:timestamp_seconds{job="kv"}', values: "0 stale" }
      - { series: 'up{job="kv",namespace="a",instance="n1"}', values: "1x10" }
      - { series: 'flotilla_build_info{job="kv",namespace="a",instance="n1"}', values: "1x10" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 10m, exp_samples: [] }

  - name: The job that readers have left is not a lost cluster
    interval: 1m
    input_series:
      - { series: 'up{job="readers",instance="r1"}', values: "1x2 stale" }
      - { series: 'flotilla_build_info{job="readers",instance="r1"}', values: "1x2 stale" }
      - series: 'flotilla_node_role{job="readers",instance="r1",role="reader"}'
        values: "1x2 stale"
    promql_expr_test:
      - { expr: ALERTS, eval_time: 10m, exp_samples: [] }
