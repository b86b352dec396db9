import { join } from "node:path";
import { hasEtcd } from "./etcd-cluster.ts";
import { type Load, measure, type Sample, warmUp } from "./measure.ts";
import type { BenchOptions } from "./options.ts";
import { preload } from "./preload.ts";
import { SmallMachines } from "./small-machines.ts";
import { type Store, withEtcd, withFlotilla } from "./store.ts";
import { median, ms, rate, type Report } from "./table.ts";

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
  const label = `${count} shard${count === 1 ? "" : "s"}`;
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

/** The cores of a node in `scale`. Nine nodes and the load generator then fit into two cores. */
const coresPerNode = 1 / 6;

/** Measures clusters of several sizes, one after the other, on equally small machines. */
export async function scale(options: BenchOptions): Promise<Report> {
  const machines = new SmallMachines(9, coresPerNode);
  const steps: Step[] = [];
  const run = (name: string) => async (store: Store) => {
    const nodes = store.urls.length;
    const load = { ...loadOf(options), connections: 21 * nodes, isBinary: true };
    await preload(store, { ...load, from: 1, to: load.keys });
    // On its small machine, a node would need minutes to compile its code.
    await warmUp(store, load, name === "etcd" ? 2 : (options.warmupSeconds * nodes) / 3);
    machines.take(store.pids());
    await measure(store, load);
    const label = `${name}, ${nodes} nodes`;
    steps.push(await writesAndReads(store, load, { label, rounds: options.rounds }));
  };
  for (const nodes of [3, 6, 9]) {
    const cluster = { directory: options.directory, nodes, shards: 2 * nodes };
    await withFlotilla({ ...cluster, replicationFactor: 3 }, run("Flotilla"));
  }
  for (const nodes of options.withEtcd && hasEtcd() ? [3, 5] : []) {
    await withEtcd({ directory: options.directory, nodes }, run("etcd"));
  }
  return reportOf(
    "scale",
    "Number of nodes, with a sixth of a core and 21 requests in flight for each",
    steps,
  );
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
