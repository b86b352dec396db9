import { html, nothing, svg } from "lit-html";
import { repeat } from "lit-html/directives/repeat.js";
import { ApiError } from "../api.js";
import { formatBytes, formatMs, plural } from "../format.js";
import { sentenceView } from "../widgets.js";
import { arrayOf, bytesOf, decode, folderOf, nameText, nameView } from "./names.js";
import { addressOf, currentPlace, grantedPrefixes, mayUse, prefixOf, top } from "./place.js";
import { entryOf, readPage, readSizes, reasonOf } from "./store.js";

/**
 * @import { Bytes } from "./names.js"
 * @import { Place } from "./place.js"
 * @import { Entry, Stored } from "./store.js"
 *
 * @typedef {{ namespace: string, prefix: Bytes, entries: Entry[], cursor: string | null,
 *   complaint: string, isReading: boolean, gone: Set<Bytes>, sizeText?: string,
 *   retryAt?: number }} List
 */

/** Number of entries from which only the filter leads to more. */
const entriesMax = 500;
/** Time after the last keystroke at which the filter applies. */
const typingMs = 250;
/** Time after which a list that an outage has failed is read again. */
const retryMs = 3000;

const icons = {
  folder: svg`<path d="M1.5 3.5h4.5l1.5 2h7v7.5h-13z" />`,
  prefix: svg`<path d="M2 3h12l-4.5 5.5v4.5l-3-1.5v-3z" />`,
  key: svg`<path d="M3.5 1.5h6l3 3v10h-9zM6 8h4M6 11h4" />`,
};

/** @type {List | null} */
let list = null;
/**
 * The text of the filter until it is in the address.
 *
 * @type {{ text: string, timer: number } | null}
 */
let typing = null;

/** Makes the next drawing read the list again. */
export function forgetList() {
  list = null;
}

/**
 * Updates a listed key, and hides it while it does not exist. The pages that were read stay.
 *
 * @param {string} namespace
 * @param {Bytes} key
 * @param {Stored | null} stored
 */
export function noteKey(namespace, key, stored) {
  if (list?.namespace !== namespace) {
    return;
  }
  if (stored !== null) {
    list.gone.delete(key);
    const entry = list.entries.find((each) => each.kind === "key" && each.key === key);
    Object.assign(entry ?? {}, { expiresAt: stored.expiresAt });
  } else {
    list.gone.add(key);
  }
}

/** Drops what was typed into the filter and does not apply yet. */
export function stopTyping() {
  clearTimeout(typing?.timer);
  typing = null;
}

/**
 * Lists the keys and folders in a folder.
 *
 * @param {Place} place
 * @param {() => void} redraw
 */
