import { html, nothing } from "lit-html";
import { ApiError, isRefusal, onlyOnce, openStream, request } from "../api.js";
import { confirm } from "../dialogs.js";
import { formatBytes, formatMs, formatTime } from "../format.js";
import { sentenceView } from "../widgets.js";
import { beginDraft, drafts, draftView, dropUnusedDraft, whyNotEditable } from "./draft.js";
import { forgetList, noteKey } from "./folder.js";
import { folderOf, key64Of, nameText, nameView } from "./names.js";
import { addressOf, currentPlace, mayUse, prefixOf, top } from "./place.js";
import { pathOf, readValue, reasonOf } from "./store.js";
import { downloadFile, saveBlob } from "./transfers.js";
import { formsOf, valueView } from "./value-view.js";

/**
 * @import { Bytes } from "./names.js"
 * @import { Place } from "./place.js"
 * @import { Stored } from "./store.js"
 *
 * @typedef {{ at: number, kind: string, revision: string }} Change
 */

/**
 * The key that is shown. `absence` says why `stored` is null, or why it may be out of date.
 *
 * @typedef {{ namespace: string, key: Bytes, stored: Stored | null, absence: string,
 *   changes: Change[], watch: { close: () => void } | null, isReading: boolean, isStale: boolean,
 *   isRaw: boolean, redraw: () => void }} Opened
 */

const changesMax = 20;
/** A key with `changesMax` changes in this time is not followed, which would burden the cluster. */
const burstMs = 4000;
const changeWords = new Map([
  ["put", "written"],
  ["delete", "deleted"],
  ["expire", "expired"],
]);

/** @type {Opened | null} */
let current = null;
/** The result of the user's last action, and the address at which it is shown. */
let outcome = { text: "", isBad: false, address: "" };

document.addEventListener("visibilitychange", () => {
  if (current?.watch) {
    current.watch.close();
    current.watch = watchKey(current);
    if (!document.hidden) {
      void load(current);
    }
  }
});

/** Stops following the key that was shown. */
export function closeKey() {
  current?.watch?.close();
  if (current !== null) {
    dropUnusedDraft(current.key);
  }
  current = null;
}

/** @param {Place} place */
export function outcomeView(place) {
  if (outcome.address !== addressOf(place)) {
    outcome = { text: "", isBad: false, address: "" };
  }
  return html`<p class="outcome ${outcome.isBad ? "bad" : "good"}" role="status">
    ${outcome.text}
  </p>`;
}

/**
 * Shows the key of a place and follows its changes, or shows the form for a new key.
 *
 * @param {Place} place
 * @param {() => void} redraw
 */
export function keyView(place, redraw) {
  const { namespace, key, isNew } = place;
  if (current?.namespace !== namespace || current.key !== key) {
    closeKey();
    current = openKey(place, redraw);
  }
  const open = current;
  if (isNew && !drafts.has("")) {
    beginDraft("", null, { prefix: prefixOf(place) });
  }
  const draft = namespace === "" ? drafts.get(key) : undefined;
  const onEnd = (/** @type {Bytes | null} */ saved, /** @type {string} */ message) =>
    afterDraft(open, saved, message);
  const onFailure = (/** @type {Bytes} */ failed, /** @type {string} */ complaint) =>
    current === open ? focusSoon(".edit .bad") : say(`“${nameText(failed)}”: ${complaint}`, true);
  return html`<section class="key" aria-labelledby="key-title">
    <div class="title">
      <h2 id="key-title" tabindex="0">${isNew ? "New key" : nameView(key)}</h2>
      <a href=${addressOf({ ...place, key: "", isNew: false })}>Close</a>
    </div>
    ${open.stored === null ? nothing : facts(open.stored)}
    ${draft === undefined ? preview(open) : draftView(draft, { redraw, onEnd, onFailure })}
    ${open.changes.length === 0 ? nothing : changesView(open)}
  </section>`;
}

/**
 * Gives an element the focus after the next drawing.
 *
 * @param {string} selector
 */
function focusSoon(selector) {
  requestAnimationFrame(() =>
    /** @type {HTMLElement | null} */ (document.querySelector(selector))?.focus(),
  );
}

