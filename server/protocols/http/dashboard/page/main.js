import { html, nothing, render } from "lit-html";
import { identity, storeToken } from "./api.js";
import { signIn } from "./dialogs.js";
import { follow, state } from "./state.js";
import { formatTime, plural } from "./format.js";
import { verdictOf } from "./verdict.js";
import { overview } from "./overview.js";
import { hasUnsavedInput } from "./keys/draft.js";
import { keysView, leaveKeys } from "./keys/keys.js";
import { locksView } from "./locks.js";
import { accessView } from "./access.js";
import { backupsView } from "./backups/list.js";
import { requestsView } from "./requests.js";

/** The views by the fragment of the address. */
const views = /** @type {const} */ ({
  "": { title: "Cluster", view: overview },
  keys: { title: "Keys", view: keysView },
  locks: { title: "Locks and queues", view: locksView },
  backups: { title: "Backups", view: backupsView },
  access: { title: "Users", view: accessView },
  requests: { title: "Slow requests", view: requestsView },
});

const root = /** @type {HTMLElement} */ (document.getElementById("app"));
let isPlanned = false;

/** Draws the page again soon. Several changes at once cost one drawing. */
export function redraw() {
  if (!isPlanned) {
    isPlanned = true;
    requestAnimationFrame(() => {
      isPlanned = false;
      render(page(), root);
    });
  }
}

function currentView() {
  const name = location.hash.replace(/^#\/?/, "").split(/[/?]/)[0] ?? "";
  return Object.hasOwn(views, name) ? /** @type {keyof typeof views} */ (name) : "";
}

/**
 * Moves the focus to the content. Following the link would change the view.
 *
 * @param {Event} event
 */
function skip(event) {
  event.preventDefault();
  document.getElementById("main")?.focus();
}

function page() {
  const current = currentView();
  const { access, cluster, failure, refusal } = state;
  const verdict = verdictOf(state);
  if (cluster === null) {
    leaveKeys();
  }
  document.title = `${["warn", "bad"].includes(verdict.level) ? "! " : ""}Flotilla ${cluster?.node_id ?? ""}`;
  return html`
    <a class="skip" href="#main" @click=${skip}>Skip to the content</a>
    <header>
      <h1><img src="./dashboard/icon.svg" alt="" width="28" height="28" />Flotilla</h1>
      <nav aria-label="Views">
        ${Object.entries(views).map(
          ([id, { title }]) =>
            html`<a href="#/${id}" aria-current=${id === current ? "page" : nothing}>${title}</a>`,
        )}
        <a href="./docs">API</a>
      </nav>
      <p class="verdict ${verdict.level}" role="status">
        <strong>${verdict.text}</strong> <span>${verdict.detail}</span>
      </p>
    </header>
    <main id="main" tabindex="-1" class=${failure === null ? "" : "stale"}>
      ${failure === null ? nothing : lostNode(failure)}
      ${
        refusal !== null
          ? signIn(refusal)
          : cluster === null
            ? waiting(failure)
            : views[current].view(redraw)
      }
    </main>
    <footer>
      ${
        cluster === null
          ? nothing
          : html`Seen from node <strong>${cluster.node_id}</strong> of cluster
              ${cluster.cluster_id.slice(0, 8)}, ${plural(cluster.nodes.length, "node")}`
      }
      ${access?.user ? html`as <strong>${access.user}</strong>` : nothing}
      ${access !== null && identity() !== null ? signOut() : nothing}
    </footer>
  `;
}

/** The reload discards unsaved input too, after the browser has asked. */
function signOut() {
  const leave = () => {
    storeToken(null);
    location.reload();
  };
  return html`<button class="quiet" @click=${leave}>Sign out</button>`;
}

/** @param {string | null} failure */
function waiting(failure) {
  // A node that cannot check a token does not refuse it, so the user may have to try another.
  const failed = state.access === null && identity() !== null ? signIn("") : nothing;
  return failure === null ? html`<p class="hint">Asking the node …</p>` : failed;
}

/**
 * Shows that the node of this page does not answer, with links to the pages of the other nodes.
 *
 * @param {string} failure
 */
function lostNode(failure) {
  const others = (state.cluster?.nodes ?? []).filter(
    ({ node_id }) => node_id !== state.cluster?.node_id,
  );
  return html`<div class="notice lost" role="alert">
    <p>
      This page has lost its node${failure === "" ? "" : ` (${failure})`}, and tries again every
      second. ${state.seenAt === "" ? "" : `Everything below is from ${formatTime(state.seenAt)}.`}
    </p>
    ${
      others.length === 0
        ? nothing
        : html`<p>
            Watch from another node:
            ${others.map(
              ({ node_id, http_address }) => html`<a href="//${http_address}/">${node_id}</a> `,
            )}
          </p>`
    }
  </div>`;
}

root.replaceChildren();
addEventListener("hashchange", redraw);
follow(redraw, currentView, hasUnsavedInput);
redraw();