export function folderView(place, redraw) {
  const { namespace, filter } = place;
  const prefix = prefixOf(place);
  const mayList = mayUse("read", namespace, prefix);
  if (list?.namespace !== namespace || list.prefix !== prefix) {
    const entries = mayList ? [] : grantedEntries(namespace, prefix);
    list = {
      namespace,
      prefix,
      entries,
      cursor: null,
      complaint: "",
      isReading: false,
      gone: new Set(),
    };
    if (mayList) {
      void read(list, redraw);
    }
  }
  const shown = list;
  if (shown.entries.length === 0 && Date.now() >= (shown.retryAt ?? Infinity)) {
    void read(shown, redraw);
  }
  const { cursor, complaint, isReading, gone } = shown;
  const entries = shown.entries.filter(({ kind, key }) => kind !== "key" || !gone.has(key));
  const refresh = () => {
    forgetList();
    redraw();
  };
  const more = async () => {
    const { length } = entries;
    await read(shown, redraw);
    requestAnimationFrame(() => {
      const first = document.querySelectorAll(".entries a")[length];
      /** @type {HTMLElement | undefined} */ (first)?.focus();
    });
  };
  return html`<section class="folder" aria-labelledby="keys-title">
    <h2 id="keys-title" class="hidden" tabindex="-1">Keys</h2>
    <form
      class="row"
      role="search"
      @submit=${(/** @type {Event} */ event) => submit(event, redraw)}
    >
      <input
        type="search"
        aria-label="Filter: names that begin with"
        placeholder="Names that begin with …"
        autocomplete="off"
        autocapitalize="off"
        spellcheck="false"
        .value=${typing?.text ?? decode(arrayOf(filter)) ?? nameText(filter)}
        @input=${(/** @type {Event} */ event) => type(event, redraw)}
      />
      <button type="button" class="quiet" @click=${refresh}>Refresh</button>
      ${mayList && namespace === "" ? sizesButton(shown, redraw) : nothing}
    </form>
    ${
      entries.length === 0
        ? nothing
        : html`<ul class="entries">
            ${repeat(
              entries,
              ({ kind, key }) => kind + key,
              (entry) => entryView(entry, place),
            )}
          </ul>`
    }
    ${complaint === "" ? nothing : html`<p class="bad" role="alert">${sentenceView(complaint)}</p>`}
    <div class="row summary ${entries.length === 0 && complaint === "" ? "alone" : ""}">
      <p class="hint" role="status">
        ${mayList ? summaryOf({ ...shown, entries }, place) : limitOf(shown)}
      </p>
      ${
        cursor === null || entries.length >= entriesMax
          ? nothing
          : html`<button class="quiet" aria-disabled=${isReading} @click=${more}>More</button>`
      }
    </div>
  </section>`;
}

/**
 * @param {List} shown
 * @param {() => void} redraw
 */
function sizesButton(shown, redraw) {
  const show = () => read(shown, redraw, addSizes);
  return html`<button type="button" class="quiet" aria-disabled=${shown.isReading} @click=${show}>
    Sizes
  </button>`;
}

/**
 * @param {Entry} entry
 * @param {Place} place
 */
function entryView({ kind, key, expiresAt, sizeBytes }, place) {
  const { namespace, folder } = place;
  const target = {
    key: { ...place, key, isNew: false },
    folder: { ...top, namespace, folder: key },
    prefix: { ...top, namespace, folder, filter: key.slice(folder.length) },
  }[kind];
  const isOwn = key === folder;
  const detail = sizeBytes === undefined ? expiryOf(expiresAt) : formatBytes(sizeBytes);
  const note = isOwn ? "has the name of this folder" : detail;
  const isOpen = kind === "key" && key === place.key;
  return html`<li>
    <a class="is-${kind}" href=${addressOf(target)} aria-current=${isOpen ? "true" : nothing}>
      <svg viewBox="0 0 16 16" aria-hidden="true">${icons[kind]}</svg>
      <span
        >${nameView(isOwn ? key : key.slice(folder.length))}${kind === "prefix" ? "…" : ""}</span
      >
      ${note === "" ? nothing : html`<small>${note}</small>`}
    </a>
  </li>`;
}

/** @param {number | null} expiresAt */
function expiryOf(expiresAt) {
  if (expiresAt === null) {
    return "";
  }
  // The time may have been prolonged since the list was read.
  return expiresAt > Date.now() ? `${formatMs(expiresAt - Date.now())} left` : "may have expired";
}

/**
 * @param {List} shown
 * @param {Place} place
 */
function summaryOf({ entries, cursor, complaint, isReading, sizeText }, { folder, filter }) {
  if (isReading || complaint !== "") {
    return isReading ? "Asking the node …" : "";
  }
  if (sizeText !== undefined) {
    return sizeText;
  }
  if (entries.length === 0) {
    const empty = folder === "" ? "There are no keys yet." : "There are no keys in this folder.";
    const advice = folder !== "" && filter.includes("/") ? " Enter tries it as a whole key." : "";
    const scope = `Other folders are not searched.${advice}`;
    return filter === "" ? empty : `No name here begins with “${nameText(filter)}”. ${scope}`;
  }
  const folders = entries.filter(({ kind }) => kind === "folder").length;
  const counts = [
    folders > 0 && plural(folders, "folder"),
    folders < entries.length && plural(entries.length - folders, "key"),
  ];
  const text = counts.filter(Boolean).join(" and ");
  if (cursor === null) {
    return text;
  }
  return `The first ${text}${entries.length < entriesMax ? "" : ". The filter finds the others."}`;
}

