import { setTimeout as delay } from "node:timers/promises";
import { usageOf } from "../lib/process-usage.ts";
import { runGrpcLoad } from "./grpc-load.ts";
import type { Dialect, LoadOptions, LoadResult, Workload } from "./load.ts";
import type { Store } from "./store.ts";
import { median, sum } from "./table.ts";
import { runWrk } from "./wrk.ts";

/** Load of one measurement. It can be used for any store. */
export type Load = Omit<LoadOptions, "dialect" | "urls">;

/** Results of one measurement, and the resources that the nodes have used. */
export interface Sample extends LoadResult {
  readonly dialect: Dialect;
  readonly workload: Workload;
  readonly connections: number;
  readonly keys: number;
  readonly valueBytes: number;
  /** Processor time that each node has used, in seconds per second. */
  readonly cores: readonly number[];
  /** Resident memory of each node at the end of the measurement. */
  readonly rssMiB: readonly number[];
}

/** Sends a load to a store. */
export type Generator = (options: LoadOptions) => Promise<LoadResult>;

/** Runs the load on the store, and prints the results as one line. */
export async function measure(
  store: Store,
  load: Load,
  generate: Generator = store.dialect === "etcd" ? runGrpcLoad : runWrk,
): Promise<Sample> {
  const { workload, connections, keys, valueBytes } = load;
  const before = store.pids().map(usageOf);
  const startedMs = performance.now();
  const result = await generate({ ...load, dialect: store.dialect, urls: store.urls });
  const seconds = (performance.now() - startedMs) / 1000;
  const after = store.pids().map(usageOf);
  const sample: Sample = {
    ...result,
    dialect: store.dialect,
    workload,
    connections,
    keys,
    valueBytes,
    cores: after.map((usage, at) => (usage.cpuSeconds - (before[at]?.cpuSeconds ?? 0)) / seconds),
    rssMiB: after.map((usage) => usage.rssMiB),
  };
  console.log(line(sample));
  await delay(500);
  return sample;
}

/**
 * Warms up a store, first with writes and then mostly with reads. Afterwards, its code is compiled,
 * its caches are full and its heap has its usual size, as in a store that has run for a long time.
 */
export async function warmUp(store: Store, load: Load, seconds: number): Promise<void> {
  const half = Math.ceil(seconds / 2);
  if (half === 0) {
    return;
  }
  console.log(`${store.dialect}: warming up`);
  await measure(store, { ...load, workload: "write", connections: 64, seconds: half });
  await measure(store, { ...load, workload: "mixed", connections: 64, seconds: half });
}

/**
 * Waits until the stores together use less than a fifth of a core, but at most `secondsMax`.
 * Otherwise the compactions of one store would slow down the measurement of another.
 */
export async function settle(stores: readonly Store[], secondsMax: number): Promise<void> {
  const stepSeconds = 0.25;
  for (let waited = 0; waited < secondsMax; waited += stepSeconds) {
    const before = cpuSecondsOf(stores);
    await delay(stepSeconds * 1000);
    if (cpuSecondsOf(stores) - before < stepSeconds / 5) {
      return;
    }
  }
}

/** Returns the ratio of two sides' rates for each round. The sides take turns in going first. */
export async function alternate<Side>(
  rounds: number,
  [first, second]: readonly [Side, Side],
  rateOf: (side: Side) => Promise<number>,
): Promise<number[]> {
  const ratios: number[] = [];
  for (let round = 0; round < rounds; round++) {
    const isEven = round % 2 === 0;
    const ratio = (await rateOf(isEven ? first : second)) / (await rateOf(isEven ? second : first));
    ratios.push(isEven ? ratio : 1 / ratio);
  }
  return ratios;
}

/** Prints the median and the range of the ratios to the rates of another checkout. */
export function printRatios(what: string, ratios: readonly number[], checkout: string): void {
  const spread = `${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)}`;
  console.log(`${what}: ${median(ratios).toFixed(2)} (${spread}) times the rate of ${checkout}`);
}

/** Returns the processor time that all nodes of the stores have used since their start. */
export function cpuSecondsOf(stores: readonly Store[]): number {
  const pids = new Set(stores.flatMap((store) => store.pids()));
  return sum([...pids].map((pid) => usageOf(pid).cpuSeconds));
}

function line(sample: Sample): string {
  const { dialect, workload, connections, requestsPerSecond, p50Ms, p99Ms } = sample;
  const list = (numbers: readonly number[], digits: number): string =>
    numbers.map((each) => each.toFixed(digits)).join(" ");
  return [
    dialect.padEnd(9),
    workload.padEnd(6),
    `${connections} in flight`.padStart(14),
    `${Math.round(requestsPerSecond)}/s`.padStart(9),
    `p50 ${p50Ms.toFixed(2)} ms`.padStart(14),
    `p99 ${p99Ms.toFixed(1)} ms`.padStart(15),
    `${list(sample.cores, 2)} cores`.padStart(21),
    `generator ${sample.generatorCores.toFixed(2)}`.padStart(15),
    `${list(sample.rssMiB, 0)} MiB`.padStart(16),
    sample.errors > 0 ? `${sample.errors} errors, ${sample.broken} of them no answer` : "",
  ].join(" ");
}
