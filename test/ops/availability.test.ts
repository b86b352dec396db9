// Compares the panels of Grafana with a stopwatch. The rules keep their real times, so each fault
// needs a window of five minutes, most of which is waiting.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import type { LocalCluster } from "../../scripts/lib/local-cluster.ts";
import { startCluster } from "../support/cluster.ts";
import { keyOfEachShard } from "../support/cluster-view.ts";
import { until } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { whyNoProgram } from "./support/debian-program.ts";
import { panelQueries } from "./support/panel-queries.ts";
import { PrometheusServer } from "./support/prometheus-server.ts";

const windowMs = 300_000;
const outageMs = 70_000;
/** Time at the end of a window in which nodes return, and Prometheus notices it. */
const restMs = 55_000;
/**
 * The points by which the availability may be wrong, by the seconds between scrapes: those of
 * deploy/prometheus, and of the Helm chart. One scrape of the latter stands for five points.
 */
const pointsMax = new Map([
  [5, 3],
  [15, 8],
]);

interface Fault {
  readonly ids: readonly string[];
  readonly begin: "kill" | "pause" | "stop";
  readonly end: "restart" | "resume";
}

const faults: Readonly<Record<string, Fault>> = {
  "a dead majority": { ids: ["n1", "n2"], begin: "kill", end: "restart" },
  "a frozen majority": { ids: ["n2", "n3"], begin: "pause", end: "resume" },
  "a restart of all nodes": { ids: ["n1", "n2", "n3"], begin: "kill", end: "restart" },
};

/** Tries four times a second to write to each shard, through any node. */
class Stopwatch {
  readonly #tries: { readonly atMs: number; readonly hasWorked: boolean }[] = [];
  readonly #timer: NodeJS.Timeout;

  constructor(urls: readonly string[], keys: readonly string[]) {
    this.#timer = setInterval(() => keys.forEach((key) => void this.#try(urls, key)), 250);
  }

  /** Returns the percentage of the tries in the last window that have worked. */
  percent(): number {
    const tries = this.#tries.filter(({ atMs }) => atMs > performance.now() - windowMs);
    return (100 * tries.filter(({ hasWorked }) => hasWorked).length) / tries.length;
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
  }

  async #try(urls: readonly string[], key: string): Promise<void> {
    const atMs = performance.now();
    const writes = urls.map(async (url) => {
      const request = { method: "PUT", body: "x", signal: AbortSignal.timeout(1500) };
      const answer = await fetch(`${url}/v1/kv/${key}`, request);
      await answer.arrayBuffer();
      return answer.ok;
    });
    const answers = await Promise.all(writes.map((write) => write.catch(() => false)));
    this.#tries.push({ atMs, hasWorked: answers.includes(true) });
  }
}

/** Returns the values that the first panel with this title shows now. */
async function shown(prometheus: PrometheusServer, title: string): Promise<readonly number[]> {
  const { expr } = panelQueries("1m").find((each) => each.title === title) ?? assert.fail(title);
  return (await prometheus.query(expr)).map(({ value }) => Number(value[1]));
}

/** Causes a fault for `durationMs`, and calls `look` just before its end. */
async function cause(
  cluster: LocalCluster,
  { ids, begin, end }: Fault,
  durationMs: number,
  look: () => Promise<void> = async () => {},
): Promise<void> {
  await Promise.all(ids.map(async (id) => cluster[begin](id)));
  await delay(durationMs);
  try {
    await look();
  } finally {
    await Promise.all(ids.map(async (id) => cluster[end](id)));
    await cluster.ready(limits.settleMs);
  }
}

const options = {
  skip: (await whyNoProgram("prometheus")) ?? false,
  timeout: 4 * windowMs,
};

test("the recorded availability is that of a stopwatch", options, async (context) => {
  const { cluster, urls } = await startCluster(context, { shards: 2 });
  const targets = new Map(cluster.nodes.map(({ id, http }) => [id, http]));
  const servers = new Map<number, PrometheusServer>();
  for (const seconds of pointsMax.keys()) {
    const server = await PrometheusServer.start(targets, 1, seconds);
    context.after(() => server.stop());
    servers.set(seconds, server);
  }
  for (const server of servers.values()) {
    const nodesUp = async () => (await server.query("flotilla:up == 1")).length;
    await until("Prometheus has seen all nodes", async () => (await nodesUp()) === 3);
  }
  using stopwatch = new Stopwatch(urls, [...(await keyOfEachShard(urls[0] ?? "")).values()]);
  let windowEndMs = performance.now();

  await context.test("a rolling restart and a frozen node are no outage", async () => {
    for (const { id } of cluster.nodes) {
      await cause(cluster, { ids: [id], begin: "stop", end: "restart" }, 15_000);
    }
    await cause(cluster, { ids: ["n3"], begin: "pause", end: "resume" }, 30_000);
    await delay(30_000);
    for (const server of servers.values()) {
      const [availability = NaN] = await shown(server, "Availability, 5 min");
      const [slowest = NaN] = await shown(server, "Slowest failover, 1 h");
      assert.ok(availability > 0.97, `the availability is ${availability}`);
      assert.ok(slowest < 15, `the slowest failover is ${slowest} s`);
    }
  });

  for (const [name, fault] of Object.entries(faults)) {
    windowEndMs += windowMs;
    await context.test(name, async (inner) => {
      await delay(windowEndMs - restMs - outageMs - performance.now());
      await cause(cluster, fault, outageMs, async () => {
        for (const server of servers.values()) {
          assert.deepEqual(await shown(server, "Shards without a leader"), [3]);
          assert.deepEqual(await shown(server, "Has a leader"), [0, 0, 0]);
          const [lasting = NaN] = await shown(server, "Time without a leader");
          assert.ok(lasting >= 15, `the outage has lasted ${lasting} s`);
        }
      });
      await delay(windowEndMs - performance.now());
      const truth = stopwatch.percent();
      const wrong: string[] = [];
      for (const [seconds, server] of servers) {
        const [ratio = NaN] = await shown(server, "Availability, 5 min");
        const figures = `stopwatch ${truth.toFixed(1)} %, recorded ${(100 * ratio).toFixed(1)} %`;
        inner.diagnostic(`${name}, scrapes every ${seconds} s: ${figures}`);
        const isClose = Math.abs(100 * ratio - truth) <= (pointsMax.get(seconds) ?? 0);
        wrong.push(...(isClose ? [] : [figures]));
      }
      assert.ok(truth < 80, "the fault was an outage");
      assert.deepEqual(wrong, []);
    });
  }
});
