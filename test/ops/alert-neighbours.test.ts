// Replays the unit tests of the rules side by side in one Prometheus. Each case is a cluster, so
// each has a healthy neighbour and many sick ones, all with the same names of nodes and shards.
import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { stringify } from "yaml";
import { limits } from "../support/limits.ts";
import { run } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { whyNoProgram } from "./support/debian-program.ts";
import { readRuleFile, rules, rulesFolder } from "./support/rules.ts";

interface Series {
  readonly series: string;
  readonly values: string;
}

interface Case {
  readonly name: string;
  readonly interval: string;
  readonly input_series: readonly Series[];
  readonly alert_rule_test?: readonly { readonly eval_time: string }[];
  readonly promql_expr_test?: readonly { readonly eval_time: string }[];
}

/** A cluster, whose series have `CLUSTER` in place of the labels that identify it. */
interface Cluster {
  readonly name: string;
  readonly series: readonly Series[];
}

/** Cases of one file that have the same interval of samples, and so can run together. */
interface Batch {
  readonly evaluationInterval: string;
  readonly interval: string;
  readonly seconds: number;
  readonly clusters: readonly Cluster[];
}

/** Every cluster runs once in each setting. `job` is the model for the others. */
const settings = {
  job: (at: number) => `job="job-${at}"`,
  namespace: (at: number) => `job="kv",namespace="namespace-${at}"`,
  cluster: (at: number) => `job="kv",cluster="cluster-${at}"`,
  reader: (at: number) => `job="kv",namespace="reader-${at}"`,
};

const healthyName = "A healthy cluster";

/** The first value of each series of a healthy node, and its growth with each sample. */
const healthyNode = {
  "up{}": "1+0",
  "process_start_time_seconds{}": "1+0",
  "flotilla_build_info{}": "1+0",
  'flotilla_node_role{role="voter"}': "1+0",
  'flotilla_cluster_members{state="connected"}': "3+0",
  'flotilla_cluster_voters{state="connected"}': "3+0",
  'flotilla_peer_up{peer="NEXT"}': "1+0",
  'flotilla_shard_spare_voters{shard="1"}': "1+0",
  'flotilla_raft_commit_index{shard="1"}': "0+9",
  'flotilla_raft_applied_index{shard="1"}': "0+9",
  'flotilla_raft_follower_lag_seconds{shard="1",peer="NEXT"}': "0+0",
  'flotilla_http_requests_total{method="PUT",code="200"}': "0+900",
  'flotilla_http_latency_seconds_bucket{method="PUT",le="0.01"}': "0+900",
  'flotilla_http_latency_seconds_bucket{method="PUT",le="+Inf"}': "0+900",
  'flotilla_shard_leaderless_seconds_bucket{le="3"}': "0+1",
  'flotilla_shard_leaderless_seconds_bucket{le="10"}': "0+1",
  'flotilla_shard_leaderless_seconds_bucket{le="+Inf"}': "0+1",
  'flotilla_snapshots_total{op="send"}': "0+1",
  'flotilla_job_arc_moves{state="done"}': "0+1",
  "flotilla_storage_disk_free_bytes{}": "900+0",
  "flotilla_storage_disk_size_bytes{}": "1000+0",
  "flotilla_storage_disk_low{}": "0+0",
  "flotilla_backup_interval_seconds{}": "3600+0",
  'flotilla_backup_age_seconds{kind="scheduled"}': "60+0",
};

function healthyCluster(samples: number): Cluster {
  const series = [1, 2, 3].flatMap((node) =>
    Object.entries(healthyNode).map(([name, values]) => ({
      series: name
        .replace("{", `{CLUSTER,instance="n${node}",`)
        .replace("NEXT", `n${(node % 3) + 1}`),
      values: `${values}x${samples}`,
    })),
  );
  return { name: healthyName, series };
}

/** Metrics that a reader reports as any other node does. */
const sharedView =
  /^(up|flotilla_(build_info|peer_up|cluster_\w+|shard_leaderless|slowest_failover_seconds|health_findings|jobs|backup_age_seconds))\{/;

/** Returns the series of a cluster with the reader r1, which shares the fate and the view of n1. */
function withReader(all: readonly Series[]): readonly Series[] {
  const hasVoters = all.some(({ series }) => series.startsWith("flotilla_cluster_voters"));
  const changed = (values: string, change: (value: number) => number): string =>
    values.replaceAll(/(?<=^| )\d+/g, (value) => String(change(Number(value))));
  const counted = all.flatMap(({ series, values }) => {
    if (!series.startsWith("flotilla_cluster_members")) {
      return [{ series, values }];
    }
    const added = Number(series.includes('"connected"'));
    const members = { series, values: changed(values, (value) => value + added) };
    return hasVoters
      ? [members]
      : [members, { series: series.replace("members", "voters"), values }];
  });
  const added = counted
    .filter(({ series }) => series.includes('instance="n1"'))
    .flatMap(({ series, values }) => {
      const own = series.replace('instance="n1"', 'instance="r1"');
      if (series.startsWith("flotilla_build_info")) {
        return [
          { series: own, values },
          { series: 'flotilla_node_role{CLUSTER,instance="r1",role="reader"}', values },
          { series: 'flotilla_peer_up{CLUSTER,instance="n1",peer="r1"}', values },
        ];
      }
      if (series.startsWith("flotilla_backup_interval_seconds")) {
        return [{ series: own, values: changed(values, () => 0) }];
      }
      return sharedView.test(series) ? [{ series: own, values }] : [];
    });
  return [...counted, ...added];
}

function secondsOf(duration: string): number {
  const [, count, unit = ""] = /^(\d+)([smhd])$/.exec(duration) ?? assert.fail(duration);
  return Number(count) * ({ s: 1, m: 60, h: 3600, d: 86_400 }[unit] ?? NaN);
}

function clustersOf({ name, input_series }: Case): readonly Cluster[] {
  const job = /\bjob="[^"]+"/;
  return [...Map.groupBy(input_series, ({ series }) => job.exec(series)?.[0])].map(([id, all]) => ({
    name: `${name} (${id})`,
    series: all.map(({ series, values }) => ({ series: series.replace(job, "CLUSTER"), values })),
  }));
}

