import { html, nothing } from "lit-html";
import { folderView, forgetList, stopTyping } from "./folder.js";
import { hotKeysView } from "./hot-keys.js";
import { closeKey, keyView, outcomeView } from "./key-editor.js";
import { nameView } from "./names.js";
import { addressOf, currentPlace, grantedPrefixes, homeOf, readableStores, top } from "./place.js";
import { transfers } from "./transfers.js";

/** @import { Place } from "./place.js" */

/**
 * The place of the last drawing. Null while another view is shown.
 *
 * @type {Place | null}
 */
let drawn = null;

/** Fields that keep the focus while they change the folder. */
const fields = ".browser select, .browser:not(.has-key) [type=search]";

addEventListener("hashchange", () => {
  stopTyping();
  if (!/^#\/?keys\b/.test(location.hash)) {
    leaveKeys();
  }
});

/** Forgets what this view has read. Drafts with input stay. */
export function leaveKeys() {
  drawn = null;
  closeKey();
  forgetList();
}

/**
 * Shows the folder and the key that the address names.
 *
 * @param {() => void} redraw
 */
export function keysView(redraw) {
  const place = currentPlace();
  const hasKey = place.key !== "" || place.isNew;
  if (!hasKey) {
    closeKey();
  }
  if (drawn !== null) {
    moveFocus(drawn, place);
  }
  drawn = place;
  return html`<div class="browser ${hasKey ? "has-key" : ""}">
    <div class="bar">${storeChoice(place)} ${pathView(place)} ${newKeyButton(place)}</div>
    <div class="news">${transfers()} ${outcomeView(place)}</div>
    ${folderView(place, redraw)}
    ${
      hasKey
        ? keyView(place, redraw)
        : html`<div class="beside">
            <p class="unchosen hint">
              Choose a key to see its value. To share a view, copy its address.
            </p>
            ${place.namespace === "" ? hotKeysView(redraw) : nothing}
          </div>`
    }
  </div>`;
}

/**
 * Moves the focus to the part that a link has opened, because the link may be gone or hidden.
 *
 * @param {Place} from
 * @param {Place} to
 */
function moveFocus(from, to) {
  const isOtherKey = from.key !== to.key || from.isNew !== to.isNew;
  if (!isOtherKey && from.folder === to.folder) {
    return;
  }
  const left = addressOf({ ...to, key: from.key });
  queueMicrotask(() => {
    const links = [...document.querySelectorAll(".entries a")];
    const entry = links.find((link) => link.getAttribute("href") === left);
    const opened = document.querySelector(to.isNew ? ".key input" : "#key-title");
    const target = (isOtherKey ? opened : null) ?? entry ?? document.querySelector("#keys-title");
    if (target instanceof HTMLElement && !document.activeElement?.matches(fields)) {
      target.focus();
    }
    const browser = document.querySelector(".browser");
    const edge = browser?.getBoundingClientRect().top ?? 0;
    if (target === opened && (edge < 0 || edge > innerHeight / 2)) {
      browser?.scrollIntoView();
    }
  });
}

/** @param {Place} place */
function storeChoice({ namespace }) {
  const stores = [...new Set([...readableStores(), namespace])];
  if (stores.every((name) => name === "")) {
    return nothing;
  }
  const choose = (/** @type {Event} */ event) => {
    location.hash = addressOf(homeOf(/** @type {HTMLSelectElement} */ (event.target).value));
  };
  return html`<select aria-label="Native keys or a namespace" @change=${choose}>
    ${stores.map(
      (name) =>
        html`<option value=${name} .selected=${name === namespace}>
          ${name === "" ? "Native keys" : `Namespace ${name}`}
        </option>`,
    )}
  </select>`;
}

/** @param {Place} place */
function pathView({ namespace, folder }) {
  const names = folder.match(/[^/]*\//g) ?? [];
  return html`<ol class="path" aria-label="Path">
    ${["", ...names].map((name, depth) => {
      const href = addressOf({ ...top, namespace, folder: names.slice(0, depth).join("") });
      return html`<li>
        <a href=${href} aria-current=${depth === names.length ? "location" : nothing}
          >${depth === 0 ? "All keys" : nameView(name.slice(0, -1) || "/")}</a
        >
      </li>`;
    })}
  </ol>`;
}

/** @param {Place} place */
function newKeyButton(place) {
  const { namespace, folder } = place;
  const mayHere = (/** @type {"read" | "write"} */ permission) =>
    grantedPrefixes(permission, "").some(
      (granted) => folder.startsWith(granted) || granted.startsWith(folder),
    );
  if (namespace !== "" || !mayHere("write")) {
    return nothing;
  }
  const begin = () => (location.hash = addressOf({ ...place, key: "", isNew: true }));
  return mayHere("read")
    ? html`<button class="quiet" @click=${begin}>New key</button>`
    : html`<p class="hint">To add a key here, your token also needs the permission read.</p>`;
}
