import { html, nothing } from "lit-html";
import uPlot from "uplot";
import { colorOf, formatCount, formatMs } from "./format.js";
import { history, record } from "./history.js";
import { state } from "./state.js";

/**
 * @import { Cluster } from "./api.js"
 * @import { Point } from "./history.js"
 *
 * @typedef {{ label: string, color: string, values: (number | null)[],
 *   now: number | null | undefined }} Line `now` is the last reading, which the tiles show too
 * @typedef {{ title: string, unit: "rate" | "ms", times: number[], lines: Line[] }} ChartData
 */

const spans = /** @type {const} */ ([
  { label: "5 minutes", words: "the last 5 minutes", steps: history.minutes },
  { label: "1 hour", words: "the last hour", steps: history.hour },
]);
/** @type {(typeof spans)[number]} */
let span = spans[0];
/** Whether the user, or the length of the history that the nodes have told, has set the span. */
let isSpanSet = false;
/** Steps that a node may lack without a remark, because nodes never start at the same moment. */
const lackedStepsMax = 2;
const font = "12px system-ui, sans-serif";

/** A line chart with a legend. It is redrawn when `data` is set. */
class LiveChart extends HTMLElement {
  /** @type {uPlot | null} */
  #plot = null;
  /** @type {ChartData | null} */
  #data = null;
  #shape = "";
  #area = Object.assign(document.createElement("div"), { className: "plot", role: "img" });
  #sizes = new ResizeObserver(() => this.#plot?.setSize(sizeOf(this.#area)));

  get data() {
    return this.#data;
  }

  /** @param {ChartData | null} data */
  set data(data) {
    this.#data = data;
    this.#draw();
  }

  #draw() {
    if (this.#data === null || !this.isConnected) {
      return;
    }
    const { times, lines } = this.#data;
    /** @type {uPlot.AlignedData} */
    const columns = [times, ...lines.map(({ values }) => values)];
    const shape = lines.map(({ label, color }) => label + color).join();
    this.#area.ariaLabel = describe(this.#data);
    if (this.#plot !== null && this.#shape === shape) {
      this.#plot.setData(columns);
    } else {
      this.#plot?.destroy();
      this.replaceChildren(this.#area);
      this.#plot = new uPlot(optionsOf(this.#data, this, this.#area), columns, this.#area);
      this.#shape = shape;
    }
  }

  connectedCallback() {
    this.#sizes.observe(this.#area);
    this.#draw();
  }

  disconnectedCallback() {
    this.#sizes.disconnect();
    this.#plot?.destroy();
    this.#plot = null;
  }
}

customElements.define("live-chart", LiveChart);

/** @param {HTMLElement} area */
function sizeOf({ clientWidth: width, clientHeight: height }) {
  return { width, height };
}

/**
 * @param {ChartData["unit"]} unit
 * @param {number | null | undefined} value
 */
function format(unit, value) {
  if (unit === "ms" || value === null || value === undefined) {
    return formatMs(value);
  }
  return value > 0 && value < 0.05 ? "<0.1/s" : `${formatCount(value)}/s`;
}

/**
 * Returns a chart in words, for those who cannot see it.
 *
 * @param {ChartData} data
 */
function describe({ title, unit, lines }) {
  const peaks = lines.map(({ label, values }) => {
    const known = values.filter((value) => value !== null);
    return `${label}: ${known.length === 0 ? "none" : `up to ${format(unit, Math.max(...known))}`}`;
  });
  return `${title} in ${span.words}. ${peaks.join(", ")}`;
}

/**
 * @param {number} seconds
 * @param {"short" | "medium"} timeStyle
 */
function timeOf(seconds, timeStyle) {
  return new Date(1000 * seconds).toLocaleTimeString("en-GB", { timeStyle });
}

/**
 * Draws a vertical line at each time at which a node was lost, with one label for close lines.
 *
 * @param {uPlot} plot
 */