/**
 * @param {Place} place
 * @param {() => void} redraw
 */
function openKey({ namespace, key }, redraw) {
  const mayRead = key !== "" && mayUse("read", namespace, key);
  /** @type {Opened} */
  const open = {
    namespace,
    key,
    stored: null,
    absence: mayRead ? "Asking the node …" : "Your token may not read this key.",
    changes: [],
    watch: null,
    isReading: false,
    isStale: false,
    isRaw: false,
    redraw,
  };
  if (mayRead) {
    open.watch = namespace === "" ? watchKey(open) : null;
    void load(open);
  }
  return open;
}

/**
 * Follows the changes of a key. A hidden page opens no connection.
 *
 * @param {Opened} open
 */
function watchKey(open) {
  if (document.hidden) {
    return { close: () => {} };
  }
  let hasFailed = false;
  /** @param {{ name: string, data: string }} event */
  const onEvent = ({ name, data }) => {
    // A read shows why the node gets no changes, and later what the watch has missed.
    if (name === "error" || (hasFailed && name === "live")) {
      hasFailed = name === "error";
      void load(open);
    }
    const kind = changeWords.get(name);
    if (kind === undefined || open.watch === null) {
      return;
    }
    const { revision } = JSON.parse(data);
    open.changes.unshift({ at: Date.now(), kind, revision });
    const [oldest] = open.changes.splice(changesMax);
    if (oldest !== undefined && Date.now() - oldest.at < burstMs) {
      unwatch(open);
    }
    void load(open);
  };
  const sent = { "flotilla-liveness": "true" };
  return openStream(`/v1/watch?key64=${key64Of(open.key)}`, onEvent, { sent });
}

/** @param {Opened} open */
function unwatch(open) {
  open.watch?.close();
  open.watch = null;
}

/**
 * Reads the value. Only one request runs at a time, so an old answer never replaces a newer one.
 *
 * @param {Opened} open
 */
async function load(open) {
  open.isStale = true;
  if (open.isReading) {
    return;
  }
  open.isReading = true;
  while (open.isStale) {
    open.isStale = false;
    try {
      open.stored = await readValue(open.namespace, open.key);
      open.absence = open.stored === null ? "There is no such key." : "";
      noteKey(open.namespace, open.key, open.stored);
    } catch (error) {
      open.absence = `The key could not be read. ${reasonOf(error)}`;
      if (error instanceof ApiError && error.status < 429) {
        unwatch(open);
      }
    }
    open.redraw();
  }
  open.isReading = false;
}

/**
 * @param {string} text
 * @param {boolean} [isBad]
 */
function say(text, isBad = false) {
  outcome = { text, isBad, address: addressOf(currentPlace()) };
}

/** @param {Stored} stored */
function facts({ sizeBytes, sha256, type, revision, version, expiresAt }) {
  const leftMs = expiresAt === null ? null : expiresAt - Date.now();
  const all = [
    sha256 !== null && sizeBytes === 0 ? "size not known" : formatBytes(sizeBytes),
    type,
    `revision ${revision}`,
    `version ${version}`,
    leftMs !== null && (leftMs > 0 ? `expires in ${formatMs(leftMs)}` : "has a time to live"),
  ];
  return html`<p class="facts">${all.filter(Boolean).join(" · ")}</p>`;
}

/** @param {Opened} open */
function changesView({ changes, watch }) {
  return html`<h3>Changes while it was shown</h3>
    ${watch === null ? html`<p class="warn">This key changes too often to follow it.</p>` : nothing}
    <ol class="changes">
      ${changes.map(
        ({ at, kind, revision }) =>
          html`<li>
            <time>${formatTime(new Date(at).toISOString())}</time> ${kind}, revision ${revision}
          </li>`,
      )}
    </ol>`;
}

