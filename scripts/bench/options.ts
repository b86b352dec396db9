import type { Workload } from "./load.ts";

/** Options that all suites share. */
export interface BenchOptions {
  /** Duration of one measurement. */
  readonly seconds: number;
  readonly rounds: number;
  readonly warmupSeconds: number;
  readonly connections: readonly number[];
  readonly workloads: readonly Workload[];
  readonly shards: number;
  readonly keys: number;
  readonly valueBytes: number;
  readonly withEtcd: boolean;
  /** Whether to measure etcd's JSON gateway, too. */
  readonly withGateway: boolean;
  /** Whether `compare` and `single` measure Consul, too, if it is installed. */
  readonly withConsul: boolean;
  /** Names of the rows of `compare`. Null asks for all `workloads` with all `connections`. */
  readonly rows: readonly string[] | null;
  /** The sizes that `values` measures, and the length of its long runs. */
  readonly sizes: readonly number[];
  readonly valueSeconds: number;
  /** Names of the parts and of the stores of `values`. */
  readonly parts: readonly string[];
  readonly stores: readonly string[];
  /** Limit for the size of all values of one size. */
  readonly dataMib: number;
  /** Another checkout of Flotilla, which `values` measures too. */
  readonly release: string | undefined;
  /** Duration and repetitions of the measurement of large values. */
  readonly largeSeconds: number;
  readonly largeRounds: number;
  /** The numbers of processes per machine that `scale` or `scale-idle` compares. */
  readonly processes: readonly number[];
  /** The nodes to which `scale` sends requests. */
  readonly targets: readonly ("leaders" | "any")[];
  /** The limit of a node in `scale`, in percent of a core. */
  readonly corePercent: number;
  /** Names of the lines of `etcd`. */
  readonly lines: readonly string[];
  /** Share of their usual watches, leases and keys with which these lines run. */
  readonly percent: number;
  /** Time after which a step of such a line counts as not done. */
  readonly limitSeconds: number;
  /** Directory for the results. */
  readonly out: string;
  /** Directory for the stores' data and the load generator's files. It is removed at the end. */
  readonly directory: string;
}
