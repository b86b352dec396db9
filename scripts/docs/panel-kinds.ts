import type { Panel, Query, Row, Step, Variable } from "./panels.ts";

/** Limits a metric to the nodes that are selected at the top of the dashboard. */
export const nodeFilter = '{instance=~"$instance"}';

const goodWhenOne: readonly Step[] = [
  { from: null, color: "red" },
  { from: 1, color: "green" },
];

/** Returns a heading with its panels. */
export function row(title: string, ...panels: readonly Panel[]): Row {
  return { title, panels };
}

/** Returns a panel with one number. */
export function stat(
  title: string,
  description: string,
  unit: string,
  expr: string,
  steps: readonly Step[],
): Panel {
  return { title, description, kind: "stat", unit, queries: [{ expr, legend: "" }], steps };
}

/** Returns a chart with lines over time. */
export function series(
  title: string,
  description: string,
  unit: string,
  queries: readonly Query[],
): Panel {
  return { title, description, kind: "timeseries", unit, queries };
}

/**
 * Returns a panel that shows a value over time. It is green while the value is 1, and red while it
 * is 0.
 */
export function timeline(title: string, description: string, expr: string, legend: string): Panel {
  const queries = [{ expr, legend }];
  return { title, description, kind: "state-timeline", unit: "short", queries, steps: goodWhenOne };
}

/** Returns a panel with the present result of a query as a table. */
export function table(title: string, description: string, expr: string): Panel {
  return { title, description, kind: "table", unit: "short", queries: [{ expr, legend: "" }] };
}

/**
 * Returns a panel with the 50th and 99th percentile of a histogram, for each value of one label.
 */
export function quantiles(
  title: string,
  description: string,
  histogram: string,
  label: string,
  filter = "",
): Panel {
  const rate = `sum by (${label}, le) (rate(${histogram}_bucket${filter}[$__rate_interval]))`;
  return series(title, description, "s", [
    { expr: `histogram_quantile(0.5, ${rate})`, legend: `{{${label}}} p50` },
    { expr: `histogram_quantile(0.99, ${rate})`, legend: `{{${label}}} p99` },
  ]);
}

/**
 * Returns a query with one line per node. `{$}` in the expression is replaced by a filter for the
 * nodes that are selected at the top of the dashboard.
 */
export function byNode(expr: string): Query {
  return { expr: expr.replaceAll("{$}", nodeFilter), legend: "{{instance}}" };
}

/** Returns a menu at the top of a dashboard. */
export function choice(name: string, label: string, metric: string): Variable {
  return { name, label, metric };
}
