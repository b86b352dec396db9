import { html, nothing, svg } from "lit-html";
import { bordersOf, periodsAt, shortId, titleOf } from "./histories.js";
import { exactText, localText, ticksOf } from "./times.js";

/**
 * @import { Base, Choice, History, Source, Span } from "./histories.js"
 *
 * @typedef {{ shown: Span, choice: Choice | null, choose: (choice: Choice) => void }} Picker
 */

/** Percentage of the width that a period or gap has at least, so that it stays visible. */
const widthMin = 0.5;
/** Number of presses of an arrow key that cross the timeline. */
const arrowSteps = 100;
const pixelsPerTick = 130;

/**
 * The timeline: for each cluster a row of its full backups, and one for each of its histories.
 *
 * @param {Source[]} sources
 * @param {Picker} picker
 */
export function lanesView(sources, picker) {
  const { shown } = picker;
  const ticks = ticksOf(shown, Math.max(4, Math.floor(Math.min(innerWidth, 1500) / pixelsPerTick)))
    .map(({ atMs, label }) => ({ x: percentOf(shown, atMs), label }))
    .filter(({ x }) => x >= 0);
  const grid = ticks.map(({ x }) => svg`<line class="grid" x1="${x}%" x2="${x}%" y2="100%" />`);
  const isAlone = sources.length === 1 && sources[0]?.isOwn;
  return html`<div class="lanes">
    ${sources.map(
      ({ id, isOwn, bases, histories }) => html`
        ${isAlone ? nothing : html`<h3>${isOwn ? "This cluster" : "Another cluster"}, ${shortId(id)}</h3>`}
        <span class="lane-name">Full backups</span>
        <svg class="lane-bases" aria-hidden="true">
          ${grid}${bases.map((base) => baseView(base, picker))}
        </svg>
        ${histories.map((history) => laneView(history, picker, grid))}
      `,
    )}
    <svg class="lane-axis" aria-hidden="true">
      ${ticks.map(
        ({ x, label }) =>
          svg`<line class="grid" x1="${x}%" x2="${x}%" y2="5" />
            <text x="${x}%" y="19" text-anchor="middle">${label}</text>`,
      )}
    </svg>
  </div>`;
}

/**
 * @param {Span} shown
 * @param {number} atMs
 */
function percentOf({ fromMs, untilMs }, atMs) {
  return (100 * (atMs - fromMs)) / (untilMs - fromMs);
}

/**
 * @param {number} ms
 * @param {Span} span
 */
function clamp(ms, { fromMs, untilMs }) {
  return Math.min(untilMs, Math.max(fromMs, ms));
}

/**
 * @param {Base} base
 * @param {Picker} picker
 */
function baseView(base, { shown, choice, choose }) {
  const isChosen =
    choice !== null && "backup" in choice && choice.backup.target === base.backup.target;
  return clamp(base.atMs, shown) !== base.atMs
    ? nothing
    : svg`<circle class="base ${isChosen ? "picked" : ""}" cx="${percentOf(shown, base.atMs)}%"
        cy="50%" r="7" @click=${() => choose(base)}><title>${localText(base.atMs)}</title></circle>`;
}

/**
 * @param {History} history
 * @param {Picker} picker
 * @param {unknown} grid
 */
