import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { allocatorEnvironment } from "../../lib/allocator.ts";
import { endChild } from "../../lib/end-child.ts";
import { nodeFlags } from "../../lib/local-cluster.ts";
import { hasEtcd } from "../etcd-cluster.ts";
import { type Load, measure, type Sample } from "../measure.ts";
import type { BenchOptions } from "../options.ts";
import { preload } from "../preload.ts";
import { pin, type Store, withEtcd, withFlotilla } from "../store.ts";
import { connectionsText, median, ms, rate, type Report } from "../table.ts";

const httpPort = 18_291;
const peerPort = 17_291;

interface Named {
  readonly name: string;
  readonly store: Store;
}

interface Measured {
  readonly name: string;
  readonly sample: Sample;
}

/** Measures writes of Flotilla, etcd and the minimal pipeline of pipeline.ts. */
export async function floor(options: BenchOptions): Promise<Report> {
  return reportOf(await measureBeside(3, options), options, "three nodes");
}

/** Like `floor`, for one node that has one processor; see lone-node.ts. Needs `taskset`. */
export async function singleFloor(options: BenchOptions): Promise<Report> {
  return {
    ...reportOf(await measureBeside(1, options), options, "one node on one processor"),
    name: "single-floor",
  };
}

function measureBeside(nodes: 1 | 3, options: BenchOptions): Promise<Measured[]> {
  const { directory, shards } = options;
  const run = (bare: Store, stores: readonly Named[]): Promise<Measured[]> => {
    if (nodes === 1) {
      [bare, ...stores.map(({ store }) => store)].forEach(pin);
    }
    return measureAll(bare, stores, options);
  };
  return withFloor(directory, nodes, (bare) =>
    withFlotilla({ directory, shards, nodes }, (flotilla) => {
      const stores = [{ name: "Flotilla", store: flotilla }];
      return hasEtcd() && options.withEtcd
        ? withEtcd({ directory, nodes }, (etcd) =>
            run(bare, [...stores, { name: "etcd, gRPC", store: etcd }]),
          )
        : run(bare, stores);
    }),
  );
}

/**
 * Measures all stores in turn. Flotilla and etcd first get all keys, as in `compare`. The minimal
 * pipeline gets its keys only from the load, because it has no batch requests.
 */
async function measureAll(
  bare: Store,
  stores: readonly Named[],
  options: BenchOptions,
): Promise<Measured[]> {
  const load: Load = { ...options, workload: "write", connections: 64, prefix: "bench-" };
  for (const { store } of stores) {
    await preload(store, { ...load, from: 1, to: options.keys });
  }
  const all = [{ name: "bare pipeline", store: bare }, ...stores];
  for (const { store } of all) {
    await measure(store, { ...load, seconds: Math.max(1, options.warmupSeconds) });
  }
  const samples: Measured[] = [];
  for (const connections of options.connections) {
    for (let round = 0; round < options.rounds; round += 1) {
      for (const { name, store } of all) {
        console.log(name);
        const sample = await measure(store, { ...load, connections });
        if (sample.errors > 0) {
          throw new Error(`${sample.errors} requests to ${name} failed: nothing can be compared`);
        }
        samples.push({ name, sample });
      }
    }
  }
  return samples;
}

function reportOf(samples: readonly Measured[], options: BenchOptions, what: string): Report {
  const rows = options.connections.flatMap((connections) => {
    const group = samples.filter(({ sample }) => sample.connections === connections);
    return [...Map.groupBy(group, ({ name }) => name)].map(([name, measured]) => {
      const of = (figure: (sample: Sample) => number): number =>
        median(measured.map(({ sample }) => figure(sample)));
      const perSecond = of((sample) => sample.requestsPerSecond);
      const p50Ms = of((sample) => sample.p50Ms);
      const p99Ms = of((sample) => sample.p99Ms);
      return { connections, name, perSecond, p50Ms, p99Ms, cpuUs: of(cpuUsOf) };
    });
  });
  return {
    name: "floor",
    title: `Writes compared with a minimal pipeline of the same libraries, ${what}, ${options.valueBytes} B values, median of ${options.rounds}`,
    columns: ["connections", "", "writes", "p50", "p99", "processor time per write"],
    rows: rows.map(({ connections, name, perSecond, p50Ms, p99Ms, cpuUs }) => [
      String(connections),
      name,
      rate(perSecond),
      ms(p50Ms),
      ms(p99Ms),
      `${Math.round(cpuUs)} us`,
    ]),
    samples,
    chart: options.connections.map((connections) => ({
      label: connectionsText(connections),
      bars: rows
        .filter((row) => row.connections === connections)
        .map(({ name, perSecond }) => ({ name, value: perSecond })),
    })),
  };
}

function cpuUsOf({ cores, requestsPerSecond }: Sample): number {
  return (cores.reduce((a, b) => a + b, 0) / requestsPerSecond) * 1e6;
}

/** Starts the processes of the minimal pipeline, calls `use`, and ends the processes. */
async function withFloor<T>(
  directory: string,
  nodes: 1 | 3,
  use: (store: Store) => Promise<T>,
): Promise<T> {
  const children: ChildProcess[] = [];
  const killAll = (): void => children.forEach((child) => void child.kill("SIGKILL"));
  process.prependOnceListener("exit", killAll);
  try {
    for (let node = 0; node < nodes; node += 1) {
      const data = join(directory, `floor-${node}`);
      mkdirSync(data, { recursive: true });
      const args =
        nodes === 1
          ? [pathOf("lone-node.ts"), String(httpPort), data]
          : [pathOf("node.ts"), String(node), String(httpPort), String(peerPort), data];
      children.push(
        spawn(process.execPath, [...nodeFlags, ...args], {
          env: { ...allocatorEnvironment(), ...process.env },
          stdio: ["pipe", "pipe", "inherit"],
        }),
      );
    }
    await Promise.all(children.map(isReady));
    return await use({
      dialect: "flotilla",
      urls: children.map((_, node) => `http://127.0.0.1:${httpPort + node}`),
      pids: () => children.map((child) => child.pid ?? 0),
    });
  } finally {
    await Promise.all(children.map((child) => endChild(child, "SIGKILL")));
    process.off("exit", killAll);
  }
}

function pathOf(program: string): string {
  return fileURLToPath(new URL(program, import.meta.url));
}

async function isReady(child: ChildProcess): Promise<void> {
  const ended = once(child, "exit").then(() => {
    throw new Error("a process of the bare pipeline has ended before it was ready");
  });
  // Nothing awaits `ended` after the processes are ready. Without this handler, its rejection would
  // end the program.
  ended.catch(() => undefined);
  await Promise.race([child.stdout === null ? ended : once(child.stdout, "data"), ended]);
}
