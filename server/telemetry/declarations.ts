import {
  type HistogramSeries,
  HistogramTally,
  type MetricSample,
  type NumberSeries,
  NumberTally,
} from "./tally.ts";

/** A count that only grows. */
export type Counter<Name extends string> = Pick<NumberTally<Name>, "inc" | "keep" | "samples">;
/** A current value for each series. */
export type Gauge<Name extends string> = Pick<NumberTally<Name>, "set" | "samples">;
/** The distribution of observed values over buckets. */
export type Histogram<Name extends string> = Pick<HistogramTally<Name>, "observe" | "samples">;
/** A counter without labels. */
export type PlainCounter = Pick<NumberSeries, "inc" | "samples">;
/** A gauge without labels. */
export type PlainGauge = Pick<NumberSeries, "set" | "inc" | "samples">;
/** A histogram without labels. */
export type PlainHistogram = Pick<HistogramSeries, "observe">;
/** A metric that each scrape computes anew. Other code can only read its last result. */
export type ComputedMetric = Pick<NumberTally<string>, "samples">;

/** The value of a computed series. True is shown as 1, and false as 0. */
export type MetricValue = number | boolean | undefined;

/** One series of a computed metric: the value of each label, and then its own value. */
export type MetricRow<Names extends readonly string[]> = readonly [
  ...{ [At in keyof Names]: string | number },
  MetricValue,
];

/** The metric types of Prometheus. */
export type MetricType = "counter" | "gauge" | "histogram";

/** The declaration of a metric. */
export interface MetricDefinition {
  readonly name: string;
  readonly type: MetricType;
  readonly help: string;
  readonly labels: readonly string[];
}

type Register = (definition: MetricDefinition, tally: ComputedMetric) => void;

/**
 * Declares metrics of each type. `name` has no prefix, `help` is one or two sentences. `State` is
 * the input of computed metrics. A `Tally` counts the values of each other metric.
 */
export class MetricDeclarations<State> {
  /** For each computed metric, the function that replaces all its series. */
  readonly computations: { compute(state: State): void }[] = [];
  readonly #register: Register;

  constructor(register: Register) {
    this.#register = register;
  }

  /**
   * Declares a gauge whose series `read` returns for each scrape. A row whose value is undefined
   * gives no series. If the name ends in `_total`, the metric is a counter that `State` keeps.
   */
  computed<const Names extends readonly string[]>(
    name: string,
    help: string,
    labels: Names,
    read: (state: State) => Iterable<MetricRow<Names>>,
  ): ComputedMetric {
    let samples: MetricSample[] = [];
    const compute = (state: State): void => {
      const rows = [...read(state)].filter((row) => row.at(-1) !== undefined);
      samples = rows.map((row) => sampleOf(labels, row));
    };
    this.computations.push({ compute });
    const type = name.endsWith("_total") ? "counter" : "gauge";
    return this.#define(type, name, help, labels, { samples: () => samples });
  }

  /** Like `computed`, without labels. The one series always exists, and undefined is shown as 0. */
  plainComputed(name: string, help: string, read: (state: State) => MetricValue): ComputedMetric {
    return this.computed(name, help, [], (state) => [[read(state) ?? 0]]);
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
    this.#register({ name: `flotilla_${shortName}`, type, help, labels }, tally);
    return tally;
  }
}

function sampleOf(labels: readonly string[], row: readonly (string | MetricValue)[]): MetricSample {
  const shared: Record<string, string> = {};
  labels.forEach((label, at) => (shared[label] = String(row[at])));
  return { suffix: "", bound: null, shared, value: Number(row.at(-1)) };
}
