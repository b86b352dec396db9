import { html, nothing } from "lit-html";
import { ApiError, getJson, may } from "../api.js";
import { state } from "../state.js";
import { folderOf, keyOf, nameView } from "./names.js";
import { addressOf, mayUse, top } from "./place.js";
import { reasonOf } from "./store.js";

/** @import { HotKey } from "../api.js" */

const pollMs = 5000;
const keysMax = 10;

/**
 * The last answer, or the reason why there is none.
 *
 * @type {HotKey[] | string}
 */
let known = "Asking the node …";
let nextReadAt = 0;

/**
 * Shows the keys that get most requests. Reads them only while they are drawn.
 *
 * @param {() => void} redraw
 */
export function hotKeysView(redraw) {
  const isAdministrator = may(state.access, "admin");
  if (isAdministrator && performance.now() >= nextReadAt) {
    void read().then(redraw);
  }
  return html`<section class="hot-keys" aria-labelledby="hot-title">
    <h2 id="hot-title">Hot keys</h2>
    ${table(isAdministrator ? known : "Hot keys need a token with the permission admin.")}
  </section>`;
}

/** @param {HotKey[] | string} keys */
function table(keys) {
  if (typeof keys === "string") {
    return html`<p class="hint">${keys}</p>`;
  }
  const readable = keys.filter((each) => mayUse("read", "", keyOf(each))).slice(0, keysMax);
  const none = keys.length === 0 ? "No key stands out." : "Your token may read none of them.";
  return html`${
      readable.length === 0
        ? html`<p>${none}</p>`
        : html`<table>
            <thead>
              <tr>
                <th scope="col">key</th>
                <th scope="col" class="number">shard</th>
                <th scope="col" class="number">of all requests</th>
              </tr>
            </thead>
            <tbody>
              ${readable.map(row)}
            </tbody>
          </table>`
    }
    <p class="hint">
      Estimated from a sample of the recent requests to the node that answers this page.
      ${(state.cluster?.nodes.length ?? 0) > 1 ? "Each node counts its own clients." : nothing}
    </p>`;
}

/** @param {HotKey} hot */
function row(hot) {
  const key = keyOf(hot);
  const share = hot.share * hot.shard_share;
  return html`<tr>
    <th scope="row">
      <a href=${addressOf({ ...top, folder: folderOf(key), key })}>${nameView(key)}</a>
    </th>
    <td class="number">${hot.shard}</td>
    <td class="number">
      <progress aria-hidden="true" value=${share}></progress>
      <span>${share < 0.01 ? "< 1" : Math.round(100 * share)} %</span>
    </td>
  </tr>`;
}

async function read() {
  nextReadAt = Infinity;
  try {
    /** @type {{ keys: HotKey[] }} */
    const { keys } = await getJson("/v1/debug/hot-keys");
    known = keys;
  } catch (error) {
    known = reasonOf(error);
    if (error instanceof ApiError && [401, 403].includes(error.status)) {
      return;
    }
  }
  nextReadAt = performance.now() + pollMs;
}
