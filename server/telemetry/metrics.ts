import prom from "prom-client";
import { type ComputedMetric, MetricDeclarations, type MetricDefinition } from "./declarations.ts";
import { declareAll, type Instruments, type ScrapeState } from "./instruments.ts";
import type { MetricSample } from "./tally.ts";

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
  readonly definitions: MetricDefinition[] = [];
  readonly #registry = new prom.Registry();
  readonly #declarer = new MetricDeclarations<ScrapeState>((...metric) => this.#add(...metric));

  constructor() {
    this.instruments = declareAll(this.#declarer);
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
    this.#declarer.computations.forEach((each) => each.compute(node));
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

  #add(definition: MetricDefinition, tally: ComputedMetric): void {
    const { name, help, type } = definition;
    this.definitions.push(definition);
    const get = () => {
      const values = tally.samples().map((sample) => promValue(name, sample));
      return Promise.resolve({ name, help, type, values });
    };
    // The registry uses only these two members of a metric.
    this.#registry.registerMetric({ name, get } as unknown as prom.Metric);
  }
}

function promValue(name: string, { suffix, bound, shared, value }: MetricSample) {
  const labels = bound === null ? noLabels : { le: bound };
  return { metricName: name + suffix, labels, sharedLabels: shared, value };
}

const noLabels = {};
