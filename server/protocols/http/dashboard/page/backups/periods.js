import { html, svg } from "lit-html";
import { state } from "../state.js";

/**
 * @typedef {{ cluster_id: string, history?: string, from: string, until: string }} Period
 * @typedef {{ periods: Period[], problems: string[] }} Continuous
 */

/**
 * The times in which continuous backup can restore any moment of this cluster, and the gaps.
 *
 * @param {Continuous} continuous
 */
export function periodsView({ periods: all, problems }) {
  const periods = all.filter(({ cluster_id }) => cluster_id === state.cluster?.cluster_id);
  const parts = periods.flatMap(({ from, until, cluster_id: id, history = id }, at) => {
    const earlier = periods[at - 1];
    const before = earlier && (earlier.history ?? id) === history ? earlier.until : from;
    const branch = history === id ? "" : ` of the branch ${history}`;
    const gap = before < from ? [{ from: before, until: from, isGap: true, branch }] : [];
    return [...gap, { from, until, isGap: false, branch }];
  });
  const startMs = Math.min(...parts.map(({ from }) => Date.parse(from)));
  const lengthMs = Math.max(1, ...parts.map(({ until }) => Date.parse(until) - startMs));
  const percent = (/** @type {string} */ time) => (100 * (Date.parse(time) - startMs)) / lengthMs;
  // Gaps come last and have a least width, so that a short one stays visible.
  const bars = [...parts]
    .sort((a, b) => Number(a.isGap) - Number(b.isGap))
    .map(({ from, until, isGap }) => {
      const width = `${Math.max(0.4, percent(until) - percent(from))}%`;
      return svg`<rect fill=${isGap ? "var(--bad)" : "var(--good)"} x="${percent(from)}%" width=${width} height="100%"></rect>`;
    });
  return html`<h3>Continuous backup</h3>
    <p>Run <code>flotilla restore TARGET --at TIME</code> with a moment of these periods.</p>
    <svg width="100%" height="16" role="img" aria-label="Timeline of the list below">${bars}</svg>
    <ul>
      ${parts.map(
        ({ from, until, isGap, branch }) =>
          html`<li>
            ${from} to ${until}${branch}:
            ${isGap ? html`<span class="badge bad">gap</span>` : "any moment"}
          </li>`,
      )}
      ${problems.map((problem) => html`<li><span class="badge bad">damaged</span> ${problem}</li>`)}
    </ul>`;
}
