# Cases that last 40 minutes or more. The rules run once a minute here, so that they are quick.
rule_files: [recording.yml, alerts.yml]
group_eval_order: [flotilla-recording, flotilla-availability, flotilla-alerts]
evaluation_interval: 1m

tests:
  - name: Damage that a node finds at its start is reported for an hour
    interval: 1m
    input_series:
      - {
          series: 'flotilla_storage_damaged_replicas_total{job="kv",instance="n1"}',
          values: "3x90",
        }
      - {
          series: 'flotilla_storage_damaged_replicas_total{job="kv",instance="n2"}',
          values: "0x90",
        }
      - { series: 'process_start_time_seconds{job="kv",instance="n1"}', values: "1x90" }
      - { series: 'process_start_time_seconds{job="kv",instance="n2"}', values: "1x90" }
    alert_rule_test:
      - alertname: FlotillaDiskDamaged
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: kv, instance: n1 }
            exp_annotations:
              summary: n1 found damage on its disk
              description: 3 replicas did not match their checksums when the node started. The node restores them from the other nodes. Its disk or memory may be failing.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotilladiskdamaged
      - { alertname: FlotillaDiskDamaged, eval_time: 70m, exp_alerts: [] }

  - name: Damage that scrubbing finds is reported long after the start of the process
    interval: 1m
    input_series:
      - series: 'flotilla_storage_damaged_replicas_total{job="kv",instance="n1"}'
        values: "0x80 2x80"
      - {
          series: 'flotilla_storage_damaged_files{job="kv",instance="n1"}',
          values: "0x70 1x9 0x80",
        }
      - { series: 'process_start_time_seconds{job="kv",instance="n1"}', values: "1x160" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing",alertname=~".*(Damaged|RepairBlocked)"})
        eval_time: 78m
        exp_samples: [{ labels: '{alertname="FlotillaRepairBlocked"}', value: 1 }]
      - expr: count by (alertname) (ALERTS{alertstate="firing",alertname=~".*(Damaged|RepairBlocked)"})
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="FlotillaDiskDamaged"}', value: 1 }]
    alert_rule_test:
      - { alertname: FlotillaDiskDamaged, eval_time: 150m, exp_alerts: [] }

  - name: A job that waits for a node is reported after a quarter of an hour
    interval: 1m
    input_series:
      - { series: 'flotilla_jobs{job="flotilla",instance="n1",state="active"}', values: "1x60" }
      - {
          series: 'flotilla_jobs{job="flotilla",instance="n1",state="waiting"}',
          values: "1x30 0x30",
        }
      - {
          series: 'flotilla_jobs{job="flotilla",instance="n2",state="waiting"}',
          values: "1x30 0x30",
        }
    alert_rule_test:
      - { alertname: FlotillaJobWaiting, eval_time: 10m, exp_alerts: [] }
      - alertname: FlotillaJobWaiting
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: flotilla }
            exp_annotations:
              summary: A change of the cluster does not progress
              description: 1 jobs wait for something, for example for a node that can take replicas. GET /v1/jobs says what is missing.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillajobwaiting
      - { alertname: FlotillaJobWaiting, eval_time: 40m, exp_alerts: [] }

  - name: A job whose arc moves stand still is reported, and one that progresses is not
    interval: 1m
    input_series:
      - { series: 'flotilla_job_arc_moves{job="stuck",state="open"}', values: "3x90" }
      - { series: 'flotilla_job_arc_moves{job="stuck",state="done"}', values: "1x90" }
      - { series: 'flotilla_job_arc_moves{job="slow",state="open"}', values: "3x40 2x49" }
      - { series: 'flotilla_job_arc_moves{job="slow",state="done"}', values: "1x40 2x49" }
    alert_rule_test:
      - { alertname: FlotillaArcMoveStalled, eval_time: 50m, exp_alerts: [] }
      - alertname: FlotillaArcMoveStalled
        eval_time: 80m
        exp_alerts:
          - exp_labels: { severity: warning, job: stuck }
            exp_annotations:
              summary: No arc move has ended for an hour
              description: A job that adds or removes shards has 3 arc moves left. `flotilla jobs` shows what it waits for.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillaarcmovestalled

  - name: A lasting recommendation is reported once, with its command
    interval: 1m
    input_series:
      - { series: 'flotilla_recommended_new_shards{job="kv",instance="n1"}', values: "8x70 0x9" }
      - { series: 'flotilla_recommended_new_shards{job="kv",instance="n2"}', values: "0x80" }
    alert_rule_test:
      - { alertname: FlotillaShardsRecommended, eval_time: 50m, exp_alerts: [] }
      - alertname: FlotillaShardsRecommended
        eval_time: 65m
        exp_alerts:
          - exp_labels: { severity: warning, job: kv }
            exp_annotations:
              summary: The shards are too large, or too few for the nodes
              description: Run `flotilla shards add 8`. `flotilla status` shows the reason.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillashardsrecommended
      - { alertname: FlotillaShardsRecommended, eval_time: 75m, exp_alerts: [] }

  - name: A schedule without a recent backup is reported, also if it has never succeeded
    interval: 1m
    input_series:
      - {
          series: 'flotilla_backup_interval_seconds{job="never",instance="n1"}',
          values: "3600x180",
        }
      - { series: 'flotilla_backup_interval_seconds{job="late",instance="n1"}', values: "3600x180" }
      - { series: 'flotilla_backup_age_seconds{job="late",kind="scheduled"}', values: "0+60x180" }
      # Nobody has verified this backup.
      - { series: 'flotilla_backup_age_seconds{job="late",kind="manual"}', values: "60x180" }
      - { series: 'flotilla_backup_interval_seconds{job="good",instance="n1"}', values: "3600x180" }
      - {
          series: 'flotilla_backup_age_seconds{job="good",instance="n1",kind="scheduled"}',
          values: "1800x180",
        }
      - { series: 'flotilla_backup_interval_seconds{job="standby"}', values: "3600x180" }
      - { series: 'flotilla_health_findings{job="standby",code="standby"}', values: "1x180" }
      # This node is cut off, and has missed the last backups.
      - {
          series: 'flotilla_backup_age_seconds{job="good",instance="n2",kind="scheduled"}',
          values: "90000x180",
        }
    alert_rule_test:
      - { alertname: FlotillaBackupOverdue, eval_time: 20m, exp_alerts: [] }
      - alertname: FlotillaBackupOverdue
        eval_time: 1h
        exp_alerts:
          - exp_labels: { severity: warning, job: never }
            exp_annotations: &overdue
              summary: No verified backup for too long
              description: A backup is due every 1h 0m 0s, but none has succeeded in time. `flotilla status` shows the last failure.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillabackupoverdue
      - alertname: FlotillaBackupOverdue
        eval_time: 130m
        exp_alerts:
          - { exp_labels: { severity: warning, job: never }, exp_annotations: *overdue }
          - { exp_labels: { severity: warning, job: late }, exp_annotations: *overdue }

  - name: A cluster without a schedule is reported, unless it gets manual backups or is a standby
    interval: 1m
    input_series:
      - { series: 'flotilla_backup_interval_seconds{job="never",instance="n1"}', values: "0x70" }
      - { series: 'flotilla_backup_interval_seconds{job="standby",instance="n1"}', values: "0x70" }
      - { series: 'flotilla_health_findings{job="standby",code="standby"}', values: "1x70" }
      - { series: 'flotilla_backup_interval_seconds{job="cron",instance="n1"}', values: "0x70" }
      - { series: 'flotilla_backup_age_seconds{job="cron",instance="n1"}', values: "86400+60x70" }
    alert_rule_test:
      - { alertname: FlotillaBackupOverdue, eval_time: 50m, exp_alerts: [] }
      - { alertname: FlotillaBackupMissing, eval_time: 50m, exp_alerts: [] }
      - alertname: FlotillaBackupMissing
        eval_time: 70m
        exp_alerts:
          - exp_labels: { severity: warning, job: never }
            exp_annotations:
              summary: The cluster has no schedule and no recent backup
              description: Set --backup-target, or run `flotilla backup` every day.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillabackupmissing

  - name: Planned moves raise nothing
    interval: 1m
    input_series:
      - {
          series: 'flotilla_raft_leader_changes_total{job="kv",instance="n1",shard="1"}',
          values: "0+3x40",
        }
      - {
          series: 'flotilla_raft_unplanned_elections_total{job="kv",instance="n1",shard="1"}',
          values: "1x40",
        }
      - {
          series: 'flotilla_snapshot_failures_total{job="kv",instance="n1",op="send"}',
          values: "0+5x40",
        }
      - { series: 'flotilla_snapshots_total{job="kv",instance="n1",op="send"}', values: "0+1x40" }
      - {
          series: 'flotilla_raft_follower_lag_seconds{job="kv",instance="n1",shard="1",peer="n4"}',
          values: "0+60x40",
        }
      - { series: 'flotilla_peer_up{job="kv",instance="n1",peer="n4"}', values: "1x40" }
      - {
          series: 'flotilla_snapshots_in_progress{job="kv",instance="n4",op="receive"}',
          values: "1x40",
        }
      - { series: 'flotilla_jobs{job="kv",instance="n1",state="active"}', values: "1x40" }
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[40m])
        eval_time: 40m
        exp_samples: []

  - name: A queue whose oldest job waits raises one alert, and a long queue that moves raises none
    interval: 1m
    input_series:
      - series: 'flotilla_queue_oldest_waiting_seconds{job="kv",instance="n1",queue="mail/",accuracy="exact"}'
        values: "0+60x16 stale"
      - series: 'flotilla_queue_oldest_waiting_seconds{job="kv",instance="n1",queue="mail/",accuracy="at_least"}'
        values: "_x17 1020+60x12 0x10"
      - series: 'flotilla_queue_oldest_waiting_seconds{job="kv",instance="n1",queue="sms/",accuracy="at_least"}'
        values: "600x40"
    alert_rule_test:
      - { alertname: FlotillaQueueStalled, eval_time: 16m, exp_alerts: [] }
      - alertname: FlotillaQueueStalled
        eval_time: 17m
        exp_alerts:
          - exp_labels: { severity: warning, job: kv, queue: mail/ }
            exp_annotations:
              summary: A job has waited in mail/ for more than 15 minutes
              description: The queue has no workers, or too few.
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillaqueuestalled
      - { alertname: FlotillaQueueStalled, eval_time: 35m, exp_alerts: [] }
