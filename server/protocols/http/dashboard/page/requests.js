import { html, nothing } from "lit-html";
import { repeat } from "lit-html/directives/repeat.js";
import { ApiError, getJson, may } from "./api.js";
import { formatMs } from "./format.js";
import { state } from "./state.js";
import { moment } from "./timeline.js";
import { sentenceView } from "./widgets.js";

/** @import { SlowRequests } from "./api.js" */

const readEveryMs = 2000;
const stageNames = new Map([
  ["route", "waiting for a leader"],
  ["forward", "asking another node"],
  ["raft", "replicating and storing"],
  ["read", "reading"],
]);
/** The status that a node records if the client has left before the answer. */
const clientLeft = 499;

/** @type {SlowRequests | null} */
let slow = null;
/** @type {Error | null} */
let failure = null;
let nextReadMs = 0;
let shownMax = 20;

/** @param {() => void} redraw */
async function read(redraw) {
  nextReadMs = Infinity;
  try {
    slow = await getJson("/v1/debug/slow");
    failure = null;
  } catch (error) {
    failure = error instanceof Error ? error : new Error(String(error));
  }
  if (!(failure instanceof ApiError && [401, 403].includes(failure.status))) {
    nextReadMs = performance.now() + readEveryMs;
  }
  redraw();
}

/**
 * The slowest recent requests of this node, with the time that each stage took.
 *
 * @param {() => void} redraw
 */
export function requestsView(redraw) {
  const isAllowed = may(state.access, "metrics");
  if (isAllowed && performance.now() >= nextReadMs) {
    void read(redraw);
  }
  return html`
    <section class="slow" aria-labelledby="slow-title">
      <h2 id="slow-title">Slow requests</h2>
      ${
        isAllowed
          ? content(redraw)
          : html`<p class="hint">Slow requests are for users with the permission “metrics”.</p>`
      }
    </section>
  `;
}

/** @param {() => void} redraw */
function content(redraw) {
  const problem =
    failure === null
      ? nothing
      : html`<p class="bad" role="alert">
          The list could not be read: ${sentenceView(failure.message)}
        </p>`;
  if (slow === null) {
    return failure === null ? html`<p class="hint">Asking the node …</p>` : problem;
  }
  return html`
    <p class="hint">
      Requests to ${state.cluster?.node_id} that took ${formatMs(slow.threshold_ms)} or longer,
      newest first. Streams, large values and requests that wait on purpose are left out. The stages
      of a request can overlap.
    </p>
    ${problem}
    ${
      slow.requests.length === 0
        ? html`<p>No request has been slow since the node has started.</p>`
        : html`<ol class="slow-list">
            ${repeat(slow.requests.slice(0, shownMax), ({ at, request_id: id }) => at + id, item)}
          </ol>`
    }
    ${
      slow.requests.length > shownMax
        ? html`<p class="row">
            <span class="hint">The newest ${shownMax} of ${slow.requests.length}.</span>
            <button class="quiet" @click=${() => ((shownMax *= 3), redraw())}>Show more</button>
          </p>`
        : nothing
    }
  `;
}

/** @param {SlowRequests["requests"][number]} request */
function item({ at, method, route, status, request_id: id, duration_ms: ms, stages_ms: stages }) {
  const longestFirst = Object.entries(stages).sort(([, a], [, b]) => b - a);
  return html`<li>
    <details>
      <summary>
        <strong class="slow-duration">${formatMs(ms)}</strong>
        <code>${method} ${route}</code>
        <span class="hint">
          ${moment(at)} ·
          <span class=${status >= 500 ? "bad" : nothing}
            >${status === clientLeft ? "the client has left" : `status ${status}`}</span
          >
        </span>
      </summary>
      <p class="hint">Request ${id}</p>
      <div class="stages">
        ${longestFirst.map(
          ([stage, stageMs]) =>
            html`<span>${stageNames.get(stage) ?? stage}</span>
              <progress aria-hidden="true" max=${ms} value=${stageMs}></progress>
              <span class="number">${formatMs(stageMs)}</span>`,
        )}
      </div>
    </details>
  </li>`;
}
