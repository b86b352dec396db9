import { ms, rate } from "../table.ts";
import type { Latencies } from "./light-client.ts";
import type { Row } from "./rows.ts";
import { p99Of, type Side } from "./side.ts";

/** Prints the median rates, and the ratio of the first side to each other one. */
export function printRates(sides: readonly Side[], rows: readonly Row[]): void {
  const [own, ...others] = sides;
  if (own === undefined) {
    return;
  }
  const cellsOf = (row: Row, other: Side): string[] => {
    const { rates } = other.figuresOf(row);
    const ratios = rates.map((each, round) => (own.figuresOf(row).rates[round] ?? NaN) / each);
    const ratio = (own.rateOf(row) / other.rateOf(row)).toFixed(2);
    const spread = `${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)}`;
    return rates.length === 0 ? ["-", "-"] : [rate(other.rateOf(row)), `${ratio} (${spread})`];
  };
  print(
    ["rates", own.name, ...others.flatMap(({ name }) => [name, "ratio"])],
    rows.map((row) => [
      row.label,
      rate(own.rateOf(row)),
      ...others.flatMap((other) => cellsOf(row, other)),
    ]),
  );
}

/** Prints the p99 of the light client in each row, and its ratio to the usual one. */
export function printLatencies(sides: readonly Side[], rows: readonly Row[]): void {
  const kinds = ["get", "put"] as const;
  const cellsOf = (side: Side, latencies: Latencies | null): string[] =>
    kinds.map((kind) => {
      const p99 = p99Of(latencies?.[kind] ?? []);
      return latencies === null
        ? "-"
        : `${ms(p99)} (${(p99 / p99Of(side.usual[kind])).toFixed(1)})`;
    });
  print(
    ["p99 of a light client", ...sides.flatMap(({ name }) => kinds.map((it) => `${name}, ${it}`))],
    [
      ["alone", ...sides.flatMap((side) => cellsOf(side, side.usual))],
      ...rows.map((row) => [
        row.label,
        ...sides.flatMap((side) => cellsOf(side, side.figuresOf(row).light)),
      ]),
    ],
  );
}

/** Prints the largest private memory that a node has had in each row. */
export function printMemory(sides: readonly Side[], rows: readonly Row[]): void {
  const cellOf = (side: Side, row: Row): string => {
    const { rates, ownMiB } = side.figuresOf(row);
    return rates.length === 0 ? "-" : `${Math.round(ownMiB)} MiB`;
  };
  print(
    ["private memory of a node", ...sides.map(({ name }) => name)],
    rows.map((row) => [row.label, ...sides.map((side) => cellOf(side, row))]),
  );
}

function print(columns: readonly string[], lines: readonly (readonly string[])[]): void {
  console.log();
  for (const cells of [columns, columns.map(() => "---"), ...lines]) {
    console.log(`| ${cells.join(" | ")} |`);
  }
}
