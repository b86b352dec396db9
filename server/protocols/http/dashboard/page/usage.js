import { html, nothing } from "lit-html";
import { getJson } from "./api.js";
import { formatBytes, formatCount } from "./format.js";
import { Reading } from "./reading.js";
import { nameView, recordTable } from "./widgets.js";

/** @import { Usage } from "./api.js" */

const rowsMax = 100;

/** @type {Reading<Usage>} */
const reading = new Reading(
  () => getJson("/v1/usage"),
  () => 3000,
);

/**
 * The rates of the busiest users on all nodes together.
 *
 * @param {() => void} redraw
 */
export function usageView(redraw) {
  const usage = reading.follow(redraw);
  const rows = (usage?.users ?? [])
    .slice(0, rowsMax)
    .map(({ name, per_second: rates }) => [
      nameView(name),
      `${formatCount(rates.operations)}/s`,
      `${formatBytes(rates.in_bytes)}/s`,
      `${formatBytes(rates.out_bytes)}/s`,
      html`<span class=${rates.limited > 0 ? "warn" : nothing}
        >${formatCount(rates.limited)}/s</span
      >`,
    ]);
  const missing = usage?.unreported.join(", ");
  return html`<section aria-labelledby="usage-title">
    <div>
      <h2 id="usage-title">Usage</h2>
      <p class="hint">
        The busiest users of the last seconds. To limit one, use <code>flotilla user limit</code>.
      </p>
    </div>
    ${reading.status("the usage")}
    ${
      rows.length > 0
        ? recordTable("Usage", ["user", "operations", "in", "out", "limited"], rows)
        : usage && html`<p class="remark">No user has made a request yet.</p>`
    }
    ${missing ? html`<p class="remark">These nodes are not included: ${missing}.</p>` : nothing}
  </section>`;
}
