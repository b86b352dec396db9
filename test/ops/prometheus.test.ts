import assert from "node:assert/strict";
import { test } from "node:test";
import { Metrics } from "../../server/telemetry/metrics.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { clusterSeenBy, keyOfEachShard } from "../support/cluster-view.ts";
import { whyNoProgram } from "./support/debian-program.ts";
import { panelQueries } from "./support/panel-queries.ts";
import { PrometheusServer } from "./support/prometheus-server.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { Writers } from "../support/writers.ts";

const reason = await whyNoProgram("prometheus");
if (reason !== null) {
  console.log(`the test with a real Prometheus is skipped: ${reason}`);
}

const alert = 'ALERTS{alertname="FlotillaShardWithoutLeader",alertstate="firing"}';

/**
 * Metrics that may have no value in this cluster, because they count rare events, or because the
 * cluster has no TLS and no users.
 */
const rare = [
  "flotilla_arc_moves_total",
  "flotilla_certificate_remaining_seconds",
  "flotilla_failed_operation_duration_seconds",
  "flotilla_http_connections_cut_total",
  "flotilla_issuer_fetches_total",
  "flotilla_large_value_bytes_total",
  "flotilla_large_value_steps_total",
  "flotilla_login_checks_total",
  "flotilla_queue_events_total",
  "flotilla_queue_jobs",
  "flotilla_queue_oldest_waiting_seconds",
  "flotilla_raft_leadership_transfers_total",
  "flotilla_raft_read_index_failures_total",
  "flotilla_replica_halted_entry",
  "flotilla_shard_halted",
  "flotilla_shard_leaderless",
  "flotilla_shard_stalled",
  "flotilla_snapshot_duration_seconds",
  "flotilla_snapshot_failures_total",
  "flotilla_snapshots_total",
  "flotilla_storage_errors_total",
  "flotilla_trace_spans_total",
  "flotilla_transaction_steps_total",
  "flotilla_user_bytes_total",
  "flotilla_user_limited_total",
  "flotilla_user_operations_total",
];

/** Queries that have no data without users, or without failed requests. */
const needsMore = /flotilla_user_|code=~"5\.\."|code="499"/;

test(
  "a real Prometheus sees the nodes, fills the dashboards, and raises and ends the alarm",
  { skip: reason ?? false },
  async (context) => {
    const flags = [`--backup-target=${await temporaryDirectory(context)}`];
    const etcdBasePorts = { default: await freePorts(3) };
    const { cluster, urls } = await startCluster(context, { flags, etcdBasePorts });
    const prometheus = await PrometheusServer.start(
      new Map(cluster.nodes.map(({ id, http }) => [id, http])),
    );
    context.after(() => prometheus.stop());
    const keys = [...(await keyOfEachShard(urls[0] ?? "")).values()];
    // This is just enough to keep the shards from becoming idle.
    const writers = new Writers({
      writers: keys.length,
      keyOf: (writer) => keys[writer] ?? "",
      urls: () => urls,
      pauseMs: 200,
    });
    context.after(() => writers.stop());

    await eventually("a client of etcd is served", limits.settleMs, async () => {
      const url = `${cluster.nodes[0]?.etcd["default"]}/v3/kv/put`;
      return (await fetch(url, { method: "POST", body: '{"key":"YQ=="}' })).ok || null;
    });
    await eventually("three targets up", limits.settleMs, async () =>
      (await prometheus.query("up == 1")).length === 3 ? true : null,
    );

    const queries = panelQueries("15s");
    assert.ok(queries.length > 40);
    const empty = new Map(queries.map((query) => [query.expr, query.dashboard]));
    await eventually(
      "every query of every dashboard answered with data",
      limits.jobMs,
      async () => {
        for (const [expr] of empty) {
          if ((await prometheus.query(expr)).length > 0 || needsMore.test(expr)) {
            empty.delete(expr);
          }
        }
        return empty.size === 0 ? true : null;
      },
    ).catch((error: unknown) => {
      throw new Error(
        `no data for ${[...empty].map(([expr, name]) => `${name}: ${expr}`).join("\n")}`,
        {
          cause: error,
        },
      );
    });
    context.diagnostic(`the ${queries.length} queries of the dashboards are valid`);
    // Some metrics get their first value from work in the background, such as the first backup.
    for (const { name } of new Metrics().definitions.filter((each) => !rare.includes(each.name))) {
      await eventually(`a value of ${name}`, limits.jobMs, async () =>
        (await prometheus.query(`{__name__=~"${name}(_count)?"}`)).length > 0 ? true : null,
      );
    }
    // Idle shards have fewer metrics, so the writers stop only now.
    await writers.stop();
    assert.deepEqual(await prometheus.query(alert), []);

    const [survivor, ...majority] = cluster.nodes;
    assert.ok(survivor !== undefined);
    for (const { id } of majority) {
      await cluster.kill(id);
    }
    const firing = await eventually("the alert fires", limits.jobMs, async () => {
      const results = await prometheus.query(alert);
      return results.length > 0 ? results : null;
    });
    assert.equal(firing[0]?.metric["severity"], "critical");

    for (const { id } of majority) {
      await cluster.restart(id);
    }
    await cluster.ready(limits.settleMs);
    await eventually("the survivor knows all leaders", limits.settleMs, async () => {
      const { shards } = await clusterSeenBy(survivor.url);
      return shards.every(({ leader }) => leader !== null) || null;
    });
    await eventually("the alert has ended", limits.jobMs, async () =>
      (await prometheus.query(alert)).length === 0 ? true : null,
    );
    const [recovery] = await eventually("a recorded recovery", limits.settleMs, async () => {
      const results = await prometheus.query("flotilla:outage_seconds:max > 0");
      return results.length > 0 ? results : null;
    });
    context.diagnostic(
      `the alarm fired and ended; recovery time recorded: ${recovery?.value[1]} s`,
    );
  },
);
