import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import type { LocalCluster } from "../lib/local-cluster.ts";
import { usageOf } from "../lib/process-usage.ts";
import { type Load, measure, type Sample, settle, warmUp } from "./measure.ts";
import type { BenchOptions } from "./options.ts";
import { preload } from "./preload.ts";
import { type Store, withFlotilla } from "./store.ts";
import { median, ms, rate, type Report, sum } from "./table.ts";

/** A running cluster with a certain amount of data, and its measurements so far. */
interface Side {
  readonly megabytes: number;
  readonly store: Store;
  readonly cluster: LocalCluster;
  readonly load: Load;
  readonly samples: Sample[];
  /** Largest memory of any node, from one look per second. */
  readonly peak: { rssMiB: number; ownMiB: number };
}

/** The measurements of one cluster. */
interface Result extends Pick<Side, "megabytes" | "samples" | "peak"> {
  /** Duration of opening the store after a kill, which includes the check of its files. */
  readonly openSeconds: number;
  /** Time from the start of the process until it is ready. */
  readonly readySeconds: number;
  readonly catchUp: CatchUp | null;
}

interface CatchUp {
  /** Time from the start of the process until it has applied all entries that it has missed. */
  readonly seconds: number;
  /** Received snapshots, including failed transfers. */
  readonly snapshots: number;
}

const restartedId = "n3";
const waitMsMax = 600_000;

/**
 * Measures a cluster with much data beside one with little, in alternating rounds. Then restarts a
 * node of each, and lets a node of the big cluster miss some writes.
 */
export function volume(options: BenchOptions): Promise<Report> {
  return withSide("small", options.smallMb, options, (small) =>
    withSide("big", options.bigMb, options, async (big) => {
      await alternate([small, big], options);
      const first = { ...(await restart(small)), catchUp: null };
      await small.cluster.stopAll();
      const second = { ...(await restart(big)), catchUp: await catchUp(big, options.awayMb) };
      return reportOf([first, second], options);
    }),
  );
}

/** Starts a cluster, fills it, and calls `use`. Every node stores all values. */
function withSide<T>(
  name: string,
  megabytes: number,
  options: BenchOptions,
  use: (side: Side) => Promise<T>,
): Promise<T> {
  const directory = join(options.directory, name);
  return withFlotilla({ directory, shards: options.shards }, async (store, cluster) => {
    const keys = Math.ceil((megabytes * 1e6) / options.valueBytes);
    const load: Load = { ...options, workload: "write", connections: 63, prefix: "bench-", keys };
    const side: Side = {
      megabytes,
      store,
      cluster,
      load,
      samples: [],
      peak: { rssMiB: 0, ownMiB: 0 },
    };
    const timer = setInterval(() => notePeak(side), 1000);
    try {
      await fill(side);
      return await use(side);
    } finally {
      clearInterval(timer);
    }
  });
}

function notePeak({ cluster, peak }: Side): void {
  for (const { pid } of cluster.nodes) {
    try {
      const { rssMiB, ownMiB } = pid === null ? peak : usageOf(pid);
      peak.rssMiB = Math.max(peak.rssMiB, rssMiB);
      peak.ownMiB = Math.max(peak.ownMiB, ownMiB);
    } catch {
      // The node has just been killed.
    }
  }
}

async function fill({ store, load, megabytes }: Side): Promise<void> {
  const step = Math.ceil(100e6 / load.valueBytes);
  const startedMs = performance.now();
  for (let from = 1; from <= load.keys; from += step) {
    const to = Math.min(load.keys, from + step - 1);
    await preload(store, { ...load, from, to });
    const written = Math.round((megabytes * to) / load.keys);
    console.log(`${written} of ${megabytes} MB written in ${secondsSince(startedMs).toFixed(0)} s`);
  }
}

async function alternate(sides: readonly Side[], options: BenchOptions): Promise<void> {
  const stores = sides.map(({ store }) => store);
  for (const { store, load } of sides) {
    await warmUp(store, load, options.warmupSeconds);
  }
  for (const workload of ["read", "write"] as const) {
    for (let round = 0; round < options.rounds; round += 1) {
      for (const { store, load, samples, megabytes } of sides) {
        await settle(stores, options.seconds / 2);
        console.log(`${megabytes} MB`);
        samples.push(await measure(store, { ...load, workload }));
      }
    }
  }
}

async function restart(side: Side): Promise<Omit<Result, "catchUp">> {
  const { cluster, megabytes, samples, peak } = side;
  console.log(`${megabytes} MB: restarting ${restartedId}`);
  await cluster.kill(restartedId);
  const startedMs = performance.now();
  await cluster.restart(restartedId);
  await cluster.ready(waitMsMax);
  const readySeconds = secondsSince(startedMs);
  const opened = await metric(urlsOf(cluster).restarted, "start_replay_duration_seconds");
  return { megabytes, samples, peak, readySeconds, openSeconds: sum([...opened.values()]) };
}