function batchesOf(file: string): readonly Batch[] {
  const content = readRuleFile(file) as { evaluation_interval: string; tests: readonly Case[] };
  return [...Map.groupBy(content.tests, ({ interval }) => interval)].map(([interval, cases]) => {
    const checks = cases.flatMap((each) => [
      each.alert_rule_test ?? [],
      each.promql_expr_test ?? [],
    ]);
    const seconds = Math.max(...checks.flat().map((check) => secondsOf(check.eval_time)));
    const healthy = healthyCluster(Math.ceil(seconds / secondsOf(interval)));
    const clusters = [healthy, ...cases.flatMap(clustersOf)];
    return { evaluationInterval: content.evaluation_interval, interval, seconds, clusters };
  });
}

/** Returns a unit test that queries all results of all rules, each summed over the whole time. */
function unitTestOf({ evaluationInterval, interval, seconds, clusters }: Batch): object {
  const input = clusters.flatMap((cluster, at) =>
    Object.entries(settings).flatMap(([setting, labels]) =>
      (setting === "reader" ? withReader(cluster.series) : cluster.series).map((each) => ({
        ...each,
        series: each.series.replace("CLUSTER", labels(at)),
      })),
    ),
  );
  const queries = ["ALERTS", ...rules.flatMap(({ record }) => record ?? [])].map((name) => ({
    expr: `label_replace(sum_over_time(${name}[${seconds}s]), "rule", "${name}", "", "")`,
    eval_time: `${seconds}s`,
  }));
  return {
    rule_files: ["recording.yml", "alerts.yml"].map((name) =>
      fileURLToPath(new URL(name, rulesFolder)),
    ),
    group_eval_order: ["flotilla-recording", "flotilla-availability", "flotilla-alerts"],
    evaluation_interval: evaluationInterval,
    tests: [{ interval, input_series: input, promql_expr_test: queries }],
  };
}

/** Returns the results by setting and cluster, such as `job-0`, without the cluster's labels. */
async function replay(batch: Batch, file: string): Promise<ReadonlyMap<string, string[]>> {
  await writeFile(file, stringify(unitTestOf(batch)));
  // The queries expect no samples, so promtool prints all that it finds.
  const { stdout, stderr } = await run("promtool", ["test", "rules", file], {
    timeoutMs: limits.jobMs,
  });
  const found = (stdout + stderr).split("\n").filter((line) => /^\s*got:/.test(line));
  assert.ok(found.length > 0, stdout + stderr);
  const results = new Map<string, string[]>();
  for (const [, labels = "", value] of found.join().matchAll(/\{([^}]*)\} ([^\s,]+)/g)) {
    const [id] = /\b(job|namespace|cluster|reader)-\d+/.exec(labels) ?? [];
    assert.ok(id !== undefined, `this result names no cluster: ${labels}`);
    const own = labels.split(", ").filter((label) => !/^(job|namespace|cluster)=/.test(label));
    // The order of additions can change the last digits.
    const result = `${own.join()} ${Number(value).toPrecision(9)}`;
    results.set(id, [...(results.get(id) ?? []), result].sort());
  }
  return results;
}

const skip = (await whyNoProgram("promtool", "prometheus")) ?? false;

test("other clusters and readers change no result of a rule", { skip }, async (context) => {
  const file = join(await temporaryDirectory(context), "replay.yml");
  // The cases of upgrades are about series with incomplete labels.
  const files = readdirSync(rulesFolder).filter((name) => /(?<!^upgrade)_test\.yml$/.test(name));
  const alertsOf = (results: readonly string[]): readonly string[] =>
    results.filter((result) => result.includes('rule="ALERTS"'));
  const seen: string[] = [];
  for (const batch of files.flatMap(batchesOf)) {
    const results = await replay(batch, file);
    for (const [at, { name }] of batch.clusters.entries()) {
      const of = (setting: keyof typeof settings): readonly string[] =>
        results.get(`${setting}-${at}`) ?? [];
      assert.deepEqual(of("namespace"), of("job"), `${name}: by namespace`);
      assert.deepEqual(of("cluster"), of("job"), `${name}: by the label cluster`);
      // An alert about n1 may also fire for the reader.
      const asN1 = alertsOf(of("reader")).map((result) => result.replace('"r1"', '"n1"'));
      assert.deepEqual(new Set(asN1), new Set(alertsOf(of("job"))), `${name}: with a reader`);
      if (name === healthyName) {
        assert.deepEqual(alertsOf(of("job")), [], name);
      }
      seen.push(...of("job").filter((result) => !/alertstate="pending"| NaN$/.test(result)));
    }
  }
  const untested = rules
    .map(({ alert, record }) => alert ?? record)
    .filter((name) => !seen.some((result) => result.includes(`"${name}"`)));
  assert.deepEqual(untested, [], "every rule needs a unit test in which it has a result");
});
