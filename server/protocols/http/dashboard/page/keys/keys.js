import { html, nothing } from "lit-html";
import { repeat } from "lit-html/directives/repeat.js";
import { firstPrefix, getJson } from "../api.js";
import { formatMs } from "../format.js";
import { keyEditor, openKey, opened } from "./key-editor.js";
import { state } from "../state.js";

/**
 * @import { KeyName } from "../api.js"
 *
 * @typedef {KeyName & { revision: string, content_type: string,
 *   expires_in_ms: number | null }} ListedKey
 * @typedef {{ prefix: string, items: ListedKey[], cursor: string | null,
 *   complaint: string, isRead: boolean }} KeyList
 */

/** @type {KeyList | null} */
let list = null;

/**
 * Lists keys by their prefix, and shows and edits one of them.
 *
 * @param {() => void} redraw
 */
export function keysView(redraw) {
  const shown = (list ??= begin(firstPrefix(state.access, "read"), redraw));
  const { prefix, items, cursor, complaint, isRead } = shown;
  const emptyText = isRead ? "There are no such keys." : "Asking the node …";
  return html`<div class="keys">
    <section aria-labelledby="keys-title">
      <h2 id="keys-title">Keys</h2>
      <form
        class="find"
        @submit=${(/** @type {SubmitEvent} */ event) => {
          event.preventDefault();
          const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
          list = begin(String(data.get("prefix")), redraw);
        }}
      >
        <label for="prefix">Begin with</label>
        <div class="row">
          <input id="prefix" name="prefix" .value=${prefix} autocomplete="off" />
          <button>List</button>
          <button
            type="button"
            class="quiet"
            @click=${() => openKey({ key: prefix }, redraw, true)}
          >
            New key
          </button>
        </div>
      </form>
      ${complaint === "" ? nothing : html`<p class="bad" role="alert">${complaint}</p>`}
      ${items.length === 0 && complaint === "" ? html`<p>${emptyText}</p>` : nothing}
      <ul class="list" aria-label="Keys">
        ${repeat(items, nameOf, (item) => {
          const isOpen = opened()?.name === nameOf(item);
          return html`<li>
            <button
              class="item"
              aria-current=${isOpen ? "true" : nothing}
              @click=${() => openKey(item, redraw)}
            >
              <span>${nameOf(item)}</span>
              <small>${item.expires_in_ms === null ? "" : formatMs(item.expires_in_ms)}</small>
            </button>
          </li>`;
        })}
      </ul>
      ${
        cursor === null
          ? nothing
          : html`<button class="quiet" @click=${() => read(shown, redraw)}>More</button>`
      }
    </section>
    <section aria-label="Key">
      ${keyEditor(redraw, () => {
        list = begin(prefix, redraw);
      })}
    </section>
  </div>`;
}

/** @param {KeyName} name */
function nameOf({ key, key64 }) {
  return key ?? `base64url:${key64}`;
}

/**
 * Returns a new list, and begins to read it.
 *
 * @param {string} prefix
 * @param {() => void} redraw
 * @returns {KeyList}
 */
function begin(prefix, redraw) {
  const target = { prefix, items: [], cursor: null, complaint: "", isRead: false };
  void read(target, redraw);
  return target;
}

/**
 * Reads the next page of a list.
 *
 * @param {KeyList} target
 * @param {() => void} redraw
 */
async function read(target, redraw) {
  const query = new URLSearchParams({ keys_only: "1", limit: "100", prefix: target.prefix });
  if (target.cursor !== null) {
    query.set("cursor", target.cursor);
  }
  try {
    /** @type {{ items: ListedKey[], next_cursor?: string }} */
    const page = await getJson(`/v1/kv?${query}`);
    target.items.push(...page.items);
    target.cursor = page.next_cursor ?? null;
    target.isRead = true;
  } catch (error) {
    target.complaint = error instanceof Error ? error.message : String(error);
  }
  redraw();
}
