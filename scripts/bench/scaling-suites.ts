import { readFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { counted } from "../../cluster/plural.ts";
import { usageOf } from "../lib/process-usage.ts";
import { hasEtcd } from "./etcd-cluster.ts";
import { type GrownCluster, withGrownClusters } from "./grown-cluster.ts";
import { runGrpcLoad } from "./grpc-load.ts";
import { type Generator, type Load, measure, type Sample, warmUp } from "./measure.ts";
import type { BenchOptions } from "./options.ts";
import { preload } from "./preload.ts";
import { SmallMachines } from "./small-machines.ts";
import { type Store, withEtcd, withFlotilla } from "./store.ts";
import { median, ms, rate, type Report, sum } from "./table.ts";
import { runWrk } from "./wrk.ts";

const connections = 64;

/** Measurements with one setting, for example with one number of shards. */
interface Step {
  readonly label: string;
  readonly writes: readonly Sample[];
  readonly reads: readonly Sample[];
}

/**
 * Measures the same load with 1, 8 and 64 shards. The three clusters get the load in alternating
 * rounds, because the speed of a machine changes over time.
 */
export async function shards(options: BenchOptions): Promise<Report> {
  const steps = await withShardCounts(options, [1, 8, 64], []);
  return reportOf("shards", `Number of shards, ${connections} connections`, steps);
}

/** A running cluster and its measurements so far. */
interface RunningStep extends Step {
  readonly store: Store;
  readonly writes: Sample[];
  readonly reads: Sample[];
}

/** Starts a cluster for each of `counts`, and then measures them together with `running`. */
async function withShardCounts(
  options: BenchOptions,
  [count, ...others]: readonly number[],
  running: readonly RunningStep[],
): Promise<readonly Step[]> {
  if (count === undefined) {
    return alternate(running, options);
  }
  const label = counted(count, "shard");
  const directory = join(options.directory, String(count));
  return withFlotilla({ directory, shards: count }, async (store) => {
    await warm(store, options, options.keys);
    return withShardCounts(options, others, [...running, { label, store, writes: [], reads: [] }]);
  });
}

async function alternate(steps: readonly RunningStep[], options: BenchOptions): Promise<Step[]> {
  for (let round = 0; round < options.rounds; round += 1) {
    for (const { store, writes } of steps) {
      writes.push(await measure(store, loadOf(options)));
    }
    for (const { store, reads } of steps) {
      reads.push(await measure(store, { ...loadOf(options), workload: "read" }));
    }
  }
  return steps.map(({ label, writes, reads }) => ({ label, writes, reads }));
}

/** Measures the same load with more and more keys in one cluster. */
export async function keys(options: BenchOptions): Promise<Report> {
  const steps = await withFlotilla(options, async (store) => {
    await warm(store, options, 10_000);
    const done: Step[] = [];
    let written = 10_000;
    for (const count of [10_000, 100_000, 1_000_000]) {
      const load = { ...loadOf(options), keys: count };
      await preload(store, { ...load, from: written + 1, to: count });
      written = count;
      const label = `${count.toLocaleString("en")} keys`;
      done.push(await writesAndReads(store, load, { label, rounds: options.rounds }));
    }
    return done;
  });
  return reportOf("keys", `Number of keys, ${connections} connections`, steps);
}

function loadOf(options: BenchOptions): Load {
  return { ...options, workload: "write", connections, prefix: "bench-" };
}

async function warm(store: Store, options: BenchOptions, keyCount: number): Promise<void> {
  const load = { ...loadOf(options), keys: keyCount };
  await preload(store, { ...load, from: 1, to: keyCount });
  await warmUp(store, load, options.warmupSeconds);
}

async function writesAndReads(
  store: Store,
  load: Load,
  { label, rounds }: { readonly label: string; readonly rounds: number },
): Promise<Step> {
  const writes: Sample[] = [];
  const reads: Sample[] = [];
  for (let round = 0; round < rounds; round += 1) {
    writes.push(await measure(store, { ...load, workload: "write" }));
    reads.push(await measure(store, { ...load, workload: "read" }));
  }
  return { label, writes, reads };
}

/** Returns the results of each setting, and their ratio to the first setting. */
function reportOf(name: string, title: string, steps: readonly Step[]): Report {
  const perSecond = (samples: readonly Sample[] | undefined): number =>
    median((samples ?? []).map((sample) => sample.requestsPerSecond));
  const p99 = (samples: readonly Sample[]): string => ms(median(samples.map((s) => s.p99Ms)));
  const [first] = steps;
  return {
    name,
    title,
    columns: [
      "",
      "writes",
      "to the first",
      "p99",
      "reads",
      "to the first",
      "p99",
      "MiB per node",
      "errors",
    ],
    rows: steps.map(({ label, writes, reads }) => [
      label,
      rate(perSecond(writes)),
      (perSecond(writes) / perSecond(first?.writes)).toFixed(2),
      p99(writes),
      rate(perSecond(reads)),
      (perSecond(reads) / perSecond(first?.reads)).toFixed(2),
      p99(reads),
      Math.max(...reads.flatMap((sample) => sample.rssMiB)).toFixed(0),
      String([...writes, ...reads].reduce((sum, sample) => sum + sample.errors, 0)),
    ]),
    samples: steps,
    chart: steps.map(({ label, writes, reads }) => ({
      label,
      bars: [
        { name: "writes", value: perSecond(writes) },
        { name: "reads", value: perSecond(reads) },
      ],
    })),
  };
}

/** Requests in flight for each process of a machine: 21 for each node. */
const connectionsPerProcess = 63;

/** A row of `scale`: one store under one load. */
interface Row {
  readonly group: string;
  readonly processes: number;
  readonly run: () => Promise<LimitedSample>;
  readonly samples: LimitedSample[];
}

interface LimitedSample extends Sample {
  /** Frames between the nodes. Null for etcd. */
  readonly frames: number | null;
  /** Share of the real machine's processor time that nobody has used. */
  readonly idleShare: number;
}

/**
 * Measures three machines with more and more processes, which have equal limits and equal loads.
 * The three members of etcd get the processor time of a whole machine each.
 */
export async function scale(options: BenchOptions): Promise<Report> {
  return withGrownClusters(options.directory, options.processes, async (clusters) => {
    const rows: Row[] = [];
    for (const cluster of clusters) {
      rows.push(...(await flotillaRows(cluster, options)));
    }
    if (!options.withEtcd || !hasEtcd()) {
      return measureRows(rows, options);
    }
    return withEtcd({ directory: options.directory }, async (store) =>
      measureRows([...rows, ...(await etcdRows(store, options))], options),
    );
  });
}

function limitedLoads(options: BenchOptions, processes: number): readonly Load[] {
  const load = { ...loadOf(options), connections: connectionsPerProcess * processes };
  return options.workloads
    .filter((workload) => workload !== "mixed")
    .map((workload) => ({ ...load, workload, isBinary: true }));
}

async function flotillaRows(cluster: GrownCluster, options: BenchOptions): Promise<Row[]> {
  const { store, processes } = cluster;
  const nodes = store.urls.length;
  await cluster.spreadLeaders();
  // Under its limit, a node would need minutes to compile its code.
  await warm(store, { ...options, warmupSeconds: options.warmupSeconds * processes }, options.keys);
  new SmallMachines(nodes, options.corePercent / 100).take(store.pids());
  const routing = await cluster.routingLua(loadOf(options));
  return options.targets.flatMap((target) =>
    limitedLoads(options, processes).map((load) => ({
      group: `${load.workload}s to ${target === "any" ? "any node" : "the leaders"}`,
      processes,
      samples: [],
      run: async () => {
        await cluster.leadersInPlace();
        const custom = { lua: target === "any" ? "" : routing, threads: nodes };
        const generate: Generator = (each) => runWrk(each, custom);
        return measureLimited(store, load, generate, () => cluster.sentFrames());
      },
    })),
  );
}

async function etcdRows(store: Store, options: BenchOptions): Promise<Row[]> {
  await warm(store, { ...options, warmupSeconds: 2 }, options.keys);
  return options.processes.flatMap((processes) => {
    const machines = new SmallMachines(3, (processes * options.corePercent) / 100);
    return limitedLoads(options, processes).map((load) => ({
      group: `etcd, ${load.workload}s`,
      processes,
      samples: [],
      run: () => {
        machines.take(store.pids());
        return measureLimited(store, load, runGrpcLoad, null);
      },
    }));
  });
}

async function measureLimited(
  store: Store,
  load: Load,
  generate: Generator,
  sentFrames: (() => Promise<number>) | null,
): Promise<LimitedSample> {
  const framesBefore = (await sentFrames?.()) ?? 0;
  let framesAfter: Promise<number> | undefined;
  let idleShare = 0;
  const sample = await measure(store, load, async (each) => {
    const before = machineTimes();
    const result = await generate(each);
    const after = machineTimes();
    idleShare = (after.idle - before.idle) / (after.all - before.all);
    framesAfter = sentFrames?.();
    return result;
  });
  return { ...sample, idleShare, frames: framesAfter ? (await framesAfter) - framesBefore : null };
}

/** Returns the time of all processors since the boot, and the part in which they had no work. */
function machineTimes(): { readonly all: number; readonly idle: number } {
  const times = readFileSync("/proc/stat", "utf8").split(/\s+/, 9).slice(1).map(Number);
  return { all: sum(times), idle: sum(times.slice(3, 5)) };
}

/** Measures in alternating rounds. The rows that are compared follow each other in each round. */
async function measureRows(rows: readonly Row[], options: BenchOptions): Promise<Report> {
  const groups = [...Map.groupBy(rows, ({ group }) => group).values()];
  for (let round = 0; round < options.rounds; round += 1) {
    for (const row of groups.flatMap((group) => (round % 2 === 0 ? group : group.toReversed()))) {
      console.log(`round ${round + 1}: ${row.group}, processes: ${row.processes}`);
      row.samples.push(await row.run());
    }
  }
  const errors = sum(rows.flatMap(({ samples }) => samples.map((sample) => sample.errors)));
  return {
    name: "scale",
    title: `Three machines, ${options.corePercent} % of a core for each process; medians and ranges`,
    columns: [
      ...["requests", "processes", "per second", "to the first", "µs per request"],
      ...["frames per request", "% of the limits used", "% of the machine idle"],
    ],
    rows: groups.flatMap((group) => group.map((row) => cellsOf(row, group[0] ?? row, options))),
    samples: rows,
    chart: groups.flat().map(({ group, processes, samples }) => ({
      label: `${group}, ${processes}`,
      bars: [{ name: "requests", value: median(samples.map((it) => it.requestsPerSecond)) }],
    })),
    failure: errors > 0 ? `${errors} requests have failed` : undefined,
  };
}

function cellsOf({ group, processes, samples }: Row, first: Row, options: BenchOptions): string[] {
  const ratios = samples.map(
    (it, round) => it.requestsPerSecond / (first.samples[round]?.requestsPerSecond ?? NaN),
  );
  const middle = (of: (sample: LimitedSample) => number): number => median(samples.map(of));
  const frames = middle((it) => (it.frames ?? NaN) / it.requests);
  return [
    group,
    String(processes),
    spread(
      samples.map((it) => it.requestsPerSecond),
      0,
    ),
    samples === first.samples ? "" : spread(ratios, 2),
    middle((it) => (1e6 * sum(it.cores)) / it.requestsPerSecond).toFixed(0),
    Number.isNaN(frames) ? "" : frames.toFixed(2),
    middle((it) => (1e4 * sum(it.cores)) / (3 * processes * options.corePercent)).toFixed(0),
    spread(
      samples.map((it) => 100 * it.idleShare),
      0,
    ),
  ];
}

/** Formats the median and the range. */
function spread(numbers: readonly number[], digits: number): string {
  const [middle, least, most] = [median(numbers), Math.min(...numbers), Math.max(...numbers)];
  return `${middle.toFixed(digits)} (${least.toFixed(digits)} to ${most.toFixed(digits)})`;
}

/** Time in which leaderships gather, new links become quiet, and old logs are released. */
const idleSettleMs = 45_000;

/** Measures the processor time of idle nodes without limits. The clusters run side by side. */
export async function scaleIdle(options: BenchOptions): Promise<Report> {
  const steps = await withGrownClusters(options.directory, options.processes, async (clusters) => {
    await delay(idleSettleMs);
    return Promise.all(clusters.map((cluster) => idleCostOf(cluster, options)));
  });
  const usual = (step = steps[0]): number[] => step?.rounds.map(median) ?? [];
  return {
    name: "scale-idle",
    title: "Idle nodes, in percent of a core; medians and ranges",
    columns: [
      "nodes",
      "median node",
      "to the first",
      "mean",
      "busiest node",
      "frames per node and s",
    ],
    rows: steps.map((step) => [
      String(step.nodes),
      spread(usual(step), 2),
      (median(usual(step)) / median(usual())).toFixed(2),
      spread(
        step.rounds.map((percents) => sum(percents) / step.nodes),
        2,
      ),
      spread(
        step.rounds.map((percents) => Math.max(...percents)),
        2,
      ),
      step.framesPerSecond.toFixed(0),
    ]),
    samples: steps,
    chart: steps.map((step) => ({
      label: `${step.nodes} nodes`,
      bars: [{ name: "median node", value: median(usual(step)), text: spread(usual(step), 2) }],
    })),
  };
}

interface IdleCost {
  readonly nodes: number;
  /** For each round, the percent of a core that each node has used. */
  readonly rounds: readonly (readonly number[])[];
  readonly framesPerSecond: number;
}

async function idleCostOf(cluster: GrownCluster, options: BenchOptions): Promise<IdleCost> {
  const pids = cluster.store.pids();
  const used = (): number[] => pids.map((pid) => usageOf(pid).cpuSeconds);
  const framesBefore = await cluster.sentFrames();
  const startedMs = performance.now();
  const rounds: number[][] = [];
  while (rounds.length < options.rounds) {
    const before = used();
    await delay(1000 * options.seconds);
    rounds.push(used().map((after, at) => (100 * (after - (before[at] ?? 0))) / options.seconds));
  }
  const frames = (await cluster.sentFrames()) - framesBefore;
  const seconds = (performance.now() - startedMs) / 1000;
  return { nodes: pids.length, rounds, framesPerSecond: frames / pids.length / seconds };
}
