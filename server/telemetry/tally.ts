import { assert } from "../../cluster/assert.ts";

/** The value of each label of a series. */
export type Labels<Name extends string> = Readonly<Record<Name, string>>;

/**
 * One line of a scrape. `shared` contains the labels of the series. All lines of a series have the
 * same object, so prom-client renders the labels only once.
 */
export interface MetricSample {
  readonly suffix: "" | "_bucket" | "_sum" | "_count";
  readonly bound: number | "+Inf" | null;
  readonly shared: Labels<string>;
  readonly value: number;
}

/**
 * All series of one metric. Each write of a client updates about a dozen series, so `of` must find
 * a series quickly. prom-client needs 5 % of the main thread for this under load, so it only
 * renders the values.
 */
abstract class Tally<Name extends string, Series extends Countable> {
  readonly #names: readonly Name[];
  readonly #make: () => Series;
  #root: Branch<Series> = newBranch();
  #all: { readonly labels: Labels<Name>; readonly series: Series }[] = [];

  constructor(names: readonly Name[], make: () => Series) {
    this.#names = names;
    this.#make = make;
  }

  /** Returns the series with these label values. Creates it if it does not exist. */
  of(labels: Labels<Name>): Series {
    let branch = this.#root;
    for (const name of this.#names) {
      const value = labels[name];
      let next = branch.next.get(value);
      if (next === undefined) {
        next = newBranch();
        branch.next.set(value, next);
      }
      branch = next;
    }
    branch.series ??= this.#add(labels);
    return branch.series;
  }

  /** Removes all series. */
  reset(): void {
    this.#root = newBranch();
    this.#all = [];
  }

  /** Returns the lines of a scrape. Older series come first. */
  samples(): MetricSample[] {
    return this.#all.flatMap(({ labels, series }) => series.samples(labels));
  }

  #add(labels: Labels<Name>): Series {
    const series = this.#make();
    this.#all.push({ labels: { ...labels }, series });
    return series;
  }
}

interface Countable {
  samples(shared: Labels<string>): MetricSample[];
}

interface Branch<Series> {
  readonly next: Map<string, Branch<Series>>;
  series: Series | null;
}

function newBranch<Series>(): Branch<Series> {
  return { next: new Map(), series: null };
}

/** The value of a counter or a gauge for one combination of labels. */
export class NumberSeries implements Countable {
  #value = 0;

  inc(by: number): void {
    this.#value += by;
  }

  set(value: number): void {
    this.#value = value;
  }

  samples(shared: Labels<string>): MetricSample[] {
    return [{ suffix: "", bound: null, shared, value: this.#value }];
  }
}

/** The distribution of observed values for one combination of labels. */
export class HistogramSeries implements Countable {
  readonly #bounds: readonly number[];
  /**
   * Number of observations in each bucket. The last bucket is for values above all bounds. Only
   * `samples` adds up the buckets, as Prometheus requires.
   */
  readonly #counts: Float64Array;
  #sum = 0;

  /** @param bounds upper bounds of the buckets in ascending order */
  constructor(bounds: readonly number[]) {
    this.#bounds = bounds;
    this.#counts = new Float64Array(bounds.length + 1);
  }

  observe(value: number): void {
    assert(Number.isFinite(value), "an observation is a number");
    const bounds = this.#bounds;
    let bucket = 0;
    while (bucket < bounds.length && value > (bounds[bucket] ?? 0)) {
      bucket += 1;
    }
    this.#counts[bucket] = (this.#counts[bucket] ?? 0) + 1;
    this.#sum += value;
  }

  samples(shared: Labels<string>): MetricSample[] {
    let count = 0;
    const samples: MetricSample[] = [];
    this.#counts.forEach((inBucket, at) => {
      count += inBucket;
      const bound = this.#bounds[at] ?? "+Inf";
      samples.push({ suffix: "_bucket", bound, shared, value: count });
    });
    samples.push({ suffix: "_sum", bound: null, shared, value: this.#sum });
    samples.push({ suffix: "_count", bound: null, shared, value: count });
    return samples;
  }
}

/** A counter or a gauge with labels. */
export class NumberTally<Name extends string> extends Tally<Name, NumberSeries> {
  constructor(names: readonly Name[]) {
    super(names, () => new NumberSeries());
  }

  inc(labels: Labels<Name>, by: number): void {
    this.of(labels).inc(by);
  }

  set(labels: Labels<Name>, value: number): void {
    this.of(labels).set(value);
  }

  /** Removes all series that `isKept` rejects. */
  keep(isKept: (labels: Labels<Name>, value: number) => boolean): void {
    const kept = this.samples().filter(({ shared, value }) => isKept(shared, value));
    this.reset();
    kept.forEach(({ shared, value }) => this.set(shared, value));
  }
}

/** A histogram with labels. All its series have the same buckets. */
export class HistogramTally<Name extends string> extends Tally<Name, HistogramSeries> {
  /** @param bounds upper bounds of the buckets in ascending order */
  constructor(names: readonly Name[], bounds: readonly number[]) {
    super(names, () => new HistogramSeries(bounds));
  }

  observe(labels: Labels<Name>, value: number): void {
    this.of(labels).observe(value);
  }
}
