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
    ${
      isOperator
        ? figures(cluster)
        : html`<p class="notice hint">
            Sizes, findings, load, events and jobs are for users with the permission “metrics”.
          </p>`
    }
    ${isOperator && state.failure === null ? findingList(state.health) : nothing}
    <div class="overview">
      <div class="column">
        ${
          state.jobs.length === 0
            ? nothing
            : html`<section class="jobs" aria-labelledby="jobs-title">${jobList()}</section>`
        }
        <section class="nodes" aria-labelledby="nodes-title">${nodeCards(cluster)}</section>
        ${
          isOperator
            ? html`<section aria-labelledby="charts-title">${charts(redraw)}</section>
                <section aria-labelledby="node-chart-title">${nodeChart(cluster)}</section>`
            : nothing
        }
      </div>
      <div class="column">
        <section class="ring" aria-labelledby="ring-title">${ringView(cluster, redraw)}</section>
        ${
          isOperator
            ? html`<section class="timeline" aria-labelledby="timeline-title">
                ${timeline(cluster)}
              </section>`
            : nothing
        }
      </div>
    </div>
    ${state.namespaces.length === 0 ? nothing : html`<section aria-labelledby="namespaces-title">${namespaceTable(state.namespaces)}</section>`}
    <section class="shards" aria-labelledby="shards-title">${shardTable(cluster)}</section>
  `;
}
