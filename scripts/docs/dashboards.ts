import {
  byNode,
  choice,
  nodeFilter,
  quantiles,
  row,
  series,
  stat,
  table,
  timeline,
} from "./panel-kinds.ts";
import type { Dashboard, Step } from "./panels.ts";

const goodWhenZero: readonly Step[] = [
  { from: null, color: "green" },
  { from: 1, color: "red" },
];
/** Some nodes may be too few, so no number is green. */
const badWhenZero: readonly Step[] = [
  { from: null, color: "red" },
  { from: 1, color: "blue" },
];
const availabilitySteps: readonly Step[] = [
  { from: null, color: "red" },
  { from: 0.99, color: "yellow" },
  { from: 0.999, color: "green" },
];
const recoverySteps: readonly Step[] = [
  { from: null, color: "green" },
  { from: 1, color: "yellow" },
  { from: 3, color: "red" },
];

/** Leaves out the requests of probes and of Prometheus. */
const ofClients = 'route!~"/livez|/readyz|/metrics|/v1/nodes/targets"';

/** Dashboard of the whole cluster: its health, load and latency. */
export const overview: Dashboard = {
  uid: "flotilla-overview",
  title: "Flotilla: overview",
  description: "Health, load and latency of the whole cluster.",
  variables: [],
  rows: [
    row(
      "Is it well?",
      stat(
        "Nodes up",
        "Nodes that Prometheus can scrape.",
        "short",
        "sum(up) or vector(0)",
        badWhenZero,
      ),
      stat(
        "Shards without a leader",
        "They accept neither writes nor linearizable reads. Halted shards count, and all do while no node answers.",
        "short",
        "sum(1 - flotilla:shard_up)",
        goodWhenZero,
      ),
      stat(
        "Availability, 5 min",
        "Share of the time in which shards worked. Time in which no node answers counts as an outage.",
        "percentunit",
        "flotilla:availability:ratio_rate5m",
        availabilitySteps,
      ),
      stat(
        "Slowest failover, 1 h",
        "The longest time for which a shard did not work, also if that still lasts. Planned hand-overs do not count.",
        "s",
        "max_over_time(flotilla:outage_seconds:max[1h])",
        recoverySteps,
      ),
      stat(
        "Replicas that differ",
        "Digest mismatches since start. Must be 0.",
        "short",
        "sum(flotilla_digest_mismatches_total)",
        goodWhenZero,
      ),
      stat(
        "Alerts firing",
        "Prometheus lists them.",
        "short",
        'count(ALERTS{alertstate="firing"}) or vector(0)',
        goodWhenZero,
      ),
    ),
    row(
      "Load",
      series(
        "Requests",
        "Served, by method, and failed with 5xx. Without probes and scrapes.",
        "reqps",
        [
          {
            expr: `sum by (method) (rate(flotilla_http_requests_total{code!~"5..|499",${ofClients}}[$__rate_interval]))`,
            legend: "{{method}}",
          },
          {
            expr: `sum(rate(flotilla_http_requests_total{code=~"5..",${ofClients}}[$__rate_interval]))`,
            legend: "failed",
          },
          {
            expr: `sum(rate(flotilla_http_requests_total{code="499",${ofClients}}[$__rate_interval]))`,
            legend: "left by the client",
          },
        ],
      ),
      series(
        "Failed requests",
        "Share of answers with 5xx in 5 minutes, without probes. Nodes that are down count nothing.",
        "percentunit",
        [{ expr: "flotilla:http_errors:ratio_rate5m", legend: "5xx" }],
      ),
      quantiles(
        "Latency",
        "Duration of requests, without waits, streams, transfers of large values, refusals with 503, probes and scrapes.",
        "flotilla_http_latency_seconds",
        "method",
      ),
    ),
    row(
      "Who leads",
      series(
        "Shards led",
        "One node usually leads all shards, and hands some over when it is busy.",
        "short",
        [{ expr: "sum by (instance) (flotilla_raft_is_leader)", legend: "{{instance}}" }],
      ),
      series("Leader changes", "New leaders seen, per minute, by shard.", "short", [
        {
          expr: "max by (shard) (rate(flotilla_raft_leader_changes_total[$__rate_interval])) * 60",
          legend: "shard {{shard}}",
        },
      ]),
      series(
        "Time without a leader",
        "The longest present outage, or failover of the last two minutes.",
        "s",
        [{ expr: "flotilla:outage_seconds:max", legend: "longest" }],
      ),
    ),
    row(
      "Backups",
      series("Age of the last backup", "Empty: there is none, or no node answers.", "s", [
        { expr: "min(flotilla_backup_age_seconds)", legend: "age" },
        { expr: "max(flotilla_backup_interval_seconds) > 0", legend: "interval" },
      ]),
      series("Size of the last backup", "After compression.", "bytes", [
        { expr: "max(flotilla_backup_size_bytes)", legend: "size" },
      ]),
      series("Failed attempts", "Since the last verified backup of the schedule.", "short", [
        { expr: "max(flotilla_backup_consecutive_failures)", legend: "failures" },
      ]),
    ),
    row(
      "Moves",
      series("Jobs", "Jobs that change the cluster, and those of them that wait.", "short", [
        { expr: "max by (state) (flotilla_jobs)", legend: "{{state}}" },
      ]),
      series("Replicas", "Replicas on each node.", "short", [
        { expr: "sum by (instance) (flotilla_shards)", legend: "{{instance}}" },
      ]),
      series("Copied data", "Snapshots that each node sends to new replicas.", "Bps", [
        {
          expr: 'sum by (instance) (rate(flotilla_snapshot_bytes_total{op="send"}[$__rate_interval]))',
          legend: "{{instance}}",
        },
      ]),
      series(
        "Pauses of copying",
        "Share of the time for which copying pauses, because nodes are busy with clients.",
        "percentunit",
        [
          {
            expr: "rate(flotilla_snapshot_pause_seconds_total[$__rate_interval])",
            legend: "{{instance}}",
          },
        ],
      ),
    ),
    row(
      "Machines",
      series("CPU", "Cores in use.", "short", [
        { expr: "rate(process_cpu_seconds_total[$__rate_interval])", legend: "{{instance}}" },
      ]),
      series("Memory", "Resident.", "bytes", [
        { expr: "process_resident_memory_bytes", legend: "{{instance}}" },
      ]),
      quantiles(
        "Synced writes",
        "Every write waits for this on a majority.",
        "flotilla_storage_sync_duration_seconds",
        "instance",
      ),
    ),
    row(
      "Namespaces",
      series(
        "Quota used",
        "A full namespace refuses puts. Old versions count too.",
        "percentunit",
        [
          {
            expr: "max by (name) (flotilla_namespace_used_bytes / flotilla_namespace_quota_bytes)",
            legend: "{{name}}",
          },
        ],
      ),
      series("Size and quota", "Size of all versions, in the largest replica.", "bytes", [
        { expr: "max by (name) (flotilla_namespace_used_bytes)", legend: "{{name}}" },
        { expr: "max by (name) (flotilla_namespace_quota_bytes)", legend: "{{name}} quota" },
      ]),
      series("Calls of etcd clients", "Ended, by method and status code.", "reqps", [
        {
          expr: "sum by (method, code) (rate(flotilla_etcd_requests_total[$__rate_interval]))",
          legend: "{{method}} {{code}}",
        },
      ]),
      quantiles(
        "Latency of etcd clients",
        "By method, without streams, calls that end as unavailable, and the waits for locks and elections.",
        "flotilla_etcd_request_duration_seconds",
        "method",
        '{method!~"Lock|Campaign"}',
      ),
    ),
  ],
};

