import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { barChart, type ChartRow } from "./chart.ts";

/** The results of a suite, as a table and a chart. */
export interface Report {
  /** Name of the result files, without an extension. */
  readonly name: string;
  readonly title: string;
  readonly columns: readonly string[];
  readonly rows: readonly (readonly string[])[];
  /** The data of every measurement. Only the JSON file contains it. */
  readonly samples: readonly unknown[];
  readonly chart: readonly ChartRow[];
  /** Reason why the figures must not be used. The benchmark then fails after printing them. */
  readonly failure?: string | undefined;
}

/** Prints the table, and writes the files `NAME.json` and `NAME.svg`. */
export async function publish(report: Report, directory: string): Promise<void> {
  const { name, title, columns, rows, samples, chart } = report;
  console.log(`\n${title}\n`);
  for (const cells of [columns, columns.map(() => "---"), ...rows]) {
    console.log(`| ${cells.join(" | ")} |`);
  }
  await mkdir(directory, { recursive: true });
  const json = join(directory, `${name}.json`);
  const svg = join(directory, `${name}.svg`);
  await writeFile(json, `${JSON.stringify({ title, columns, rows, samples }, null, 2)}\n`);
  await writeFile(svg, barChart(title, chart));
  console.log(`\nWritten: ${json}, ${svg}`);
}

/** Formats a number of requests per second. */
export function rate(perSecond: number): string {
  return `${Math.round(perSecond).toLocaleString("en")} /s`;
}

/** Formats a duration. Durations below 100 ms have three significant digits. */
export function ms(milliseconds: number): string {
  return milliseconds < 100
    ? `${milliseconds.toPrecision(3)} ms`
    : `${Math.round(milliseconds)} ms`;
}

/** Returns the sum of the numbers. */
export function sum(numbers: readonly number[]): number {
  return numbers.reduce((a, b) => a + b, 0);
}

/**
 * Returns the median, or NaN if there are no numbers. If the count is even, returns the lower one
 * of the two middle numbers.
 */
export function median(numbers: readonly number[]): number {
  const sorted = [...numbers].sort((a, b) => a - b);
  return sorted[Math.floor((sorted.length - 1) / 2)] ?? NaN;
}

/**
 * Returns a quantile of sorted numbers: for a share of 0.99, the 99th percentile. Returns NaN if
 * there are no numbers.
 */
export function quantile(sorted: readonly number[], share: number): number {
  return sorted[Math.floor(share * (sorted.length - 1))] ?? NaN;
}

/** Resolves to the milliseconds that a task takes. */
export async function timeOf(run: () => Promise<unknown>): Promise<number> {
  const startedMs = performance.now();
  await run();
  return performance.now() - startedMs;
}
