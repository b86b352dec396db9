import prom from "prom-client";
import type {
  ComputedMetric,
  Counter,
  MetricDeclarations,
  Gauge,
  Histogram,
  PlainCounter,
  PlainGauge,
  PlainHistogram,
  MetricRow,
  MetricValue,
} from "./declarations.ts";
import { declareAll, type Instruments, type ScrapeState } from "./instruments.ts";
import { HistogramTally, NumberTally, type MetricSample } from "./tally.ts";

/**
 * All metrics of a node, which instruments.ts declares. No other file imports prom-client.
 *
 * Metrics use base units such as seconds and bytes. Keys and URLs are never labels. Histograms do
 * not have the shard as a label, because 64 shards with 14 buckets each would make a scrape too
 * large.
 */
export class Metrics {
  readonly instruments: Instruments;
  /**
   * The declarations of all metrics, from which the docs are generated. Tests compare dashboards
   * and alerting rules with them.
   */
  readonly definitions: readonly MetricDefinition[];
  readonly #registry = new prom.Registry();
  readonly #declarer = new Declarer(this.#registry);

  constructor() {
    this.instruments = declareAll(this.#declarer);
    this.definitions = this.#declarer.definitions;
  }

  /** Adds the metrics of the process and of Node.js, `process_*` and `nodejs_*`. */
  observeProcess(): void {
    // Measure the delay of the event loop every 50 ms. The default of 10 ms would cause a fifth of
    // the load of an idle node, and `tickDelaySeconds` is more precise anyway.
    prom.collectDefaultMetrics({ register: this.#registry, eventLoopMonitoringPrecision: 50 });
  }

  describeBuild(version: string, commit: string): void {
    const labels = { version, commit, node_version: process.version };
    this.instruments.buildInfo.set(labels, 1);
  }

  /** Records an answered request. `route` is its template (`/v1/kv/*`), never the URL. */
  httpRequest(method: string, route: string, code: number, seconds: number): void {
    this.instruments.httpRequests.inc({ method, route, code: String(code) }, 1);
    this.instruments.httpRequestSeconds.observe({ method, route }, seconds);
  }

  /** Computes the metrics that show the state of the node, and returns the body of /metrics. */
  scrape(node: ScrapeState): Promise<string> {
    this.#declarer.computations.forEach((compute) => compute(node));
    const { unplannedElections, digestMismatches } = this.instruments;
    const held = new Set(node.replicas.map(({ shard }) => String(shard)));
    unplannedElections.keep(({ shard }) => held.has(shard));
    // A mismatch stays on record, because `flotilla doctor` reports it.
    digestMismatches.keep(({ shard }, value) => held.has(shard) || value > 0);
    for (const shard of held) {
      // Create the series at zero, because Prometheus does not notice the first increase of a
      // series that starts above zero.
      digestMismatches.inc({ shard }, 0);
      unplannedElections.inc({ shard }, 0);
    }
    return this.render();
  }

  /** Returns all metrics as text. Computed metrics have the series of the last scrape. */
  render(): Promise<string> {
    return this.#registry.metrics();
  }

  get contentType(): string {
    return this.#registry.contentType;
  }
}

/** The metric types of Prometheus. */
export type MetricType = "counter" | "gauge" | "histogram";

/** The declaration of a metric. */
export interface MetricDefinition {
  readonly name: string;
  readonly type: MetricType;
  readonly help: string;
  readonly labels: readonly string[];
}

/** Declares metrics. A `Tally` counts the values of each, and prom-client renders them. */
class Declarer implements MetricDeclarations<ScrapeState> {
  readonly definitions: MetricDefinition[] = [];
  /** For each computed metric, the function that replaces all its series. */
  readonly computations: ((node: ScrapeState) => void)[] = [];
  readonly #registry: prom.Registry;

  constructor(registry: prom.Registry) {
    this.#registry = registry;
  }

  computed<const Names extends readonly string[]>(
    name: string,
    help: string,
    labels: Names,
    read: (node: ScrapeState) => Iterable<MetricRow<Names>>,
  ): ComputedMetric {
    let samples: MetricSample[] = [];
    this.computations.push((node) => {
      const rows = [...read(node)].filter((row) => row.at(-1) !== undefined);
      samples = rows.map((row) => sampleOf(labels, row));
    });
    const type = name.endsWith("_total") ? "counter" : "gauge";
    return this.#define(type, name, help, labels, { samples: () => samples });
  }

  plainComputed(
    name: string,
    help: string,
    read: (node: ScrapeState) => MetricValue,
  ): ComputedMetric {
    return this.computed(name, help, [], (node) => [[read(node) ?? 0]]);
  }

  counter<const Name extends string>(name: string, help: string, labels: Name[]): Counter<Name> {
    return this.#define("counter", name, help, labels, new NumberTally(labels));
  }

  gauge<const Name extends string>(name: string, help: string, labels: Name[]): Gauge<Name> {
    return this.#define("gauge", name, help, labels, new NumberTally(labels));
  }

  histogram<const Name extends string>(
    name: string,
    help: string,
    buckets: number[],
    labels: Name[],
  ): Histogram<Name> {
    return this.#define("histogram", name, help, labels, new HistogramTally(labels, buckets));
  }

  plainCounter(name: string, help: string): PlainCounter {
    return this.#define("counter", name, help, [], new NumberTally([])).of({});
  }

  plainGauge(name: string, help: string): PlainGauge {
    return this.#define("gauge", name, help, [], new NumberTally([])).of({});
  }

  plainHistogram(name: string, help: string, buckets: number[]): PlainHistogram {
    return this.#define("histogram", name, help, [], new HistogramTally([], buckets)).of({});
  }

  #define<AnyTally extends { samples(): MetricSample[] }>(
    type: MetricType,
    shortName: string,
    help: string,
    labels: readonly string[],
    tally: AnyTally,
  ): AnyTally {
    const name = `flotilla_${shortName}`;
    this.definitions.push({ name, type, help, labels });
    const get = () => {
      const values = tally.samples().map((sample) => promValue(name, sample));
      return Promise.resolve({ name, help, type, values });
    };
    // The registry uses only these two members of a metric.
    this.#registry.registerMetric({ name, get } as unknown as prom.Metric);
    return tally;
  }
}

function sampleOf(labels: readonly string[], row: readonly (string | MetricValue)[]): MetricSample {
  const shared: Record<string, string> = {};
  labels.forEach((label, at) => (shared[label] = String(row[at])));
  return { suffix: "", bound: null, shared, value: Number(row.at(-1)) };
}

function promValue(name: string, { suffix, bound, shared, value }: MetricSample) {
  const labels = bound === null ? noLabels : { le: bound };
  return { metricName: name + suffix, labels, sharedLabels: shared, value };
}

const noLabels = {};