/** Dashboard of the shards: their leaders, slow followers and outages. */
export const shards: Dashboard = {
  uid: "flotilla-shards",
  title: "Flotilla: shards",
  description: "Leaders, slow followers and outages of each shard.",
  variables: [choice("shard", "Shard", "flotilla_raft_term")],
  rows: [
    row(
      "Leaders",
      timeline(
        "Has a leader",
        "Red while the shard has no leader or has halted, and while no node answers.",
        'flotilla:shard_up{shard=~"$shard"}',
        "shard {{shard}}",
      ),
      table(
        "Who leads",
        "The replica that leads, by shard.",
        'flotilla_raft_is_leader{shard=~"$shard"} == 1',
      ),
    ),
    row(
      "Availability",
      series("Availability, 5 min", "Share of the time in which the shard worked.", "percentunit", [
        {
          expr: 'flotilla:shard_availability:ratio_rate5m{shard=~"$shard"}',
          legend: "shard {{shard}}",
        },
      ]),
      stat(
        "Availability in the time range",
        "Mean of the chosen shards. Restarts of nodes do not reset it.",
        "percentunit",
        'avg(avg_over_time(flotilla:shard_availability:ratio{shard=~"$shard"}[$__range]))',
        availabilitySteps,
      ),
      series("Term", "Grows with every election, after an outage by thousands.", "short", [
        { expr: 'max by (shard) (flotilla_raft_term{shard=~"$shard"})', legend: "shard {{shard}}" },
      ]),
    ),
    row(
      "Replication",
      series("Entries behind", "Entries that members lack, according to their leader.", "short", [
        {
          expr: 'flotilla_raft_follower_lag_entries{shard=~"$shard"}',
          legend: "shard {{shard}} {{peer}}",
        },
      ]),
      series("Time behind", "For how long a member has lacked entries.", "s", [
        {
          expr: 'flotilla_raft_follower_lag_seconds{shard=~"$shard"}',
          legend: "shard {{shard}} {{peer}}",
        },
      ]),
      series("Entries committed", "Per second, according to the leader.", "short", [
        {
          // The index can fall at a restart, which `rate` would take for a start from zero.
          expr: 'max by (shard) (clamp_min(deriv(flotilla_raft_commit_index{shard=~"$shard"}[$__rate_interval]), 0) and flotilla_raft_is_leader == 1)',
          legend: "shard {{shard}}",
        },
      ]),
    ),
    row(
      "Logs",
      series("Log length", "Entries that are not compacted.", "short", [
        {
          expr: 'max by (shard) (flotilla_raft_log_entries{shard=~"$shard"})',
          legend: "shard {{shard}}",
        },
      ]),
      series("Not applied yet", "Committed entries that a replica has yet to apply.", "short", [
        {
          expr: 'max by (shard) (flotilla_raft_commit_index{shard=~"$shard"} - flotilla_raft_applied_index)',
          legend: "shard {{shard}}",
        },
      ]),
      series("Waiting proposals", "Writes in progress.", "short", [
        {
          expr: 'sum by (shard) (flotilla_raft_proposals_pending{shard=~"$shard"})',
          legend: "shard {{shard}}",
        },
      ]),
    ),
    row(
      "Arc moves",
      series("Shards and moves", "Of the cluster, and of the job that changes them.", "short", [
        { expr: "max by (state) (flotilla_cluster_shards)", legend: "{{state}} shards" },
        { expr: "max(flotilla_recommended_new_shards)", legend: "recommended to add" },
        { expr: "max(flotilla_cluster_machines)", legend: "machines" },
        { expr: "max by (state) (flotilla_job_arc_moves)", legend: "{{state}} moves" },
      ]),
      series("Data moved", "By the job that adds or removes shards now.", "bytes", [
        { expr: "max(flotilla_job_moved_bytes)", legend: "copied" },
      ]),
      series("Pause of moving keys", "From their release until the new shard serves them.", "s", [
        {
          expr: "histogram_quantile(0.99, sum by (le) (rate(flotilla_arc_move_pause_seconds_bucket[5m])))",
          legend: "p99",
        },
      ]),
    ),
    row(
      "Transactions",
      series("Oldest key lock", "Other requests for a locked key wait, or fail.", "s", [
        {
          expr: 'max by (shard) (flotilla_key_lock_age_seconds{shard=~"$shard"})',
          legend: "shard {{shard}}",
        },
      ]),
      series("Open transactions", "Parts lock keys. Decisions wait for other shards.", "short", [
        { expr: 'sum(flotilla_transaction_open_parts{shard=~"$shard"})', legend: "parts" },
        { expr: 'sum(flotilla_transaction_open_decisions{shard=~"$shard"})', legend: "decisions" },
      ]),
      series("Outcomes", "Coordinated transactions of the whole cluster, per second.", "ops", [
        {
          expr: "sum by (outcome) (rate(flotilla_transactions_total[$__rate_interval]))",
          legend: "{{outcome}}",
        },
        {
          expr: "sum(rate(flotilla_transaction_conflicts_total[$__rate_interval]))",
          legend: "conflicts",
        },
        {
          expr: "sum(rate(flotilla_transaction_resolutions_total[$__rate_interval]))",
          legend: "left open",
        },
      ]),
    ),
  ],
};

