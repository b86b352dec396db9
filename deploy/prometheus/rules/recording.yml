# Expressions that several dashboards and alerts use, computed once. Names: level:metric:operation.
# As in alerts.yml, the labels job, namespace and cluster identify a cluster.
groups:
  - name: flotilla-recording
    rules:
      # The targets of removed nodes, which stay in the last list of a discovery URL that no longer
      # answers. Such a node was a peer, and the nodes with a cluster map have stopped naming it.
      # The rule reads its own results, so that an outage of these nodes does not bring it back.
      - record: flotilla:removed
        expr: >-
          up == 0 and on (job, namespace, cluster, instance) (flotilla:removed or (last_over_time(flotilla:peer_up:max[1d]) and on (job, namespace, cluster) flotilla_ring_epoch > 0))
          unless on (job, namespace, cluster, instance) label_replace(max by (job, namespace, cluster, peer) (flotilla_peer_up), "instance", "$1", "peer", "(.*)")
      # Whether each node answers. A target counts as a node once it has reported a version, so the
      # name of the job does not matter. The rule reads its own results to remember this.
      - record: flotilla:up
        expr: >-
          up and on (job, namespace, cluster, instance) (last_over_time(flotilla_build_info[1d]) or last_over_time(flotilla:up[1d]))
          unless on (job, namespace, cluster, instance) flotilla:removed
      # The time of the last successful scrape of a voting node. It is kept for a week, also if the
      # cluster has no targets any more. Readers alone are no cluster, so their job may vanish.
      - record: flotilla:last_voter_scrape:timestamp_seconds
        expr: >-
          max by (job, namespace, cluster) (timestamp(flotilla_build_info) unless on (job, namespace, cluster, instance) flotilla_node_role{role="reader"} == 1)
          or max by (job, namespace, cluster) (last_over_time(flotilla:last_voter_scrape:timestamp_seconds[7d])) > time() - 7 * 86400
      # The same for any node. It ends when only readers were scraped, and their job vanishes.
      - record: flotilla:last_scrape:timestamp_seconds
        expr: >-
          max by (job, namespace, cluster) (timestamp(flotilla_build_info)) or flotilla:last_voter_scrape:timestamp_seconds

      # The nodes' own view, which does not depend on the targets of Prometheus: whether any node
      # reaches each node, and the largest share of the voting nodes that one node reaches.
      - record: flotilla:peer_up:max
        expr: >-
          max by (job, namespace, cluster, instance) (label_replace(max by (job, namespace, cluster, peer) (flotilla_peer_up), "instance", "$1", "peer", "(.*)"))
      - record: flotilla:connected_nodes:ratio
        expr: >-
          max by (job, namespace, cluster) (flotilla_cluster_voters{state="connected"}) / max by (job, namespace, cluster) (sum by (job, namespace, cluster, instance) (flotilla_cluster_voters))

      - record: flotilla:http_requests:rate1m
        expr: sum by (job, namespace, cluster, method) (rate(flotilla_http_requests_total[1m]))
      # Only 5xx responses count as errors. 4xx responses are expected, for example when a condition
      # fails. Probes are left out, because 503 is their way to say no.
      - record: flotilla:http_errors:ratio_rate5m
        expr: >-
          (sum by (job, namespace, cluster) (rate(flotilla_http_requests_total{code=~"5..",route!~"/livez|/readyz"}[5m])) or sum by (job, namespace, cluster) (rate(flotilla_http_requests_total[5m])) * 0)
          / (sum by (job, namespace, cluster) (rate(flotilla_http_requests_total{route!~"/livez|/readyz"}[5m])) > 0)
      - record: flotilla:http_request_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (job, namespace, cluster, method, le) (rate(flotilla_http_latency_seconds_bucket[5m])))
      - record: flotilla:commit_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (job, namespace, cluster, instance, le) (rate(flotilla_raft_commit_duration_seconds_bucket[5m])))
      - record: flotilla:sync_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (job, namespace, cluster, instance, le) (rate(flotilla_storage_sync_duration_seconds_bucket[5m])))

  # These rules judge the latest scrape, so they must run at least as often as Prometheus scrapes.
  # A series that ends while Prometheus is down keeps its last value for five minutes. So they also
  # ask whether a node is up, and whether its last scrape is recent.
  - name: flotilla-availability
    interval: 5s
    rules:
      # Exists while no voting node reports a shard. That counts as an outage, because Prometheus
      # cannot tell it from one. Unless a scrape has failed, Prometheus must have run for a minute:
      # after its own downtime, it has not asked yet.
      - record: flotilla:voters_silent
        expr: >-
          (flotilla:last_voter_scrape:timestamp_seconds > bool 0)
          unless on (job, namespace, cluster) (flotilla_raft_has_leader unless on (job, namespace, cluster, instance) (up == 0 or time() - timestamp(up) > 150 or flotilla_node_role{role="reader"} == 1))
          and on (job, namespace, cluster) (flotilla:up == 0 or last_over_time(flotilla:last_voter_scrape:timestamp_seconds[1m] offset 1m))
      # Whether each shard works: a voting node knows its leader, and it has not halted or
      # stalled. So a node that is cut off changes nothing. While no node answers, the rule reads
      # its own results to know which shards there are.
      - record: flotilla:shard_up
        expr: >-
          max by (job, namespace, cluster, shard) (((flotilla_shard_leaderless or flotilla_shard_halted or flotilla_shard_stalled) * 0 or flotilla_raft_has_leader) unless on (job, namespace, cluster, instance) (up == 0 or time() - timestamp(up) > 150 or flotilla_node_role{role="reader"} == 1))
          or (flotilla:shard_up * 0 and on (job, namespace, cluster) flotilla:voters_silent)
      # The share of the last scrape interval in which each shard worked. The replica that has
      # counted least time without a leader decides, among those that have watched the whole
      # interval. That leaves out nodes that are away or have just returned, and frozen ones: their
      # next scrape is a second overdue, or the previous one hung. It also leaves out replicas that
      # do not notice an outage: readers, learners, and those of a halted shard. Without any other
      # replica, the state at the scrape decides, and the interval that ends an outage counts half.
      - record: flotilla:shard_availability:ratio
        expr: >-
          max by (job, namespace, cluster, shard) (
          clamp_min(1 - irate(flotilla_shard_unavailable_seconds_total[5m]), 0) and flotilla_raft_has_leader
          unless on (job, namespace, cluster, instance) (up == 0 or time() - timestamp(up) > 150 or idelta(up[5m]) != 0 or idelta(process_start_time_seconds[5m]) != 0 or flotilla_node_role{role="reader"} == 1)
          unless on (job, namespace, cluster, instance) (time() - timestamp(up) > 1 + 300 / count_over_time(up[5m]) or idelta(scrape_duration_seconds[5m]) < -1)
          unless ((flotilla_shard_leaderless or flotilla_shard_halted or flotilla_shard_stalled) and flotilla_raft_has_leader == 1))
          or flotilla:shard_up * clamp_min(flotilla:shard_availability:ratio, 0.5)
          or flotilla:shard_up
      - record: flotilla:availability:ratio
        expr: avg by (job, namespace, cluster) (flotilla:shard_availability:ratio) or flotilla:voters_silent * 0
      # Time in which Prometheus did not run has no samples, and counts neither way.
      - record: flotilla:shard_availability:ratio_rate5m
        expr: avg_over_time(flotilla:shard_availability:ratio[5m]) and flotilla:shard_up
      - record: flotilla:availability:ratio_rate5m
        expr: avg_over_time(flotilla:availability:ratio[5m])

      # Exists while a shard does not work. The rule reads its own results to keep the first time.
      - record: flotilla:shard_down_since:timestamp_seconds
        expr: >-
          (flotilla:shard_down_since:timestamp_seconds and flotilla:shard_up == 0) or (flotilla:shard_up == 0) + time()
      # The longest present outage or recent failover. New leaders measure failovers, which are too
      # short for scrapes. Prometheus measures outages, which the nodes may not survive.
      - record: flotilla:outage_seconds:max
        expr: max by (job, namespace, cluster) (time() - flotilla:shard_down_since:timestamp_seconds and flotilla:shard_up == 0 or flotilla_slowest_failover_seconds)
