import { counted } from "../../cluster/plural.ts";
import { versionOf } from "../lib/ecosystem.ts";
import { runClientLoad } from "./client-load.ts";
import { withConsul } from "./consul-cluster.ts";
import { hasEtcd } from "./etcd-cluster.ts";
import { compileGrpcLoad } from "./grpc-load.ts";
import type { Dialect } from "./load.ts";
import {
  cpuSecondsOf,
  type Generator,
  type Load,
  measure,
  type Sample,
  settle,
  warmUp,
} from "./measure.ts";
import type { BenchOptions } from "./options.ts";
import { preload } from "./preload.ts";
import { pin, type Store, withEtcd, withFlotilla } from "./store.ts";
import { median, ms, rate, type Report, sum } from "./table.ts";

/** One row of the comparison. All stores receive the same load. */
interface Row {
  readonly label: string;
  readonly load: Load;
  readonly rounds: number;
  /** Replaces the load generator of the store's protocol. */
  readonly generate?: Generator;
  /** Whether the requests are single puts or gets, which etcd's gateway and Consul get, too. */
  readonly isPlain?: boolean;
}

/** A measurement of one store. */
interface RowSample extends Sample {
  readonly row: string;
  /** Requests per second, multiplied by the keys of a batch. */
  readonly keysPerSecond: number;
  /** Processor time that the other store has used meanwhile, in seconds per second. */
  readonly otherCores: number;
}

/**
 * The rows by name, in the order of their measurement. The rows that add much data come last. The
 * numbers of requests in flight are multiples of three, so that all nodes get the same load.
 */
const rowsByName: Readonly<Record<string, (load: Load, options: BenchOptions) => Row>> = {
  write: (load, { rounds }) => ({
    label: `writes of ${load.valueBytes} bytes, 63 in flight`,
    load,
    rounds,
    isPlain: true,
  }),
  read: (load, { rounds }) => ({
    label: "linearizable reads, 63 in flight",
    load: { ...load, workload: "read" },
    rounds,
    isPlain: true,
  }),
  one: (load, { rounds }) => ({
    label: `writes of ${load.valueBytes} bytes, 1 in flight`,
    load: { ...load, connections: 1 },
    rounds,
    isPlain: true,
  }),
  put: (load, { rounds }) => ({
    label: "client library, 256 concurrent puts",
    load: { ...load, connections: 256 },
    rounds,
    generate: runClientLoad,
  }),
  get: (load, { rounds }) => ({
    label: "client library, 256 concurrent gets",
    load: { ...load, workload: "read", connections: 256 },
    rounds,
    generate: runClientLoad,
  }),
  batch: (load, { rounds }) => ({
    label: "keys in batches of 100 new keys of 1 KiB, 15 in flight",
    // Among so many keys, a random one is almost certainly new.
    load: {
      ...load,
      connections: 15,
      prefix: "new-",
      keys: 1e15,
      valueBytes: 1024,
      isBinary: false,
      batchKeys: 100,
    },
    rounds,
  }),
  large: (load, { largeSeconds, largeRounds }) => ({
    label: `writes of 64 KiB for ${largeSeconds} s, 15 in flight`,
    // With few keys, most writes replace a value, whose space the store has to collect.
    load: {
      ...load,
      connections: 15,
      seconds: largeSeconds,
      prefix: "large-",
      keys: 2000,
      valueBytes: 65_536,
    },
    rounds: largeRounds,
  }),
};

/** Names for the option `--rows`. */
export const rowNames: readonly string[] = Object.keys(rowsByName);

/**
 * Measures Flotilla, etcd and Consul in turn, over several rounds. Leaves out a missing store.
 */
export async function compare(options: BenchOptions): Promise<Report> {
  const samples = await withStores(3, options, (stores) => measureAll(stores, options));
  return reportOf(samples, options, "three nodes");
}

/** Like `compare`, for one node that has one processor. Needs `taskset`. */
export async function single(options: BenchOptions): Promise<Report> {
  const samples = await withStores(1, options, (stores) => {
    stores.forEach(pin);
    return measureAll(stores, options);
  });
  return reportOf(samples, options, "one node on one processor");
}

function withStores<T>(
  nodes: number,
  options: BenchOptions,
  use: (stores: readonly Store[]) => Promise<T>,
): Promise<T> {
  const { directory, shards } = options;
  const hasConsul = options.withConsul && versionOf("consul") !== null;
  const andConsul = (stores: readonly Store[]): Promise<T> =>
    hasConsul
      ? withConsul({ directory, nodes }, (consul) => use([...stores, consul]))
      : use(stores);
  if (!options.withEtcd || !hasEtcd()) {
    return withFlotilla({ directory, shards, nodes }, (flotilla) => andConsul([flotilla]));
  }
  // A missing compiler should end the benchmark before anything is started.
  compileGrpcLoad(directory);
  return withFlotilla({ directory, shards, nodes }, (flotilla) =>
    withEtcd({ directory, nodes }, (etcd) => andConsul([flotilla, etcd])),
  );
}