/** Dashboard of single nodes: their machine, disk and connections to other nodes. */
export const node: Dashboard = {
  uid: "flotilla-node",
  title: "Flotilla: node",
  description: "A single process with its machine, its disk and its connections to other nodes.",
  variables: [choice("instance", "Node", "flotilla_build_info")],
  rows: [
    row(
      "Process",
      series("CPU", "Cores in use.", "short", [
        byNode("rate(process_cpu_seconds_total{$}[$__rate_interval])"),
      ]),
      series("Memory", "Resident, and the part that is the JavaScript heap.", "bytes", [
        { ...byNode("process_resident_memory_bytes{$}"), legend: "{{instance}} resident" },
        { ...byNode("nodejs_heap_size_used_bytes{$}"), legend: "{{instance}} heap" },
      ]),
      series(
        "Event loop",
        "p99 of the time between two timer events that are due every 50 ms. Long delays cause elections.",
        "s",
        [byNode("nodejs_eventloop_lag_p99_seconds{$}")],
      ),
      quantiles(
        "Tick delay",
        "Delay of Raft's ticks.",
        "flotilla_tick_delay_seconds",
        "instance",
        nodeFilter,
      ),
    ),
    row(
      "Disk",
      quantiles(
        "Synced writes",
        "One batch of one turn.",
        "flotilla_storage_sync_duration_seconds",
        "instance",
        nodeFilter,
      ),
      series(
        "Entries per write",
        "More entries per write mean less disk work for each entry.",
        "short",
        [
          byNode(
            "rate(flotilla_storage_batch_entries_sum{$}[$__rate_interval]) / rate(flotilla_storage_batch_entries_count{$}[$__rate_interval])",
          ),
        ],
      ),
      series("Space left", "A full disk stops the node.", "bytes", [
        byNode("flotilla_storage_disk_free_bytes{$}"),
      ]),
      series("Data", "Size of the data directory.", "bytes", [
        byNode("flotilla_storage_size_bytes{$}"),
      ]),
    ),
    row(
      "Peers",
      timeline(
        "Connected",
        "Red while the stream is down.",
        'flotilla_peer_up{instance=~"$instance"}',
        "{{instance}} to {{peer}}",
      ),
      series(
        "Suspicion",
        "Phi-accrual failure detector: above 8, the peer has almost certainly failed.",
        "short",
        [{ ...byNode("flotilla_peer_suspicion{$}"), legend: "{{instance}} of {{peer}}" }],
      ),
      series("Round trip", "p99, measured on frames that travel anyway.", "s", [
        {
          ...byNode(
            "histogram_quantile(0.99, sum by (instance, peer, le) (rate(flotilla_peer_round_trip_seconds_bucket{$}[$__rate_interval])))",
          ),
          legend: "{{instance}} to {{peer}}",
        },
      ]),
      series("Traffic", "Bytes per second.", "Bps", [
        {
          ...byNode("rate(flotilla_peer_bytes_total{$}[$__rate_interval])"),
          legend: "{{instance}} {{direction}} {{peer}}",
        },
      ]),
    ),
    row(
      "Work",
      series("Replicas", "By role.", "short", [
        { ...byNode("flotilla_shards{$}"), legend: "{{instance}} {{role}}" },
      ]),
      series("Requests in progress", "", "short", [byNode("flotilla_http_requests_in_flight{$}")]),
      series("Watchers", "Open watches.", "short", [byNode("flotilla_watchers{$}")]),
      series("Snapshots in progress", "Sent and received.", "short", [
        { ...byNode("flotilla_snapshots_in_progress{$}"), legend: "{{instance}} {{op}}" },
      ]),
    ),
    row(
      "Users",
      series("Operations by user", "", "ops", [byUser("operations")]),
      series("Bytes by user", "Bodies of requests and answers.", "Bps", [byUser("bytes")]),
      series("Limited by user", "Requests refused or delayed.", "reqps", [byUser("limited")]),
    ),
    row(
      "Turned away",
      series("Requests refused", "Requests refused before processing, by error code.", "reqps", [
        {
          ...byNode("rate(flotilla_http_rejected_total{$}[$__rate_interval])"),
          legend: "{{instance}} {{code}}",
        },
      ]),
      series("Watches reset", "Watches that had to send the whole current state again.", "short", [
        byNode("rate(flotilla_watch_resets_total{$}[$__rate_interval])"),
      ]),
    ),
  ],
};

/** Returns the query for the ten users with the highest rate. */
function byUser(counter: string) {
  const rates = `sum by (user) (rate(flotilla_user_${counter}_total{$}[$__rate_interval]))`;
  return { ...byNode(`topk(10, ${rates})`), legend: "{{user}}" };
}