/** @param {Opened} open */
function preview(open) {
  const { namespace, key, stored, absence, redraw } = open;
  const hasFailed = absence.includes("not be read");
  const failure = hasFailed
    ? html`<p class="bad" role="alert">${sentenceView(absence)}</p>`
    : nothing;
  const canReload = mayUse("read", namespace, key) && (open.watch === null || hasFailed);
  const reload = canReload
    ? html`<button class="quiet" @click=${() => load(open)}>Read again</button>`
    : nothing;
  if (stored === null) {
    return html`${hasFailed ? failure : html`<p class="value hint">${absence}</p>`} ${reload}`;
  }
  const edit = (/** @type {boolean} */ isFileOnly, field = ":is(textarea, input)") => {
    beginDraft(key, stored, { isFileOnly });
    say("");
    redraw();
    focusSoon(`.key .edit ${field}`);
  };
  const toggle = () => {
    open.isRaw = !open.isRaw;
    redraw();
  };
  const mayWrite = namespace === "" && mayUse("write", "", key);
  const obstacle = whyNotEditable(stored);
  const readOnly =
    namespace === ""
      ? "Your token may not change this key."
      : "Keys in a namespace are changed with a client of etcd.";
  return html`
    ${failure} ${valueView(stored, open.isRaw)}
    <div class="row">
      ${
        mayWrite
          ? html`<button ?disabled=${obstacle !== null} @click=${() => edit(false)}>Edit</button>
              <button class="quiet" @click=${() => edit(true)}>Upload</button>
              <button class="quiet" @click=${() => edit(true, "[name=ttl]")}>Time to live</button>
              <button class="quiet" @click=${() => remove(open, stored)}>Delete</button>`
          : nothing
      }
      <button class="quiet" @click=${() => download(open, stored)}>Download</button>
      ${reload}
      ${
        formsOf(stored).json === null
          ? nothing
          : html`<button class="quiet aside" @click=${toggle}>
              ${open.isRaw ? "Show indented" : "Show as stored"}
            </button>`
      }
    </div>
    ${mayWrite && obstacle === null ? nothing : html`<p class="hint">${mayWrite ? obstacle : readOnly}</p>`}
  `;
}

/**
 * @param {Opened} open
 * @param {Stored} stored
 */
async function download({ key, redraw }, { bytes, sizeBytes, sha256 }) {
  const name = nameText(key.split("/").findLast((part) => part !== "") ?? "value");
  try {
    if (sha256 === null) {
      saveBlob(new Blob([bytes], { type: "application/octet-stream" }), name);
    } else {
      await downloadFile(pathOf(key), name, sizeBytes, redraw);
    }
  } catch (error) {
    say(reasonOf(error), true);
    redraw();
  }
}

/**
 * @param {Opened} open the key of the draft; the user may have left it during an upload
 * @param {Bytes | null} saved
 * @param {string} message
 */
function afterDraft(open, saved, message) {
  const isShown = current === open;
  if (open.key === "" && saved !== null) {
    forgetList();
  }
  if (isShown && open.key === "") {
    const place = saved === null ? currentPlace() : { ...top, folder: folderOf(saved), key: saved };
    history.replaceState(null, "", addressOf({ ...place, isNew: false }));
  } else if (isShown) {
    void load(open);
  }
  say(isShown || saved === null ? message : `Saved “${nameText(saved)}”.`);
  open.redraw();
  if (isShown) {
    focusSoon("#key-title");
  }
}

/**
 * Deletes the key only if it still has the value that the user has seen.
 *
 * @param {Opened} open
 * @param {Stored} stored
 */
async function remove(open, { revision }) {
  const name = `“${nameText(open.key)}”`;
  if (!(await confirm(`Delete ${name}? This cannot be undone.`, "Delete"))) {
    return;
  }
  try {
    const headers = { ...onlyOnce(), "if-match": `"${revision}"` };
    await request(pathOf(open.key), { method: "DELETE", headers });
    noteKey("", open.key, null);
    if (current === open) {
      history.replaceState(null, "", addressOf({ ...currentPlace(), key: "" }));
    }
    say(`Deleted ${name}.`);
  } catch (error) {
    const isChanged = error instanceof ApiError && error.status === 412;
    const verdict = isRefusal(error) ? "Not deleted." : "The deletion was not confirmed.";
    const failure = `${verdict} ${reasonOf(error)}`;
    say(isChanged ? "Not deleted: somebody else has changed this key." : failure, true);
    void load(open);
  }
  open.redraw();
}
