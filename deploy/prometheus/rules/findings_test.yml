rule_files:
  - alerts.yml
evaluation_interval: 30s
tests:
  - name: cluster_split fires on any node, after 30s
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="cluster_split"}
        values: 0 1x70
      - series: flotilla_health_findings{job="flotilla",instance="n2",code="cluster_split"}
        values: 0x70
    alert_rule_test:
      - { eval_time: 1m, alertname: FlotillaClusterSplit }
      - eval_time: 3m
        alertname: FlotillaClusterSplit
        exp_alerts:
          - exp_labels: { job: flotilla, severity: critical }
            exp_annotations:
              summary: "A recovery has split the cluster"
              description: "Two sides run with different data. `flotilla status` names them."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillaclustersplit
  - name: wrong_rows fires after 2m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="wrong_rows"}
        values: 0 1x70
    alert_rule_test:
      - { eval_time: 2m, alertname: FlotillaWrongRows }
      - eval_time: 5m
        alertname: FlotillaWrongRows
        exp_alerts:
          - exp_labels: { job: flotilla, severity: critical }
            exp_annotations:
              summary: "The rows of a replica are not what was written"
              description: "Deleted keys or old values may be back, and no right replica has replaced them yet. Backups of the shard fail if it has none."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillawrongrows
  - name: a halted replica fires at once
    interval: 1m
    input_series:
      - series: 'flotilla_replica_halted_entry{job="flotilla",instance="n1",shard="3",command="increment",error="TypeError: a bug"}'
        values: _ 1234567x5
    alert_rule_test:
      - { eval_time: 0m, alertname: FlotillaReplicaHalted }
      - eval_time: 1m
        alertname: FlotillaReplicaHalted
        exp_alerts:
          - exp_labels:
              job: flotilla
              instance: n1
              shard: "3"
              command: increment
              error: "TypeError: a bug"
              severity: critical
            exp_annotations:
              summary: "A bug has halted the replica of shard 3 on n1"
              description: 'Entry 1234567 (increment) throws "TypeError: a bug". If all voters have halted, the shard refuses requests.'
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillareplicahalted
  - name: periodic_work_failing fires after 1m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="periodic_work_failing"}
        values: 0 1x70
    alert_rule_test:
      - { eval_time: 1m, alertname: FlotillaPeriodicWorkFailing }
      - eval_time: 4m
        alertname: FlotillaPeriodicWorkFailing
        exp_alerts:
          - exp_labels: { job: flotilla, severity: warning }
            exp_annotations:
              summary: "A bug keeps some keys, locks or delays from ending"
              description: "`flotilla status` names the shard and the node whose log has the exception."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillaperiodicworkfailing
  - name: process_missing fires after 5m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="process_missing"}
        values: 0 1x70
    alert_rule_test:
      - { eval_time: 5m, alertname: FlotillaProcessMissing }
      - eval_time: 8m
        alertname: FlotillaProcessMissing
        exp_alerts:
          - exp_labels: { job: flotilla, severity: warning }
            exp_annotations:
              summary: "A new process has not joined the cluster"
              description: "`flotilla status` names it, and the log of its machine says why."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillaprocessmissing
  - name: machine_risk fires after 1h, but not for a cluster on one machine
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="machine_risk"}
        values: 0 1x70
      - series: flotilla_cluster_machines{job="flotilla",instance="n1"}
        values: 2x70
      - series: flotilla_health_findings{job="single",instance="n1",code="machine_risk"}
        values: 0 1x70
      - series: flotilla_cluster_machines{job="single",instance="n1"}
        values: 1x70
    alert_rule_test:
      - { eval_time: 60m, alertname: FlotillaMachineRisk }
      - eval_time: 63m
        alertname: FlotillaMachineRisk
        exp_alerts:
          - exp_labels: { job: flotilla, severity: warning }
            exp_annotations:
              summary: "The loss of one machine would stop shards"
              description: "`flotilla status` names the machine and the shards."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillamachinerisk
  - name: replicas_missing fires on any node, after 15m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="replicas_missing"}
        values: 0 1x70
      - series: flotilla_health_findings{job="flotilla",instance="n2",code="replicas_missing"}
        values: 0x70
    alert_rule_test:
      - { eval_time: 15m, alertname: FlotillaReplicasMissing }
      - eval_time: 18m
        alertname: FlotillaReplicasMissing
        exp_alerts:
          - exp_labels: { job: flotilla, severity: warning }
            exp_annotations:
              summary: "Shards have fewer replicas than they should"
              description: "`flotilla status` names the shards and the next step."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillareplicasmissing
  - name: writes_refused fires on any node, after 30s
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="writes_refused"}
        values: 0 1x70
      - series: flotilla_health_findings{job="flotilla",instance="n2",code="writes_refused"}
        values: 0x70
    alert_rule_test:
      - { eval_time: 1m, alertname: FlotillaWritesRefused }
      - eval_time: 3m
        alertname: FlotillaWritesRefused
        exp_alerts:
          - exp_labels: { job: flotilla, severity: critical }
            exp_annotations:
              summary: "Shards refuse writes, because disks are nearly full"
              description: "`flotilla status` says how much space each node needs."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillawritesrefused
  - name: writes_stalled fires after 30s
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="writes_stalled"}
        values: 0 1x70
    alert_rule_test:
      - { eval_time: 1m, alertname: FlotillaWritesStalled }
      - eval_time: 3m
        alertname: FlotillaWritesStalled
        exp_alerts:
          - exp_labels: { job: flotilla, severity: critical }
            exp_annotations:
              summary: "Shards store no writes, because disks hang"
              description: "`flotilla status` names the nodes."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillawritesstalled
  - name: limit_reached fires on any node after 2m, also if the finding comes and goes
    interval: 20s
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="limit_reached"}
        values: 0 0 0 1 0 1 0 1 0 1 0 0x12
      - series: flotilla_health_findings{job="flotilla",instance="n2",code="limit_reached"}
        values: 0x22
    alert_rule_test:
      - { eval_time: 2m, alertname: FlotillaLimitReached }
      - eval_time: 3m
        alertname: FlotillaLimitReached
        exp_alerts:
          - exp_labels: { job: flotilla, severity: critical }
            exp_annotations:
              summary: "Requests keep being refused at a limit"
              description: "`flotilla status` names the limit and the next step."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillalimitreached
      - { eval_time: 5m, alertname: FlotillaLimitReached }
  - name: restore_incomplete fires on any node, after 1h
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="restore_incomplete"}
        values: 0 1x70
      - series: flotilla_health_findings{job="flotilla",instance="n2",code="restore_incomplete"}
        values: 0x70
    alert_rule_test:
      - { eval_time: 1h, alertname: FlotillaRestoreIncomplete }
      - eval_time: 63m
        alertname: FlotillaRestoreIncomplete
        exp_alerts:
          - exp_labels: { job: flotilla, severity: critical }
            exp_annotations:
              summary: "A restore has not ended"
              description: "No key can be used until it ends or is abandoned."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillarestoreincomplete
  - name: writes_closed fires on any node, after 5m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="writes_closed"}
        values: 0 1x10
      - series: flotilla_health_findings{job="flotilla",instance="n2",code="writes_closed"}
        values: 0x10
    alert_rule_test:
      - { eval_time: 5m, alertname: FlotillaWritesClosed }
      - eval_time: 8m
        alertname: FlotillaWritesClosed
        exp_alerts:
          - exp_labels: { job: flotilla, severity: critical }
            exp_annotations:
              summary: "A switchover or a promotion has closed the cluster"
              description: "`flotilla status` names the next step."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillawritesclosed
  - name: standby_promoted fires on any node, after 1m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="standby_promoted"}
        values: 0 1x10
      - series: flotilla_health_findings{job="flotilla",instance="n2",code="standby_promoted"}
        values: 0x10
    alert_rule_test:
      - { eval_time: 1m, alertname: FlotillaStandbyPromoted }
      - eval_time: 4m
        alertname: FlotillaStandbyPromoted
        exp_alerts:
          - exp_labels: { job: flotilla, severity: warning }
            exp_annotations:
              summary: "A promotion has not closed its source"
              description: "Both clusters may take writes."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillastandbypromoted
  - name: continuous_backup_behind fires on any node, after 5m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="continuous_backup_behind"}
        values: 0 1x10
      - series: flotilla_health_findings{job="flotilla",instance="n2",code="continuous_backup_behind"}
        values: 0x10
    alert_rule_test:
      - { eval_time: 5m, alertname: FlotillaContinuousBackupBehind }
      - eval_time: 8m
        alertname: FlotillaContinuousBackupBehind
        exp_alerts:
          - exp_labels: { job: flotilla, severity: warning }
            exp_annotations:
              summary: "Continuous backup does not advance"
              description: "The latest changes cannot be restored. `flotilla status` names the reason."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillacontinuousbackupbehind
  - name: standby_behind fires on any node, after 5m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="standby_behind"}
        values: 0 1x10
      - series: flotilla_health_findings{job="flotilla",instance="n2",code="standby_behind"}
        values: 0x10
    alert_rule_test:
      - { eval_time: 5m, alertname: FlotillaStandbyBehind }
      - eval_time: 8m
        alertname: FlotillaStandbyBehind
        exp_alerts:
          - exp_labels: { job: flotilla, severity: warning }
            exp_annotations:
              summary: "The standby has no recent whole state"
              description: "Read the output of `flotilla restore TARGET --follow`, and check the source."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillastandbybehind
  - name: standby_stalled fires on any node, after 5m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="standby_stalled"}
        values: 0 1x10
      - series: flotilla_health_findings{job="flotilla",instance="n2",code="standby_stalled"}
        values: 0x10
    alert_rule_test:
      - { eval_time: 5m, alertname: FlotillaStandbyStalled }
      - eval_time: 8m
        alertname: FlotillaStandbyStalled
        exp_alerts:
          - exp_labels: { job: flotilla, severity: warning }
            exp_annotations:
              summary: "Nothing keeps the standby up to date"
              description: "Run `flotilla restore TARGET --follow` again, or read its output."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillastandbystalled
  - name: namespace_loading fires on any node, after 1h
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="namespace_loading"}
        values: 0 1x70
      - series: flotilla_health_findings{job="flotilla",instance="n2",code="namespace_loading"}
        values: 0x70
    alert_rule_test:
      - { eval_time: 1h, alertname: FlotillaNamespaceLoading }
      - eval_time: 63m
        alertname: FlotillaNamespaceLoading
        exp_alerts:
          - exp_labels: { job: flotilla, severity: critical }
            exp_annotations:
              summary: "A restore or an import into a namespace has not ended"
              description: "The namespace refuses clients. `flotilla status` names it."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillanamespaceloading
  - name: audit_lines_lost fires on any node, after 1m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="audit_lines_lost"}
        values: 0 1x5
    alert_rule_test:
      - { eval_time: 1m, alertname: FlotillaAuditLinesLost }
      - eval_time: 4m
        alertname: FlotillaAuditLinesLost
        exp_alerts:
          - exp_labels: { job: flotilla, severity: warning }
            exp_annotations:
              summary: "An audit log has a gap"
              description: "A node could not write some lines. `flotilla status` names it."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillaauditlineslost
  - name: node_starting fires for its node, after 15m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="node_starting"}
        values: 0 1x20
    alert_rule_test:
      - { eval_time: 15m, alertname: FlotillaNodeStarting }
      - eval_time: 18m
        alertname: FlotillaNodeStarting
        exp_alerts:
          - exp_labels: { job: flotilla, instance: n1, severity: warning }
            exp_annotations:
              summary: "n1 has not founded or joined a cluster"
              description: "The node serves no key. Its log says what it waits for."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillanodestarting
  - name: link_unstable fires after 5m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="link_unstable"}
        values: 0 1x70
    alert_rule_test:
      - { eval_time: 5m, alertname: FlotillaLinkUnstable }
      - eval_time: 8m
        alertname: FlotillaLinkUnstable
        exp_alerts:
          - exp_labels: { job: flotilla, severity: warning }
            exp_annotations:
              summary: "A link between nodes keeps breaking or losing packets"
              description: "`flotilla status` names the nodes."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillalinkunstable
  - name: disk_slow fires after 5m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="disk_slow"}
        values: 0 1x70
    alert_rule_test:
      - { eval_time: 5m, alertname: FlotillaDiskSlow }
      - eval_time: 8m
        alertname: FlotillaDiskSlow
        exp_alerts:
          - exp_labels: { job: flotilla, severity: warning }
            exp_annotations:
              summary: "Syncs of a node take a quarter of a second or more"
              description: "`flotilla status` names the node."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotilladiskslow
  - name: nodes_disagree and replicas_behind fire without any other metric, after 15m
    interval: 1m
    input_series:
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="nodes_disagree"}
        values: 0 1x70
      - series: flotilla_health_findings{job="flotilla",instance="n1",code="replicas_behind"}
        values: 0 1x70
    alert_rule_test:
      - { eval_time: 15m, alertname: FlotillaReplicationImpaired }
      - eval_time: 18m
        alertname: FlotillaReplicationImpaired
        exp_alerts:
          - exp_labels: { job: flotilla, code: nodes_disagree, severity: warning }
            exp_annotations:
              summary: "The finding nodes_disagree has lasted for 15 minutes"
              description: "`flotilla status` names the nodes and the next step."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillareplicationimpaired
          - exp_labels: { job: flotilla, code: replicas_behind, severity: warning }
            exp_annotations:
              summary: "The finding replicas_behind has lasted for 15 minutes"
              description: "`flotilla status` names the nodes and the next step."
              runbook: http://localhost:8080/docs/troubleshooting.md#flotillareplicationimpaired