function markLostNodes({ ctx, bbox, valToPos }) {
  ctx.save();
  ctx.strokeStyle = "#d9483b";
  ctx.fillStyle = "#d9483b";
  ctx.lineWidth = devicePixelRatio;
  ctx.setLineDash([4 * devicePixelRatio, 3 * devicePixelRatio]);
  ctx.font = `${11 * devicePixelRatio}px system-ui, sans-serif`;
  ctx.textAlign = "right";
  /** @type {{ x: number, nodes: Set<string | undefined> }[]} */
  const labels = [];
  const legendOf = (/** @type {(typeof labels)[number]} */ { nodes }) =>
    `${nodes.size > 3 ? `${nodes.size} nodes` : [...nodes].reverse().join(", ")} lost `;
  for (const { kind, at, node_id: node } of state.events) {
    const x = valToPos((Date.parse(at) + history.aheadMs) / 1000, "x", true);
    if (kind === "node_lost" && x >= bbox.left && x <= bbox.left + bbox.width) {
      ctx.beginPath();
      ctx.moveTo(x, bbox.top);
      ctx.lineTo(x, bbox.top + bbox.height);
      ctx.stroke();
      const last = labels.at(-1);
      if (last !== undefined && x >= last.x - ctx.measureText(legendOf(last)).width) {
        last.nodes.add(node);
      } else {
        labels.push({ x, nodes: new Set([node]) });
      }
    }
  }
  labels.forEach((label) =>
    ctx.fillText(legendOf(label), label.x, bbox.top - 6 * devicePixelRatio),
  );
  ctx.restore();
}

/**
 * Returns the places of the values that have no neighbour, and so no line.
 *
 * @param {uPlot} plot
 * @param {number} series
 */
function loneValues({ data }, series) {
  const isKnown = Array.from(data[series] ?? [], (value) => value !== null);
  return isKnown.flatMap((is, at) => (is && !isKnown[at - 1] && !isKnown[at + 1] ? [at] : []));
}

/**
 * @param {ChartData} data
 * @param {LiveChart} chart
 * @param {HTMLElement} area
 * @returns {uPlot.Options}
 */
function optionsOf({ unit, lines }, chart, area) {
  // The color may change while the page is open, with the user's choice of light or dark.
  const stroke = () => getComputedStyle(chart).color;
  const axis = { stroke, font, grid: { stroke: "#8882", width: 1 }, ticks: { show: false } };
  return {
    ...sizeOf(area),
    padding: [18, 16, 0, 0],
    cursor: { y: false, drag: { x: false, y: false } },
    legend: { mount: (_plot, legend) => chart.append(legend) },
    plugins: [{ hooks: { draw: markLostNodes } }],
    scales: {
      x: { range: () => [(Date.now() - span.steps.spanMs) / 1000, Date.now() / 1000] },
      y: { range: (_plot, _min, max) => [0, Math.max(1, max * 1.1)] },
    },
    axes: [
      {
        ...axis,
        size: 26,
        space: 44,
        incrs: [60, 120, 300, 600, 900, 1200, 1800],
        values: (_plot, values) => values.map((value) => timeOf(value, "short")),
      },
      {
        ...axis,
        size: 62,
        space: 32,
        incrs: [0.1, 1, 10, 100, 1e3, 1e4, 1e5, 1e6].flatMap((it) => [it, 2 * it, 5 * it]),
        values: (_plot, values) => values.map((value) => format(unit, value)),
      },
    ],
    series: [
      {
        label: "time",
        value: (_plot, value, _series, at) => (at === null ? "now" : timeOf(value, "medium")),
      },
      ...lines.map(
        ({ label, color }) =>
          /** @satisfies {uPlot.Series} */ ({
            label,
            stroke: color,
            fill: `${color}18`,
            width: 1.5,
            points: { show: false, size: 4, fill: color, filter: loneValues },
            value: (_plot, value, series, at) =>
              format(unit, at === null ? chart.data?.lines[series - 1]?.now : value),
          }),
      ),
    ],
  };
}

