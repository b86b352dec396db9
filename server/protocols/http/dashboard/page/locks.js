import { html, nothing } from "lit-html";
import { firstPrefix, getJson, may } from "./api.js";
import { formatCount, formatMs } from "./format.js";
import { queuesView } from "./queues.js";
import { Reading } from "./reading.js";
import { state } from "./state.js";
import { commandBox, nameView, ownEndpoint, recordTable, shellWord, textField } from "./widgets.js";

/**
 * @import { KeyName } from "./api.js"
 *
 * @typedef {{ owner: string, value?: string, encoding?: string, ttl_ms: number,
 *   token?: string }} Party
 * @typedef {KeyName & { holder: Party | null, waiters: Party[] }} Lock
 * @typedef {{ items: Lock[], more: boolean, next_cursor?: string }} LockPage
 */

const refreshMs = 2000;
const waitersMax = 5;
const valueCharactersMax = 80;

/** @type {ReturnType<typeof listOf> | null} */
let list = null;
let typed = "";

/**
 * The locks with their holders and waiters, and the queues.
 *
 * @param {() => void} redraw
 */
export function locksView(redraw) {
  const mayLock = may(state.access, "lock", firstPrefix(state.access, "lock"));
  const shown = (list ??= listOf(firstPrefix(state.access, "lock")));
  const isAllowed = may(state.access, "lock", shown.prefix);
  const page = isAllowed ? shown.reading.follow(redraw) : null;
  const show = (/** @type {string} */ prefix, cursor = "") => {
    list = listOf(prefix, cursor);
    redraw();
  };
  const filter = html`<form
    class="field-row"
    @submit=${(/** @type {Event} */ event) =>
      (event.preventDefault(), show(typed))}
  >
    ${textField("Names that begin with", typed, (text) => ((typed = text), redraw()))}
    <button class="quiet">List</button>
  </form>`;
  const refusal = html`<p class="remark">
    This token may not see ${mayLock ? "all locks with this prefix" : "locks"}. That needs the
    permission <code>lock</code>. <a href="#/access">See what it allows.</a>
  </p>`;
  return html`<div class="sections">
    <section aria-labelledby="locks-title">
      <div class="section-top">
        <div>
          <h2 id="locks-title">Locks</h2>
          <p class="hint">A lock has one holder. Waiters get it in the order of their arrival.</p>
        </div>
        ${mayLock ? filter : nothing}
      </div>
      ${isAllowed ? shown.reading.status("the locks") : refusal}
      ${page === null ? nothing : pageView(page, shown, show)}
    </section>
    ${queuesView(page?.items ?? [], redraw)}
  </div>`;
}

/** @param {string} prefix */
function listOf(prefix, cursor = "") {
  typed = prefix;
  const from = cursor === "" ? "" : `&cursor=${encodeURIComponent(cursor)}`;
  const path = `/v1/locks?prefix=${encodeURIComponent(prefix.toWellFormed())}${from}`;
  /** @type {Reading<LockPage>} */
  const reading = new Reading(
    () => getJson(path),
    () => refreshMs,
  );
  return { prefix, cursor, reading };
}

/**
 * @param {LockPage} page
 * @param {{ prefix: string, cursor: string }} place
 * @param {(prefix: string, cursor?: string) => void} show
 */
function pageView({ items, more, next_cursor: next }, { prefix, cursor }, show) {
  if (items.length === 0 && cursor === "") {
    const url = shellWord(`${ownEndpoint()}/v1/locks/nightly`);
    const example = `curl ${url} --json '{"owner": "me", "ttl": "30s"}'`;
    return prefix !== "" || state.access?.is_on
      ? html`<p class="remark">Nobody holds a lock${prefix === "" ? "" : " with this prefix"}.</p>`
      : html`<p class="remark">Nobody holds a lock. This takes one for 30 seconds:</p>
          ${commandBox("Take a lock", example)}`;
  }
  const heads = ["lock", "holder", "waiters", "granted for", "fencing token"];
  return html`${recordTable("Locks", heads, items.map(cellsOf))}
  ${
    more || cursor !== ""
      ? html`<p class="row">
          <span class="hint">${more ? "More locks follow." : "No more locks follow."}</span>
          <button class="quiet" ?disabled=${cursor === ""} @click=${() => show(prefix)}>
            First page
          </button>
          <button class="quiet" ?disabled=${!next} @click=${() => show(prefix, next)}>
            Next page
          </button>
        </p>`
      : nothing
  }`;
}

/** @param {Lock} lock */
function cellsOf({ key, key64, holder, waiters }) {
  const value = holder?.encoding === "base64" ? "" : (holder?.value ?? "");
  const cut = value.length > valueCharactersMax ? `${value.slice(0, valueCharactersMax)}…` : value;
  const rest = waiters.length - waitersMax;
  const line = html`<ol class="waiters">
      ${waiters.slice(0, waitersMax).map(({ owner }) => html`<li>${nameView(owner)}</li>`)}
    </ol>
    ${rest > 0 ? html`<small>and ${formatCount(rest)} more</small>` : nothing}`;
  return [
    html`${nameView(key ?? key64 ?? "")}${key === undefined ? html` <small>in base64url</small>` : nothing}`,
    html`${holder === null ? "nobody" : nameView(holder.owner)}
    ${cut === "" ? nothing : html`<small class="below">value: ${nameView(cut)}</small>`}`,
    waiters.length === 0 ? html`<span class="hint">none</span>` : line,
    formatMs(holder?.ttl_ms),
    holder?.token ?? "–",
  ];
}
