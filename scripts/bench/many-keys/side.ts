import { setTimeout as delay } from "node:timers/promises";
import { usageOf } from "../../lib/process-usage.ts";
import type { Store } from "../store.ts";
import { median, quantile } from "../table.ts";
import type { KeyClient, Target } from "./clients.ts";
import { type Latencies, LightClient } from "./light-client.ts";
import type { KeySet, Row } from "./rows.ts";

/** The results of one store in one row. */
export interface Figures {
  /** Keys or pages per second, for each round. */
  readonly rates: number[];
  /** The largest private memory of a node. */
  ownMiB: number;
  light: Latencies | null;
}

/** A row that only reads is repeated for this time, so that a quick one is measured well, too. */
const rateMs = 1500;
const memoryPeriodMs = 200;

/** One store of the comparison, with its results. */
export class Side {
  readonly name: string;
  readonly store: Store;
  readonly client: KeyClient;
  /** The latencies of the light client while nothing else runs. */
  readonly usual: Latencies = { get: [], put: [] };
  readonly #figures = new Map<Row, Figures>();
  readonly #target: Target;
  #light: LightClient | null = null;

  constructor(name: string, store: Store, target: Target, client: KeyClient) {
    this.name = name;
    this.store = store;
    this.client = client;
    this.#target = target;
  }

  figuresOf(row: Row): Figures {
    const figures = this.#figures.get(row) ?? { rates: [], ownMiB: 0, light: null };
    this.#figures.set(row, figures);
    return figures;
  }

  /** Returns the median of the rounds, or NaN if the store lacks the row. */
  rateOf(row: Row): number {
    return median(this.figuresOf(row).rates);
  }

  /** Runs a row with nothing else, and keeps its rate. Resolves to null if the store lacks it. */
  async measureRate(row: Row, keys: KeySet): Promise<number | null> {
    const rate = await this.#repeat(row, keys, rateMs);
    if (rate !== null) {
      this.figuresOf(row).rates.push(rate);
    }
    return rate;
  }

  /** Runs a row beside the light client, and keeps the latencies of that client. */
  async measureLatency(row: Row, keys: KeySet, durationMs: number): Promise<void> {
    const figures = this.figuresOf(row);
    if (figures.rates.length > 0) {
      const light = await this.#warmLight();
      figures.light = await light.during(() => this.#repeat(row, keys, durationMs));
    }
  }

  /** Adds to `usual`. */
  async measureUsual(durationMs: number): Promise<void> {
    const light = await this.#warmLight();
    const { get, put } = await light.during(() => delay(durationMs));
    this.usual.get.push(...get);
    this.usual.put.push(...put);
  }

  async close(): Promise<void> {
    await this.#light?.close();
    await this.client.close();
  }

  async #warmLight(): Promise<LightClient> {
    if (this.#light === null) {
      this.#light = new LightClient(this.#target);
      await this.#light.during(() => delay(3000));
    }
    return this.#light;
  }

  async #repeat(row: Row, keys: KeySet, durationMs: number): Promise<number | null> {
    const figures = this.figuresOf(row);
    const sample = (): void => {
      const sizes = this.store.pids().map((pid) => usageOf(pid).ownMiB);
      figures.ownMiB = Math.max(figures.ownMiB, ...sizes);
    };
    const sampler = setInterval(sample, memoryPeriodMs);
    const startedMs = performance.now();
    let total = 0;
    try {
      do {
        const done = await row.run(this.client, keys);
        if (done === null) {
          return null;
        }
        total += done;
      } while (row.writes !== true && performance.now() - startedMs < durationMs);
      return (1000 * total) / (performance.now() - startedMs);
    } finally {
      clearInterval(sampler);
      sample();
    }
  }
}

/** Returns the 99th percentile. */
export function p99Of(latencies: readonly number[]): number {
  return quantile(
    latencies.toSorted((a, b) => a - b),
    0.99,
  );
}