function lastSample() {
  return state.failure === null ? state.samples.at(-1) : undefined;
}

function chosenPoints() {
  return span.steps.points(Date.now(), state.loads?.latency_bounds ?? []);
}

/**
 * The work of the whole cluster.
 *
 * @param {() => void} redraw
 */
export function charts(redraw) {
  record(state.loads, redraw);
  if (!isSpanSet && history.state === "told") {
    const older = history.hour.points(Date.now() - history.minutes.spanMs, []).points;
    span = spans[older.some(({ nodes }) => nodes.size > 0) ? 1 : 0];
    isSpanSet = true;
  }
  const { times, points } = chosenPoints();
  /** @type {(label: string, color: string, field: Exclude<keyof Point, "nodes">) => Line} */
  const line = (label, color, field) => ({
    label,
    color,
    values: points.map((point) => point[field]),
    now: lastSample()?.total[field],
  });
  const throughput = [
    line("reads", "#2f9e6e", "reads"),
    line("writes", "#e09a3e", "writes"),
    line("failed", "#d9483b", "failed"),
  ];
  const latency = [line("median", "#2f7ed8", "p50"), line("99th percentile", "#b6509e", "p99")];
  const remark = remarkOn(times, points);
  return html`
    <div class="chart-head">
      <h2 id="charts-title">Load</h2>
      <div class="spans" role="group" aria-label="Time that the charts show">
        ${spans.map((each) => {
          const choose = () => {
            span = each;
            isSpanSet = true;
            redraw();
          };
          return html`<button aria-pressed=${each === span} @click=${choose}>
            ${each.label}
          </button>`;
        })}
      </div>
    </div>
    <div class="chart-row">
      ${chart({ title: "Operations per second", unit: "rate", times, lines: throughput })}
      ${chart({ title: "Duration of reads and writes", unit: "ms", times, lines: latency })}
    </div>
    ${remark === "" ? nothing : html`<p class="hint chart-remark">${remark}</p>`}
  `;
}

/**
 * Explains what the charts lack.
 *
 * @param {readonly number[]} times
 * @param {readonly Point[]} points
 */
function remarkOn(times, points) {
  if (history.state === "asking") {
    return "Asking the nodes for the last hour …";
  }
  if (history.state !== "told") {
    return "The node has not told the last hour, so the charts begin when this page was opened.";
  }
  const known = points.filter(({ nodes }) => nodes.size > 0);
  const lacking = (state.cluster?.nodes ?? [])
    .map(({ node_id: id }) => id)
    .filter((id) => known.filter(({ nodes }) => !nodes.has(id)).length > lackedStepsMax);
  if (lacking.length > 0) {
    const names = new Intl.ListFormat("en-GB").format(lacking);
    return `The totals lack ${names} for a part of this time. A node that stops forgets its figures.`;
  }
  const first = points.findIndex(({ nodes }) => nodes.size > 0);
  return first > lackedStepsMax
    ? `Figures begin at ${timeOf(times[first] ?? 0, "short")}. Nodes have none from before their start.`
    : "";
}

/**
 * The work of each node.
 *
 * @param {Cluster} cluster
 */
export function nodeChart({ nodes }) {
  const { times, points } = chosenPoints();
  const lines = nodes.map(({ node_id: id }) => {
    const rates = lastSample()?.nodes.get(id);
    return {
      label: id,
      color: colorOf(nodes, id),
      values: points.map((point) => point.nodes.get(id) ?? null),
      now: rates && rates.reads + rates.writes,
    };
  });
  return html`
    <h2 id="node-chart-title">Load by node</h2>
    ${chart({ title: "Reads and writes per second", unit: "rate", times, lines })}
  `;
}

/** @param {ChartData} data */
function chart(data) {
  return html`<figure>
    <figcaption>${data.title}</figcaption>
    <live-chart .data=${data}></live-chart>
  </figure>`;
}
