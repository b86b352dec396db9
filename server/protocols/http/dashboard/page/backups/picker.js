import { html, nothing } from "lit-html";
import { recordTable, textField } from "../widgets.js";
import { commandView } from "./command.js";
import { bordersOf, nearestTo, periodsAt, titleOf } from "./histories.js";
import { lanesView } from "./lanes.js";
import { exactText, lengthText, localText, parseMoment } from "./times.js";

/** @import { Choice, History, Source, Span } from "./histories.js" */

const zoomsMs = { All: Infinity, Day: 86_400_000, Hour: 3_600_000, "5 min": 300_000 };
const periodRowsMax = 50;

/**
 * Null while the page follows the newest state. Touching the moment or a command chooses it, so
 * that a restore has the moment of its dry run.
 *
 * @type {Choice | null}
 */
let choice = null;
let typed = "";
/** Why the typed text is no time. */
let mistake = "";
const zoom = { lengthMs: Infinity, centerMs: 0 };

/**
 * Chooses a moment or a full backup.
 *
 * @param {Choice} next
 */
export function choose(next) {
  choice = next;
  typed = exactText(next.atMs);
  mistake = "";
}

/**
 * The timeline of a target, the chosen moment, and the commands that restore it.
 *
 * @param {{ target: string, sources: Source[], nowMs: number }} content
 * @param {() => void} redraw
 */
export function pickerView({ target, sources, nowMs }, redraw) {
  const histories = sources.flatMap((source) => source.histories);
  const chosen = choice ?? newestOf(sources);
  typed = choice === null && mistake === "" && chosen !== null ? exactText(chosen.atMs) : typed;
  const hold = (/** @type {Event} */ { target: touched }) => {
    if (touched instanceof Element && touched.closest(".moment, .command-box") !== null) {
      choice ??= chosen;
    }
  };
  const pick = (/** @type {Choice} */ next) =>
    (choose(next), redraw());
  const whole = wholeOf(sources, nowMs);
  const shown = shownOf(whole, chosen?.atMs ?? whole.untilMs);
  const wanted = chosen !== null && "history" in chosen ? chosen.history : null;
  const name = (histories.find((it) => it.name === wanted) ?? histories[0])?.name;
  const onInput = (/** @type {string} */ text) => {
    const moment = parseMoment(text, Date.now());
    typed = text;
    mistake = typeof moment === "string" ? moment : "";
    choice = typeof moment === "string" ? choice : { atMs: moment, history: name ?? "" };
    redraw();
  };
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const outcome =
    mistake === "" && chosen !== null ? outcomeOf(chosen, target, sources, pick) : null;
  return html`<section aria-labelledby="moment-title" @focusin=${hold} @pointerdown=${hold}>
    <div class="section-top">
      <div>
        <h2 id="moment-title" tabindex="-1">Pick a ${name === undefined ? "backup" : "moment"}</h2>
        <p class="hint">
          ${name === undefined ? "Click a dot, or choose from the list below." : "Click the timeline, use its arrow keys, or type a time."}
          Times are in ${zone}.
        </p>
      </div>
      ${zoomView(whole, redraw)}
    </div>
    ${lanesView(sources, { shown, choice: mistake === "" ? chosen : null, choose: pick })}
    ${histories.length === 0 ? nothing : legendView(histories)}
    <div class="moment">
      ${name === undefined ? nothing : textField("Moment", typed, onInput, "15m ago")}
      <div role="status" aria-live=${choice === null && mistake === "" ? "off" : nothing}>
        ${outcome?.view ?? html`<p class="remark warn">${mistake}</p>`}
      </div>
    </div>
    ${outcome?.point ? commandView(outcome.point, redraw) : nothing}
  </section>`;
}

/** @param {Source[]} sources */
function newestOf([source]) {
  const [history] = source?.histories ?? [];
  const newest = history
    ? { history: history.name, atMs: bordersOf(history).at(-1) ?? 0 }
    : source?.bases.at(-1);
  return newest ?? null;
}

/**
 * The timeline reaches the present, so that a backup which has stopped looks so.
 *
 * @param {Source[]} sources
 * @param {number} nowMs
 */
function wholeOf(sources, nowMs) {
  const times = sources.flatMap(({ bases, histories }) => [
    ...bases.map(({ atMs }) => atMs),
    ...histories.flatMap(bordersOf),
  ]);
  const untilMs = Math.max(nowMs, ...times);
  return { fromMs: Math.min(untilMs - 5000, ...times), untilMs };
}

/**
 * Returns the part of the timeline that is drawn. It follows a moment that leaves it.
 *
 * @param {Span} whole
 * @param {number} atMs
 */
function shownOf(whole, atMs) {
  const lengthMs = Math.min(zoom.lengthMs, whole.untilMs - whole.fromMs);
  const around = (/** @type {number} */ ms) => {
    const fromMs = Math.max(whole.fromMs, Math.min(ms - lengthMs / 2, whole.untilMs - lengthMs));
    return { fromMs, untilMs: fromMs + lengthMs };
  };
  const { fromMs, untilMs } = around(zoom.centerMs);
  zoom.centerMs = atMs < fromMs || atMs > untilMs ? atMs : zoom.centerMs;
  return around(zoom.centerMs);
}

/**
 * @param {Span} whole
 * @param {() => void} redraw
 */
