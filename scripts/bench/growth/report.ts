import { ms, rate, type Report } from "../table.ts";
import { churnRate, type Level } from "./churn.ts";
import { keyBytes } from "./loads.ts";
import type { Figures, Plan } from "./trial.ts";

/** A row of the table: its label, and its text for one store at one size. */
type Row = readonly [label: string, cell: (figures: Figures, first: Figures) => string];

const whole = (number: number): string => Math.round(number).toLocaleString("en");
const mib = (bytes: number): string => `${whole(bytes / 2 ** 20)} MiB`;
const latency = (timeMs: number): string => (timeMs === Infinity ? "failed" : ms(timeMs));
const requestMicros = ({ mix }: Figures): number => (1e6 * mix.cpuSeconds) / mix.requests;

/** Returns the row for one figure of the churn, in its first and in its last third. */
function churnRow(label: string, cell: (level: Level) => string): Row {
  return [
    `churn: ${label}, early and late`,
    ({ churn }) => (churn ? `${cell(churn.first)}, ${cell(churn.last)}` : ""),
  ];
}

function rowsOf({ valueBytes }: Plan): readonly Row[] {
  const dataBytes = (it: Figures): number => it.copies * it.keys * (keyBytes + valueBytes);
  return [
    ["load: keys", ({ keys, load }) => rate(keys / load.seconds)],
    ["load: processor time for a key", (it) => `${whole((1e6 * it.load.cpuSeconds) / it.keys)} µs`],
    ["load: written for a key", ({ keys, load }) => `${whole(load.writtenBytes / keys)} B`],
    ["load: written, times the data", (it) => (it.load.writtenBytes / dataBytes(it)).toFixed(1)],
    ["load: dirty pages for a key", ({ keys, load }) => `${whole(load.pageBytes / keys)} B`],
    ["load: repeated batches", ({ load }) => whole(load.repeatedBatches)],
    ["mix: reads, p50", ({ mix }) => latency(mix.reads.p50Ms)],
    ["mix: reads, p99", ({ mix }) => latency(mix.reads.p99Ms)],
    ["mix: puts, p50", ({ mix }) => latency(mix.puts.p50Ms)],
    ["mix: puts, p99", ({ mix }) => latency(mix.puts.p99Ms)],
    ["mix: failed requests", ({ mix }) => whole(mix.failures)],
    ["mix: processor time for a request", (it) => `${whole(requestMicros(it))} µs`],
    [
      "mix: that time, against the first size",
      (it, first) => (requestMicros(it) / requestMicros(first)).toFixed(2),
    ],
    ["mix: written for a request", ({ mix }) => `${whole(mix.writtenBytes / mix.requests)} B`],
    ["mix: dirty pages for a request", ({ mix }) => `${whole(mix.pageBytes / mix.requests)} B`],
    ["mix: cores of the generator", ({ mix }) => (mix.generatorSeconds / mix.seconds).toFixed(2)],
    ["own memory of a node, peak", (it) => `${whole(it.peakOwnMiB)} MiB`],
    ["the same with mapped files", (it) => `${whole(it.peakRssMiB)} MiB`],
    ["disk of a node, peak", (it) => mib(it.peakDiskBytes)],
    ["disk of a node, after the mix", (it) => mib(it.diskBytes)],
    ["a node is ready after a kill", (it) => `${it.readySeconds.toFixed(1)} s`],
    [
      "then a lock of 3 s is free",
      (it) => (it.lockSeconds ? `${it.lockSeconds.toFixed(1)} s` : ""),
    ],
    churnRow("own memory", ({ ownMiB }) => `${whole(ownMiB)} MiB`),
    churnRow("disk", ({ diskBytes }) => mib(diskBytes)),
    churnRow("page of random keys", ({ randomPageMs }) => ms(randomPageMs)),
    churnRow("page of ascending keys", ({ ascendingPageMs }) => ms(ascendingPageMs)),
    [
      "churn: processor time for a key",
      ({ churn }) =>
        churn ? `${whole((1e6 * churn.cpuSeconds) / churn.seconds / churnRate)} µs` : "",
    ],
    ["churn: failed requests", ({ churn }) => (churn ? whole(churn.failures) : "")],
  ];
}

/** Returns a table with one column for each store and size. */
export function reportOf(all: readonly Figures[], plan: Plan): Report {
  const { nodes, valueBytes, seconds } = plan;
  const columns = [...Map.groupBy(all, ({ store }) => store).values()].flatMap((ofStore) =>
    ofStore.map((figures) => ({ figures, first: ofStore[0] ?? figures })),
  );
  const load = `${whole(plan.rate)} requests a second for ${seconds} s`;
  return {
    name: "growth",
    title: `${nodes === 1 ? "One node" : `${nodes} nodes`}, values of ${valueBytes} B, ${load}`,
    columns: ["", ...columns.map(({ figures }) => `${figures.store}, ${whole(figures.keys)} keys`)],
    rows: rowsOf(plan).map(([label, cell]) => [
      label,
      ...columns.map(({ figures, first }) => cell(figures, first)),
    ]),
    samples: all,
    chart: [...Map.groupBy(all, ({ keys }) => keys)].map(([keys, ofSize]) => ({
      label: `processor time for a request, ${whole(keys)} keys`,
      bars: ofSize.map((figures) => ({
        name: `${figures.store}:`,
        value: requestMicros(figures),
        text: `${whole(requestMicros(figures))} µs`,
      })),
    })),
  };
}

/** Returns the main figures of one trial as a line. */
export function lineOf(figures: Figures): string {
  const { keys, load, mix } = figures;
  return [
    `load ${rate(keys / load.seconds)}`,
    `p99 of reads ${latency(mix.reads.p99Ms)}`,
    `of puts ${latency(mix.puts.p99Ms)}`,
    `${whole(requestMicros(figures))} µs a request`,
    `${mix.failures} failed${mix.firstFailure === null ? "" : `, first: ${mix.firstFailure}`}`,
  ].join(", ");
}