function laneView(history, { shown, choice, choose }, grid) {
  const { name, isBranch, isOwn, periods, gaps } = history;
  const isChosen = choice !== null && "history" in choice && choice.history === name;
  const atMs = choice?.atMs ?? shown.untilMs;
  const bar = (/** @type {string} */ kind, /** @type {Span} */ span, /** @type {number} */ at) => {
    const x = percentOf(shown, clamp(span.fromMs, shown));
    const width = Math.max(widthMin, percentOf(shown, clamp(span.untilMs, shown)) - x);
    return span.untilMs < shown.fromMs || span.fromMs > shown.untilMs
      ? nothing
      : svg`<rect class=${kind} data-at=${at} x="${x}%" width="${width}%" y="7" height="22" />`;
  };
  const onPointer = (/** @type {MouseEvent} */ event) => {
    if (event.type === "click" || event.buttons === 1) {
      choose({ history: name, atMs: momentUnder(event, history, shown) });
    }
  };
  const onKey = (/** @type {KeyboardEvent} */ event) => {
    const next = momentAfter(event, history, shown, atMs);
    if (next !== undefined) {
      event.preventDefault();
      choose({ history: name, atMs: next });
    }
  };
  const x = `${percentOf(shown, atMs)}%`;
  const verdict = periodsAt(history, atMs).length > 0 ? "can" : "cannot";
  return html`<span class="lane-name">
      ${isBranch ? html`Branch ${name}${isOwn ? html` <b>current</b>` : nothing}` : "Any moment"}
    </span>
    <div
      class="lane"
      role="slider"
      tabindex="0"
      aria-label="Moment of the ${titleOf(history)}"
      aria-valuemin=${shown.fromMs}
      aria-valuemax=${shown.untilMs}
      aria-valuenow=${clamp(atMs, shown)}
      aria-valuetext="${exactText(atMs)}, ${verdict} be restored"
      @click=${onPointer}
      @mousemove=${onPointer}
      @keydown=${onKey}
    >
      <svg aria-hidden="true">
        ${grid} ${periods.map((span, at) => bar("period", span, at))}
        ${gaps.map((span, at) => bar("gap", span, at))}
        ${
          isChosen && clamp(atMs, shown) === atMs
            ? svg`<g class="needle"><line x1=${x} x2=${x} y2="100%" /><circle cx=${x} r="4" /></g>`
            : nothing
        }
      </svg>
    </div>`;
}

/**
 * Returns the whole second under the pointer, kept inside the period or gap that is drawn there.
 *
 * @param {MouseEvent} event
 * @param {History} history
 * @param {Span} shown
 */
function momentUnder({ currentTarget, target, clientX }, { periods, gaps }, shown) {
  const { left, width } = /** @type {Element} */ (currentTarget).getBoundingClientRect();
  const exactMs = shown.fromMs + ((clientX - left) / width) * (shown.untilMs - shown.fromMs);
  const atMs = Math.round(exactMs / 1000) * 1000;
  const { classList, dataset } = /** @type {SVGElement} */ (target);
  const inset = Number(classList.contains("gap"));
  const span = (inset === 1 ? gaps : periods)[Number(dataset["at"])] ?? shown;
  return clamp(atMs, { fromMs: span.fromMs + inset, untilMs: span.untilMs - inset });
}

/**
 * Returns the moment to which a key moves, if it moves.
 *
 * @param {KeyboardEvent} event
 * @param {History} history
 * @param {Span} shown
 * @param {number} atMs
 */
function momentAfter({ key, shiftKey, altKey, ctrlKey, metaKey }, history, shown, atMs) {
  const borders = bordersOf(history);
  const whole = { fromMs: borders[0] ?? 0, untilMs: borders.at(-1) ?? 0 };
  const seconds = shiftKey ? 1 : Math.ceil((shown.untilMs - shown.fromMs) / arrowSteps / 1000);
  const earlier = clamp(1000 * (Math.ceil(atMs / 1000) - seconds), whole);
  const later = clamp(1000 * (Math.floor(atMs / 1000) + seconds), whole);
  /** @type {Record<string, number>} */
  const moves = {
    ...{ ArrowLeft: earlier, ArrowDown: earlier, ArrowRight: later, ArrowUp: later },
    ...{ Home: whole.fromMs, End: whole.untilMs },
    PageDown: borders.findLast((ms) => ms < atMs) ?? whole.fromMs,
    PageUp: borders.find((ms) => ms > atMs) ?? whole.untilMs,
  };
  return altKey || ctrlKey || metaKey ? undefined : moves[key];
}