async function measureAll(stores: readonly Store[], options: BenchOptions): Promise<RowSample[]> {
  const load: Load = {
    ...options,
    workload: "write",
    connections: 63,
    prefix: "bench-",
    isBinary: true,
  };
  for (const store of stores) {
    console.log(`${store.dialect}: writing ${options.keys} keys`);
    await preload(store, { ...load, from: 1, to: options.keys });
    await warmUp(store, load, options.warmupSeconds);
  }
  const gateways = stores
    .filter(({ dialect }) => dialect === "etcd" && options.withGateway)
    .map((etcd): Store => ({ ...etcd, dialect: "gateway" }));
  const samples: RowSample[] = [];
  for (const row of rowsOf(load, options)) {
    console.log(row.label);
    const measured =
      row.isPlain === true
        ? [...stores, ...gateways]
        : stores.filter(({ dialect }) => dialect !== "consul");
    for (let round = 0; round < row.rounds; round += 1) {
      // Reverse the order in every other round, so that no store always comes first.
      for (const store of round % 2 === 0 ? measured : measured.toReversed()) {
        samples.push(await measureRow(row, store, stores));
      }
    }
  }
  return samples;
}

function rowsOf(load: Load, options: BenchOptions): readonly Row[] {
  const { rows, rounds } = options;
  if (rows !== null) {
    return Object.entries(rowsByName)
      .filter(([name]) => rows.includes(name))
      .map(([, rowOf]) => rowOf(load, options));
  }
  return options.workloads.flatMap((workload) =>
    options.connections.map((connections) => ({
      label: `${workload}, ${counted(connections, "connection")}`,
      load: { ...load, workload, connections },
      rounds,
      isPlain: true,
    })),
  );
}

async function measureRow(row: Row, store: Store, all: readonly Store[]): Promise<RowSample> {
  await settle(all, row.load.seconds / 4);
  const others = all.filter(({ urls }) => urls !== store.urls);
  const cpuSeconds = cpuSecondsOf(others);
  const startedMs = performance.now();
  const sample = await measure(store, row.load, row.generate);
  return {
    ...sample,
    row: row.label,
    keysPerSecond: sample.requestsPerSecond * (row.load.batchKeys ?? 1),
    otherCores: (1000 * (cpuSecondsOf(others) - cpuSeconds)) / (performance.now() - startedMs),
  };
}

/** Returns the medians of all rounds, with Flotilla and etcd side by side. */
function reportOf(samples: readonly RowSample[], options: BenchOptions, what: string): Report {
  const groups = [...Map.groupBy(samples, ({ row }) => row)];
  const errors = sum(samples.map((sample) => sample.errors));
  return {
    name: "bench",
    title: `Flotilla / etcd over gRPC, ${what}, ${options.keys} keys, medians`,
    columns: [
      "workload",
      "Flotilla",
      `etcd ${versionOf("etcd") ?? ""}, gRPC`,
      "ratio",
      "etcd, JSON gateway",
      `Consul ${versionOf("consul") ?? ""}`,
      "ratio",
      "rounds",
      "p50",
      "p99",
      "cores of the nodes",
      "of the generator",
      "of the idle store",
      "MiB per node",
      "errors",
    ],
    rows: groups.map(([label, group]) => [label, ...cellsOf(group)]),
    samples,
    chart: groups.map(([label, group]) => ({
      label,
      bars: [
        { name: "Flotilla", value: rateOf(group, "flotilla") },
        { name: "etcd, gRPC", value: rateOf(group, "etcd") },
      ].filter(({ value }) => !Number.isNaN(value)),
    })),
    failure:
      errors > 0 ? `${errors} requests have failed, so their rows compare nothing` : undefined,
  };
}

function cellsOf(group: readonly RowSample[]): readonly string[] {
  const cell = (figure: number, text: (figure: number) => string): string =>
    Number.isNaN(figure) ? "-" : text(figure);
  const pair = (of: (sample: RowSample) => number, text: (figure: number) => string): string =>
    (["flotilla", "etcd"] as const)
      .map((dialect) => cell(median(samplesOf(group, dialect).map(of)), text))
      .join(" / ");
  const hundredths = (figure: number): string => figure.toFixed(2);
  return [
    cell(rateOf(group, "flotilla"), rate),
    cell(rateOf(group, "etcd"), rate),
    ratioTo(group, "etcd"),
    cell(rateOf(group, "gateway"), rate),
    cell(rateOf(group, "consul"), rate),
    ratioTo(group, "consul"),
    String(samplesOf(group, "flotilla").length),
    pair((sample) => sample.p50Ms, ms),
    pair((sample) => sample.p99Ms, ms),
    pair((sample) => sum(sample.cores), hundredths),
    pair((sample) => sample.generatorCores, hundredths),
    pair((sample) => sample.otherCores, hundredths),
    pair(
      (sample) => Math.max(...sample.rssMiB),
      (mib) => mib.toFixed(0),
    ),
    String(sum(group.map((sample) => sample.errors))),
  ];
}

/** Returns the ratio of the median rates, with the lowest and the highest ratio of a round. */
function ratioTo(group: readonly RowSample[], dialect: Dialect): string {
  const own = samplesOf(group, "flotilla");
  const ratios = samplesOf(group, dialect).map(
    ({ keysPerSecond }, round) => (own[round]?.keysPerSecond ?? NaN) / keysPerSecond,
  );
  const ratio = (rateOf(group, "flotilla") / rateOf(group, dialect)).toFixed(2);
  const spread = `${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)}`;
  return ratios.length === 0 ? "-" : `${ratio} (${spread})`;
}

/** Returns the median rate of a dialect, or NaN if it was not measured. */
function rateOf(group: readonly RowSample[], dialect: Dialect): number {
  return median(samplesOf(group, dialect).map((sample) => sample.keysPerSecond));
}

function samplesOf(group: readonly RowSample[], dialect: Dialect): readonly RowSample[] {
  return group.filter((sample) => sample.dialect === dialect);
}
