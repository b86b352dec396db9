import type { HistogramSeries, HistogramTally, NumberSeries, NumberTally } from "./tally.ts";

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

/**
 * Declares metrics of each type. `name` has no prefix, `help` is one or two sentences. `State` is
 * the input of computed metrics.
 */
export interface MetricDeclarations<State> {
  /**
   * Declares a gauge whose series `read` returns for each scrape. A row whose value is undefined
   * gives no series. If the name ends in `_total`, the metric is a counter that `State` keeps.
   */
  computed<const Names extends readonly string[]>(
    name: string,
    help: string,
    labels: Names,
    read: (state: State) => Iterable<MetricRow<Names>>,
  ): ComputedMetric;
  /** Like `computed`, without labels. The one series always exists, and undefined is shown as 0. */
  plainComputed(name: string, help: string, read: (state: State) => MetricValue): ComputedMetric;
  counter<const Name extends string>(name: string, help: string, labels: Name[]): Counter<Name>;
  gauge<const Name extends string>(name: string, help: string, labels: Name[]): Gauge<Name>;
  histogram<const Name extends string>(
    name: string,
    help: string,
    buckets: number[],
    labels: Name[],
  ): Histogram<Name>;
  plainCounter(name: string, help: string): PlainCounter;
  plainGauge(name: string, help: string): PlainGauge;
  plainHistogram(name: string, help: string, buckets: number[]): PlainHistogram;
}
