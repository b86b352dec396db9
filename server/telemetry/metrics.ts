import prom from "prom-client";
import type {
  Counter,
  Declarations,
  Gauge,
  Histogram,
  PlainCounter,
  PlainGauge,
  PlainHistogram,
} from "./declarations.ts";
import { declareAll, type Instruments } from "./instruments.ts";
import { HistogramTally, NumberTally, type Sample } from "./tally.ts";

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

  constructor() {
    const definitions: MetricDefinition[] = [];
    this.instruments = declareAll(new Declarer(this.#registry, definitions));
    this.definitions = definitions;
  }

  /** Adds the metrics of the process and of Node.js, `process_*` and `nodejs_*`. */
  observeProcess(): void {
    // Measure the delay of the event loop every 50 ms. The default of 10 ms would cause a fifth of
    // the load of an idle node, and `tickDelaySeconds` is more precise anyway.
    prom.collectDefaultMetrics({ register: this.#registry, eventLoopMonitoringPrecision: 50 });
  }

  /** Records the version and the commit of this build. */
  describeBuild(version: string, commit: string): void {
    const labels = { version, commit, node_version: process.version };
    this.instruments.buildInfo.set(labels, 1);
  }

  /** Records an answered request. `route` is its template (`/v1/kv/*`), never the URL. */
  httpRequest(method: string, route: string, code: number, seconds: number): void {
    this.instruments.httpRequests.inc({ method, route, code: String(code) }, 1);
    this.instruments.httpRequestSeconds.observe({ method, route }, seconds);
  }

  /** Returns the body of /metrics. `MetricsCollector.collect` must have set the gauges before. */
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

/**
 * Declares metrics. A `Tally` counts the values of each metric, and the registry of prom-client
 * renders them for a scrape.
 */
class Declarer implements Declarations {
  readonly #registry: prom.Registry;
  readonly #definitions: MetricDefinition[];

  constructor(registry: prom.Registry, definitions: MetricDefinition[]) {
    this.#registry = registry;
    this.#definitions = definitions;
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

  #define<AnyTally extends { samples(): Sample[] }>(
    type: MetricType,
    shortName: string,
    help: string,
    labels: string[],
    tally: AnyTally,
  ): AnyTally {
    const name = `flotilla_${shortName}`;
    this.#definitions.push({ name, type, help, labels });
    const get = () => {
      const values = tally.samples().map((sample) => promValue(name, sample));
      return Promise.resolve({ name, help, type, values });
    };
    // The registry uses only these two members of a metric.
    this.#registry.registerMetric({ name, get } as unknown as prom.Metric);
    return tally;
  }
}

function promValue(name: string, { suffix, bound, shared, value }: Sample) {
  const labels = bound === null ? noLabels : { le: bound };
  return { metricName: name + suffix, labels, sharedLabels: shared, value };
}

const noLabels = {};