async function catchUp({ cluster, store, load }: Side, megabytes: number): Promise<CatchUp> {
  console.log(`writing ${megabytes} MB without ${restartedId}`);
  const { restarted, others } = urlsOf(cluster);
  await cluster.kill(restartedId);
  const to = Math.ceil((megabytes * 1e6) / load.valueBytes);
  await preload({ ...store, urls: others }, { ...load, prefix: "missed-", from: 1, to });
  const goals = await Promise.all(others.map((url) => metric(url, "raft_applied_index")));
  const startedMs = performance.now();
  await cluster.restart(restartedId);
  await cluster.ready(waitMsMax);
  for (;;) {
    const applied = await metric(restarted, "raft_applied_index");
    const hasApplied = ([shard, index]: [string, number]): boolean =>
      (applied.get(shard) ?? 0) >= index;
    if (goals.every((goal) => [...goal].every(hasApplied))) {
      break;
    }
    if (performance.now() - startedMs > waitMsMax) {
      throw new Error(`${restartedId} has not caught up after ${waitMsMax / 1000} s`);
    }
    await delay(250);
  }
  const seconds = secondsSince(startedMs);
  // A counter has no value before its first event.
  const received = async (name: string): Promise<number> =>
    (await metric(restarted, name)).get('{op="receive"}') ?? 0;
  const snapshots =
    (await received("snapshots_total")) + (await received("snapshot_failures_total"));
  return { seconds, snapshots };
}

function urlsOf({ nodes }: LocalCluster): { restarted: string; others: readonly string[] } {
  return {
    restarted: nodes.find(({ id }) => id === restartedId)?.url ?? "",
    others: nodes.filter(({ id }) => id !== restartedId).map(({ url }) => url),
  };
}

/** Returns the values of a node's metric by their labels. Rejects if there is no such metric. */
async function metric(url: string, name: string): Promise<ReadonlyMap<string, number>> {
  const text = await (await fetch(`${url}/metrics`)).text();
  const lines = [...text.matchAll(new RegExp(`^flotilla_${name}(\\{.*\\})? (\\S+)$`, "gm"))];
  if (!text.includes(`# TYPE flotilla_${name} `)) {
    throw new Error(`${url} has no metric flotilla_${name}`);
  }
  return new Map(lines.map(([, labels = "", value]) => [labels, Number(value)]));
}

function secondsSince(startedMs: number): number {
  return (performance.now() - startedMs) / 1000;
}

function reportOf(results: readonly [Result, Result], options: BenchOptions): Report {
  const [small, big] = results;
  const row = (
    label: string,
    of: (result: Result) => number,
    text: (figure: number) => string,
  ): string[] => [label, text(of(small)), text(of(big)), (of(big) / of(small)).toFixed(2)];
  const medianOf =
    (workload: string, figure: "requestsPerSecond" | "p99Ms") =>
    ({ samples }: Result): number =>
      median(samples.filter((each) => each.workload === workload).map((each) => each[figure]));
  const seconds = (figure: number): string => `${figure.toFixed(2)} s`;
  const mib = (figure: number): string => `${figure.toFixed(0)} MiB`;
  const away = `after missing ${options.awayMb} MB`;
  const errors = results.map(({ samples }) => sum(samples.map((sample) => sample.errors)));
  return {
    name: "volume",
    title: `Data on each of three nodes, ${options.valueBytes} B values, 63 in flight, median of ${options.rounds}`,
    columns: ["", `${small.megabytes} MB`, `${big.megabytes} MB`, "ratio"],
    rows: [
      ...["read", "write"].flatMap((workload) => [
        row(`${workload}s`, medianOf(workload, "requestsPerSecond"), rate),
        row(`${workload}s, p99`, medianOf(workload, "p99Ms"), ms),
      ]),
      row("peak memory of a node (budget: 1024 MiB)", ({ peak }) => peak.ownMiB, mib),
      row("peak memory with mapped files", ({ peak }) => peak.rssMiB, mib),
      row("restart after a kill, until ready", (result) => result.readySeconds, seconds),
      row("opening and checking the store", (result) => result.openSeconds, seconds),
      row("the same per GB", (result) => (1000 * result.openSeconds) / result.megabytes, seconds),
      [`start and catching up ${away}`, "-", seconds(big.catchUp?.seconds ?? NaN), "-"],
      [`snapshots received ${away}`, "-", String(big.catchUp?.snapshots), "-"],
      ["errors", ...errors.map(String), "-"],
    ],
    samples: results,
    chart: ["read", "write"].map((workload) => ({
      label: `${workload}s`,
      bars: results.map((result) => ({
        name: `${result.megabytes} MB:`,
        value: medianOf(workload, "requestsPerSecond")(result),
      })),
    })),
    failure: sum(errors) > 0 ? `${sum(errors)} requests have failed` : undefined,
  };
}
