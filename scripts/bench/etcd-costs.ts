import { messageOf } from "../../cluster/errors.ts";
import { EtcdClient } from "./etcd-client.ts";
import type { Line, Pass } from "./etcd-lines.ts";
import { cpuSecondsOf, settle } from "./measure.ts";
import type { BenchOptions } from "./options.ts";
import { type Store, withEtcd, withNamespace } from "./store.ts";
import { median, ms } from "./table.ts";

/** Processor time of all three nodes for one operation, in each round. */
export interface Cost {
  readonly server: "Flotilla" | "etcd";
  readonly fullMs: number[];
  /** The same with a tenth of the watches or leases. */
  readonly tenthMs: number[];
  /** Reason why the server has not completed the line. */
  failure: string | null;
}

/** The costs of one line, with those of Flotilla first. */
export interface LineCosts {
  readonly label: string;
  readonly costs: readonly Cost[];
}

/** The columns of `costRow`. */
export const costColumns: readonly string[] = [
  "processor time of one operation",
  "Flotilla",
  "etcd",
  "ratio",
  "Flotilla at a tenth",
  "etcd at a tenth",
];

const clientsPerNode = 4;
/** A round repeats its pass until it has measured this much: 50 ticks of the kernel's clock. */
const roundCpuSeconds = 0.5;
/** The warm-up is longer, because three processes must compile their code. */
const warmUpCpuSeconds = 4;
/** Ends the rounds of small sizes, which hardly cost anything. */
const passesMax = 10;

/** Measures a line on new clusters, so that no line pays for the data or the backlog of another. */
export function measureLine(line: Line, options: BenchOptions): Promise<LineCosts> {
  const cluster = { directory: options.directory, keepsHistory: true };
  return withNamespace(cluster, (flotilla) =>
    options.withEtcd
      ? withEtcd(cluster, (etcd) => alternate(line, [flotilla, etcd], options))
      : alternate(line, [flotilla], options),
  );
}

async function alternate(
  line: Line,
  stores: readonly Store[],
  options: BenchOptions,
): Promise<LineCosts> {
  const full = Math.ceil((line.size * options.percent) / 100);
  const label = line.label(full.toLocaleString("en"));
  const runners = stores.map(
    (store, at) => new Runner(store, at === 0 ? "Flotilla" : "etcd", options.limitSeconds),
  );
  for (const runner of runners) {
    await runner.prepare(line, full);
  }
  const tenth = line.hasTenth ? [["tenthMs", Math.ceil(full / 10)] as const] : [];
  for (const [field, size] of [...tenth, ["fullMs", full] as const]) {
    // Round 0 is the warm-up.
    for (let round = options.warmupSeconds === 0 ? 1 : 0; round <= options.rounds; round += 1) {
      for (const runner of round % 2 === 0 ? runners : runners.toReversed()) {
        const { cost } = runner;
        const costMs = await runner.round(size, round === 0 ? warmUpCpuSeconds : roundCpuSeconds);
        if (costMs !== null) {
          const name = `${line.label(size.toLocaleString("en"))}, ${round || "warm-up"}`;
          console.log(`${cost.server.padEnd(9)} ${name}: ${ms(costMs)} for one operation`);
          cost[field].push(...(round === 0 ? [] : [costMs]));
        }
      }
    }
  }
  runners.forEach((runner) => runner.close());
  return { label, costs: runners.map(({ cost }) => cost) };
}

/** Runs the steps of a line on one store, until a step fails or exceeds the time limit. */
class Runner {
  readonly cost: Cost;
  readonly #store: Store;
  readonly #clients: readonly EtcdClient[];
  readonly #limitSeconds: number;
  #pass: Pass | null = null;

  constructor(store: Store, server: Cost["server"], limitSeconds: number) {
    this.cost = { server, fullMs: [], tenthMs: [], failure: null };
    this.#store = store;
    this.#limitSeconds = limitSeconds;
    const urls = Array.from({ length: clientsPerNode }, () => store.urls).flat();
    this.#clients = urls.map((url) => new EtcdClient(url));
  }

  async prepare(line: Line, size: number): Promise<void> {
    this.#pass = await this.#limited(line.prepare(this.#clients, size));
  }

  /** Resolves to the milliseconds of processor time for one operation, or to null. */
  async round(size: number, enoughSeconds: number): Promise<number | null> {
    const stores = [this.#store];
    let cpuSeconds = 0;
    let operations = 0;
    for (let passes = 0; passes < passesMax && cpuSeconds < enoughSeconds; passes += 1) {
      if (this.#pass === null || this.cost.failure !== null) {
        return null;
      }
      const pass = this.#pass(size, async (count, work) => {
        await settle(stores, 2);
        const before = cpuSecondsOf(stores);
        const result = await work();
        cpuSeconds += cpuSecondsOf(stores) - before;
        operations += count;
        return result;
      });
      await this.#limited(pass);
    }
    return this.cost.failure === null ? (1000 * cpuSeconds) / operations : null;
  }

  async #limited<T>(work: Promise<T>): Promise<T | null> {
    const late = Promise.withResolvers<never>();
    const seconds = this.#limitSeconds;
    const timer = setTimeout(late.reject, seconds * 1000, new Error(`not done in ${seconds} s`));
    try {
      return await Promise.race([work, late.promise]);
    } catch (error) {
      this.cost.failure = messageOf(error);
      console.log(`${this.cost.server}: ${this.cost.failure}`);
      this.close();
      return null;
    } finally {
      clearTimeout(timer);
    }
  }

  close(): void {
    this.#clients.forEach((client) => client.close());
  }
}

/** Returns the medians of a line as a row of the table. */
export function costRow({ label, costs: [ours, theirs] }: LineCosts): readonly string[] {
  const cell = (rounds: readonly number[] = []): string =>
    rounds.length === 0 ? "" : ms(median(rounds));
  const isCompared = ours?.failure === null && theirs?.failure === null;
  return [
    label,
    ...[ours, theirs].map((cost) => cost?.failure?.split("\n")[0] ?? cell(cost?.fullMs)),
    isCompared ? (median(ours.fullMs) / median(theirs.fullMs)).toFixed(2) : "",
    cell(ours?.tenthMs),
    cell(theirs?.tenthMs),
  ];
}