function zoomView({ fromMs, untilMs }, redraw) {
  const zooms = Object.entries(zoomsMs).filter(
    ([, ms]) => ms === Infinity || ms < untilMs - fromMs,
  );
  const zoomTo = (/** @type {number} */ lengthMs) => {
    Object.assign(zoom, { lengthMs, centerMs: choice?.atMs ?? untilMs });
    redraw();
  };
  return zooms.length === 1
    ? nothing
    : html`<div class="zooms" role="group" aria-label="Length of the timeline">
        ${zooms.map(
          ([label, ms]) =>
            html`<button
              class=${ms === zoom.lengthMs ? "" : "quiet"}
              aria-pressed=${ms === zoom.lengthMs}
              @click=${() => zoomTo(ms)}
            >
              ${label}
            </button>`,
        )}
      </div>`;
}

/** @param {History[]} histories */
function legendView(histories) {
  const rows = histories
    .flatMap((history) => [
      ...history.periods.map((span) => ({ ...span, history, what: "any moment" })),
      ...history.gaps.map((span) => ({ ...span, history, what: "gap" })),
    ])
    .sort((a, b) => b.fromMs - a.fromMs);
  const cells = rows
    .slice(0, periodRowsMax)
    .map(({ fromMs, untilMs, history, what }) => [
      html`<span class=${what === "gap" ? "bad" : ""}>${what}</span>`,
      localText(fromMs),
      localText(untilMs),
      lengthText(untilMs - fromMs),
      titleOf(history),
    ]);
  return html`<p class="lane-legend">
      <span class="period">can be restored</span>
      <span class="gap">gap</span>
      <span class="base">full backup: a base for the moments after it</span>
    </p>
    <details>
      <summary>
        ${rows.length > periodRowsMax ? `The last ${periodRowsMax} periods` : "Periods"} and gaps as
        a list
      </summary>
      ${recordTable("Periods and gaps", ["kind", "from", "until", "length", "history"], cells)}
    </details>`;
}

/**
 * Says whether a choice can be restored. If so, also returns its point.
 *
 * @param {Choice} chosen
 * @param {string} target
 * @param {Source[]} sources
 * @param {(choice: Choice) => void} pick
 * @returns {{ view: unknown, point?: import("./command.js").Point }}
 */
function outcomeOf(chosen, target, sources, pick) {
  const { atMs } = chosen;
  const gone = { view: html`<p class="remark warn">The target has changed. Pick again.</p>` };
  if ("backup" in chosen) {
    const { target: folder, encrypted } = chosen.backup;
    const source = sources.find(({ bases }) => bases.some((it) => it.backup.target === folder));
    if (source === undefined) {
      return gone;
    }
    const facts = { clusterId: source.id, isOwn: source.isOwn, isEncrypted: encrypted === true };
    return {
      view: html`<p class="remark good">The full backup of ${localText(atMs)} is chosen.</p>`,
      point: { target: folder, atMs, history: null, ...facts },
    };
  }
  const history = sources.flatMap((it) => it.histories).find((it) => it.name === chosen.history);
  const source = sources.find(({ id }) => id === history?.clusterId);
  if (history === undefined || source === undefined) {
    return gone;
  }
  const { length } = periodsAt(history, atMs);
  if (length === 0) {
    return { view: refusalView(source, history, atMs, pick) };
  }
  const base = source.bases.findLast((it) => it.atMs <= atMs) ?? source.bases[0];
  const facts = { clusterId: source.id, isOwn: history.isOwn };
  const whose = history.isOwn && !history.isBranch ? "" : ` of the ${titleOf(history)}`;
  return {
    view:
      length === 1
        ? html`<p class="remark good">The state${whose} at ${localText(atMs)} can be restored.</p>`
        : html`<p class="remark warn">
            A wrong clock has shown this time twice. The command names the states to choose from.
          </p>`,
    point: { target, atMs, history: history.name, ...facts, isEncrypted: !!base?.backup.encrypted },
  };
}

/**
 * @param {Source} source
 * @param {History} history
 * @param {number} atMs
 * @param {(choice: Choice) => void} pick
 */
function refusalView(source, history, atMs, pick) {
  const { earlier, later } = nearestTo(source, history, atMs);
  const borders = bordersOf(history);
  const whose = history.isBranch ? " of this branch" : "";
  const place =
    atMs < (borders[0] ?? 0)
      ? `before the oldest moment${whose}`
      : atMs > (borders.at(-1) ?? 0)
        ? `after the newest stored moment${whose}`
        : "in a gap";
  const offer = (/** @type {string} */ label, /** @type {Choice | undefined} */ next) => {
    // The button vanishes, so the focus needs another place.
    const take = () => next && (pick(next), document.getElementById("moment-title")?.focus());
    return next ? html`<button class="quiet" @click=${take}>${label}</button>` : nothing;
  };
  const others = source.histories.filter((other) => periodsAt(other, atMs).length > 0);
  const end = others.length === 0 ? ", and cannot be restored" : ". Another branch has it";
  return html`<p class="remark ${others.length === 0 ? "bad" : "warn"}">
      ${localText(atMs)} lies ${place}${end}.
    </p>
    <div class="row">
      ${offer(`Nearest earlier: ${localText(earlier?.atMs ?? 0)}`, earlier)}
      ${offer(`Nearest later: ${localText(later?.atMs ?? 0)}`, later)}
      ${others.map((other) => offer(`The same time in the ${titleOf(other)}`, { atMs, history: other.name }))}
    </div>`;
}
