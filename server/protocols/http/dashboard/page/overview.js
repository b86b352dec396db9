import { html, nothing } from "lit-html";
import { may } from "./api.js";
import { state } from "./state.js";
import { figures } from "./figures.js";
import { ringView } from "./ring.js";
import { namespaceTable } from "./namespaces.js";
import { nodeCards } from "./nodes.js";
import { shardTable } from "./shards.js";
import { timeline } from "./timeline.js";
import { charts, nodeChart } from "./charts.js";
import { jobList } from "./jobs.js";
import { findingList } from "./verdict.js";

/**
 * The first view: the state of the whole cluster, and what happens in it.
 *
 * @param {() => void} redraw
 */
export function overview(redraw) {
  const { cluster } = state;
  if (cluster === null) {
    return html``;
  }
  const isOperator = may(state.access, "metrics");
  return html`
    ${findingList(state.health)}
    ${
      isOperator
        ? figures(cluster)
        : html`<p class="hint">
            Findings, load, events and jobs are for users with the permission “metrics”.
          </p>`
    }
    <div class="overview">
      <div class="column">
        <section class="ring" aria-labelledby="ring-title">${ringView(cluster, redraw)}</section>
        ${
          isOperator
            ? html`<section aria-labelledby="node-chart-title">${nodeChart(cluster)}</section>`
            : nothing
        }
      </div>
      <div class="column">
        <section class="nodes" aria-labelledby="nodes-title">${nodeCards(cluster)}</section>
        ${
          state.jobs.length === 0
            ? nothing
            : html`<section aria-labelledby="jobs-title">${jobList()}</section>`
        }
        ${
          isOperator
            ? html`<section aria-labelledby="charts-title">${charts(redraw)}</section>`
            : nothing
        }
      </div>
      ${
        isOperator
          ? html`<section class="timeline" aria-labelledby="timeline-title">
              ${timeline(cluster)}
            </section>`
          : nothing
      }
    </div>
    ${state.namespaces.length === 0 ? nothing : html`<section aria-labelledby="namespaces-title">${namespaceTable(state.namespaces)}</section>`}
    <section aria-labelledby="shards-title">${shardTable(cluster)}</section>
  `;
}