/** @param {List} shown */
function limitOf({ entries }) {
  return entries.length === 0
    ? "Your token may not read these keys."
    : "Your token may read only these parts of the folder.";
}

/**
 * Returns the ways from a prefix that the user may not list to those that the user may list.
 *
 * @param {string} namespace
 * @param {Bytes} prefix
 */
function grantedEntries(namespace, prefix) {
  const ways = grantedPrefixes("read", namespace)
    .filter((granted) => granted.startsWith(prefix))
    .map((granted) => granted.slice(0, granted.indexOf("/", prefix.length) + 1 || undefined));
  return [...new Set(ways)].map((way) => entryOf(way.endsWith("/") ? "folder" : "prefix", way));
}

/**
 * @param {Event} event
 * @param {() => void} redraw
 */
function type(event, redraw) {
  stopTyping();
  const { value: text } = /** @type {HTMLInputElement} */ (event.target);
  const apply = () => {
    typing = null;
    history.replaceState(null, "", addressOf({ ...currentPlace(), filter: bytesOf(text) }));
    redraw();
  };
  typing = { text, timer: setTimeout(apply, typingMs) };
  redraw();
}

/**
 * Applies the filter at once. If it is a path, opens its folder: below this one, or from the top.
 *
 * @param {Event} event
 * @param {() => void} redraw
 */
async function submit(event, redraw) {
  event.preventDefault();
  const place = currentPlace();
  const filter = typing === null ? place.filter : bytesOf(typing.text);
  const below = prefixOf({ ...place, filter });
  const hasKeys = async (/** @type {Bytes} */ prefix) =>
    mayUse("read", place.namespace, prefix) &&
    Boolean((await readPage(place.namespace, prefix, null).catch(() => null))?.entries.length);
  const mayBeWhole = below !== filter && filter.includes("/");
  const path = mayBeWhole && !(await hasKeys(below)) && (await hasKeys(filter)) ? filter : below;
  const folder = folderOf(path);
  stopTyping();
  location.hash = addressOf({ ...place, folder, filter: path.slice(folder.length) });
  redraw();
}

/**
 * Reads the next page of a list, or what `add` reads.
 *
 * @param {List} target
 * @param {() => void} redraw
 */
async function read(target, redraw, add = addPage) {
  if (target.isReading) {
    return;
  }
  Object.assign(target, { isReading: true, complaint: "", retryAt: Infinity });
  redraw();
  try {
    await add(target);
  } catch (error) {
    target.complaint = `The keys could not be listed. ${reasonOf(error)}`;
    const isFinal = error instanceof ApiError && error.status < 429;
    target.retryAt = isFinal ? Infinity : Date.now() + retryMs;
  }
  target.isReading = false;
  redraw();
}

/** @param {List} target */
async function addPage(target) {
  const page = await readPage(target.namespace, target.prefix, target.cursor);
  target.entries.push(...page.entries);
  target.cursor = page.cursor;
}

/**
 * Replaces the entries of a list by its largest folders.
 *
 * @param {List} target
 */
async function addSizes(target) {
  const { count, bytes, entries } = await readSizes(target.prefix, () => list === target);
  const part = entries.length > entriesMax ? `. These are the ${entriesMax} largest folders.` : "";
  const sizeText = `${formatBytes(bytes)} in ${plural(count, "key")}${part}`;
  Object.assign(target, { entries: entries.slice(0, entriesMax), cursor: null, sizeText });
}
