import { html, nothing } from "lit-html";
import { ApiError, isRefusal, onlyOnce, request } from "../api.js";
import { sentenceView } from "../widgets.js";
import { arrayOf, bytesOf, decode, nameView } from "./names.js";
import { mayUse } from "./place.js";
import { pathOf, readJobState, readValue, reasonOf } from "./store.js";
import { uploadFile } from "./transfers.js";
import { formsOf, indentedJson, isJson, textBytesMax, valueView } from "./value-view.js";

/**
 * @import { Bytes } from "./names.js"
 * @import { Stored } from "./store.js"
 */

/**
 * The input that is not saved yet. A new key has an empty `key`, and is named by `stem` and
 * `name`. `base` is the only value that saving may replace: one that the user has seen. A `file`
 * is stored instead of the text. `unconfirmedTtl` is set once an attempt has had no clear answer.
 * `mayLoseAttempts` is set once the user knows that the attempts of a job could not be read.
 *
 * @typedef {{ key: Bytes, stem: Bytes, name: string, text: string, ttl: string,
 *   base: Stored | null, type: string, lineEnd: string, firstText: string, isFileOnly: boolean,
 *   isConflict: boolean, isSaving: boolean, complaint: string, file: File | null,
 *   unconfirmedTtl: string | null, mayLoseAttempts: boolean }} Draft
 * @typedef {{ redraw: () => void, onEnd: (saved: Bytes | null, message: string) => void,
 *   onFailure: (key: Bytes, complaint: string) => void }} Host
 */

/**
 * The drafts by key. They stay while the user looks at other keys and views.
 *
 * @type {Map<Bytes, Draft>}
 */
export const drafts = new Map();

addEventListener("beforeunload", (event) => {
  if (hasUnsavedInput()) {
    event.preventDefault();
  }
});

/** Returns whether any draft has a value that the user has entered. */
export function hasUnsavedInput() {
  return [...drafts.values()].some(hasInput);
}

/** @param {Draft} draft */
function hasInput({ text, firstText, file }) {
  return text !== firstText || file !== null;
}

/**
 * Returns why a value cannot be edited as text, or null.
 *
 * @param {Stored} stored
 */
export function whyNotEditable(stored) {
  const { text } = formsOf(stored);
  const isLarge = stored.sha256 !== null || stored.sizeBytes > textBytesMax;
  if (isLarge || text === null) {
    return isLarge ? "It is too large to edit here." : "It is not text.";
  }
  // A text area turns each line end into LF, so only one kind can be restored.
  const isMixed = text.includes("\r") && /\r(?!\n)|(?<!\r)\n/.test(text);
  return isMixed ? "Editing it here would change its mixed line ends." : null;
}

/**
 * @param {Bytes} key
 * @param {Stored | null} base
 * @param {{ isFileOnly?: boolean, prefix?: Bytes }} options
 */
export function beginDraft(key, base, { isFileOnly = false, prefix = "" }) {
  const stored = base === null || isFileOnly ? "" : (formsOf(base).text ?? "");
  const text = stored.replaceAll("\r\n", "\n");
  // A field can hold neither line ends nor bytes that are not UTF-8.
  const name = /[\r\n]/.test(prefix) ? null : decode(arrayOf(prefix));
  drafts.set(key, {
    key,
    stem: name === null ? prefix : "",
    name: name ?? "",
    text,
    ttl: "",
    base,
    type: base?.type ?? "",
    lineEnd: text === stored ? "\n" : "\r\n",
    firstText: text,
    isFileOnly,
    isConflict: false,
    isSaving: false,
    complaint: "",
    file: null,
    unconfirmedTtl: null,
    mayLoseAttempts: false,
  });
}

/**
 * Forgets the draft of a key if the user has entered no value.
 *
 * @param {Bytes} key
 */
export function dropUnusedDraft(key) {
  const draft = drafts.get(key);
  if (draft?.isSaving === false && !hasInput(draft)) {
    drafts.delete(key);
  }
}

/**
 * @param {Draft} draft
 * @param {Host} host
 */
export function draftView(draft, host) {
  const { key, stem, text, file, base, isFileOnly, isConflict, isSaving } = draft;
  const bind = (/** @type {"name" | "text" | "ttl"} */ field) => (/** @type {Event} */ event) => {
    draft[field] = /** @type {HTMLInputElement} */ (event.target).value;
    host.redraw();
  };
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    void save(draft, host);
  };
  const indent = () => {
    draft.text = indentedJson(draft.text)?.join("") ?? draft.text;
    host.redraw();
  };
  const wasJson = base !== null && !isFileOnly && formsOf(base).json !== null;
  const isValid = isJson(text);
  const overwrite = base === null ? "Create it again" : "Replace the other change";
  return html`<form class="edit" @submit=${submit}>
    ${
      key === ""
        ? html`<label>
            Key ${stem === "" ? nothing : html`in ${nameView(stem)}`}
            <input
              name="key"
              required
              autocomplete="off"
              autocapitalize="off"
              ?readonly=${isSaving}
              .value=${draft.name}
              @input=${bind("name")}
            />
          </label>`
        : nothing
    }
    ${
      isFileOnly
        ? nothing
        : html`<label>
            Value
            <textarea
              rows="12"
              spellcheck="false"
              ?disabled=${file !== null}
              ?readonly=${isSaving}
              .value=${text}
              @input=${bind("text")}
            ></textarea>
          </label>`
    }
    ${wasJson && !isValid ? html`<p class="warn">This is no longer valid JSON.</p>` : nothing}
    ${isFileOnly || key === "" ? fileView(draft, host) : nothing}
    <label>
      Time to live <small>such as 30s, 5m or 1d</small>
      <input
        name="ttl"
        placeholder=${base === null ? "never expires" : "as before"}
        ?readonly=${isSaving}
        .value=${draft.ttl}
        @input=${bind("ttl")}
      />
    </label>
    ${draft.complaint === "" ? nothing : html`<p class="bad" role="alert" tabindex="-1">${sentenceView(draft.complaint)}</p>`}
    ${
      isConflict && base !== null
        ? html`<div class="theirs">
            <h3>The other change, revision ${base.revision}</h3>
            ${valueView(base)}
          </div>`
        : nothing
    }
    <div class="row">
      <button aria-disabled=${isSaving}>${isConflict ? overwrite : "Save"}</button>
      <button
        type="button"
        class="quiet"
        ?disabled=${isSaving}
        @click=${() => end(draft, host, null, "")}
      >
        ${isConflict ? "Discard mine" : "Cancel"}
      </button>
      ${
        file === null && isValid && /^\s*[[{]/.test(text)
          ? html`<button type="button" class="quiet aside" ?disabled=${isSaving} @click=${indent}>
              Indent
            </button>`
          : nothing
      }
    </div>
  </form>`;
}

/**
 * The field for a file, or the name of the chosen one. A field forgets its file with the view.
 *
 * @param {Draft} draft
 * @param {Host} host
 */
function fileView(draft, host) {
  const { file, isFileOnly, text, isSaving } = draft;
  const choose = (/** @type {File | null} */ next) => {
    draft.file = next;
    host.redraw();
    requestAnimationFrame(() => document.getElementById("file-choice")?.focus());
  };
  const onChange = (/** @type {Event} */ event) =>
    choose(/** @type {HTMLInputElement} */ (event.target).files?.[0] ?? null);
  return file === null
    ? html`<label>
        ${isFileOnly ? "File" : "Or a file"}
        <input
          id="file-choice"
          name="file"
          type="file"
          ?required=${isFileOnly && draft.ttl === ""}
          ?disabled=${isSaving}
          @change=${onChange}
        />
      </label>`
    : html`<p class="row">
        <span>
          The file <strong>${nameView(bytesOf(file.name))}</strong> will be
          stored${text === "" ? "" : " instead of the text"}.
        </span>
        <button
          id="file-choice"
          type="button"
          class="quiet"
          ?disabled=${isSaving}
          @click=${() => choose(null)}
        >
          Remove the file
        </button>
      </p>`;
}

/**
 * @param {Draft} draft
 * @param {Host} host
 * @param {Bytes | null} saved
 * @param {string} message
 */
function end(draft, host, saved, message) {
  if (drafts.get(draft.key) === draft) {
    drafts.delete(draft.key);
  }
  host.onEnd(saved, message);
}

/**
 * Stores the draft only if the key still has the value that the user has seen, or still has none.
 *
 * @param {Draft} draft
 * @param {Host} host
 */
async function save(draft, host) {
  const { base, text, file, isConflict, isSaving } = draft;
  const key = draft.key || draft.stem + bytesOf(draft.name);
  const ttl = draft.ttl.trim();
  if (isSaving) {
    return;
  }
  const keepsValue = base !== null && !hasInput(draft) && (!isConflict || draft.isFileOnly);
  if (draft.isFileOnly && base === null && file === null) {
    end(draft, host, null, "This key is gone, so nothing was written.");
    return;
  }
  if (keepsValue && ttl === "") {
    end(draft, host, null, "You have changed nothing, so nothing was written.");
    return;
  }
  const lacksName = draft.key === "" && key.endsWith("/");
  if (lacksName || !mayUse("write", "", key) || !mayUse("read", "", key)) {
    draft.complaint = lacksName
      ? "Not saved: the key needs a name after the last slash."
      : "Not saved: your token needs the permissions read and write for this key.";
    host.redraw();
    return;
  }
  // The browser would send U+FFFD in its place.
  if (/\p{Surrogate}/u.test(`${draft.name} ${file === null ? text : ""}`)) {
    draft.complaint = "Not saved: the text has half of a surrogate pair, which UTF-8 cannot hold.";
    host.redraw();
    return;
  }
  const textType = indentedJson(text) === null ? "text/plain; charset=utf-8" : "application/json";
  const condition = {
    ...onlyOnce(),
    ...(base === null ? { "if-none-match": "*" } : { "if-match": `"${base.revision}"` }),
  };
  const type = file === null ? draft.type || textType : file.type || "application/octet-stream";
  const headers = { ...condition, "content-type": type };
  const kept = base === null ? "" : "ttl=keep";
  const body = text.replaceAll("\n", draft.lineEnd);
  Object.assign(draft, { isSaving: true, complaint: "" });
  host.redraw();
  const attempts = keepsValue ? "" : await attemptsOf(draft, host);
  if (attempts === null) {
    return;
  }
  const path = pathOf(key, (ttl === "" ? kept : `ttl=${encodeURIComponent(ttl)}`) + attempts);
  try {
    await (keepsValue
      ? request(`${path}&op=touch`, { method: "POST", headers: condition })
      : file === null
        ? request(path, { method: "PUT", headers, body })
        : uploadFile(path, headers, file, host.redraw));
    end(draft, host, key, "Saved.");
  } catch (error) {
    const isConflicting = error instanceof ApiError && error.status === 412;
    if (
      isConflicting &&
      !keepsValue &&
      draft.unconfirmedTtl === ttl &&
      (await holds(key, file ?? body))
    ) {
      end(draft, host, key, "Saved already: the key has exactly this value.");
    } else {
      draft.complaint = await explain(draft, error, ttl);
      host.redraw();
      host.onFailure(key, draft.complaint);
    }
  }
  draft.isSaving = false;
  host.redraw();
}

/**
 * Returns the parameter that keeps the attempts and the error of a failed job, which a put would
 * reset. If they cannot be read, ends the attempt to save once, and returns null.
 *
 * @param {Draft} draft
 * @param {Host} host
 */
async function attemptsOf(draft, host) {
  try {
    const job = draft.base === null ? undefined : await readJobState(draft.key);
    // The node itself keeps the state of a delayed job.
    const isReset = job !== undefined && job.delay_ms === undefined;
    return isReset ? `&job_state=${encodeURIComponent(JSON.stringify(job))}` : "";
  } catch (error) {
    if (draft.mayLoseAttempts) {
      return "";
    }
    draft.mayLoseAttempts = !(error instanceof ApiError && error.status === 401);
    draft.complaint = draft.mayLoseAttempts
      ? `Not saved: if this key is a failed job, it would lose its attempts and its error. ${reasonOf(error)} Save again to accept that.`
      : `Not saved. ${reasonOf(error)}`;
    draft.isSaving = false;
    host.redraw();
    host.onFailure(draft.key, draft.complaint);
    return null;
  }
}

/**
 * Returns whether a key is known to have a value. Large values are not compared.
 *
 * @param {Bytes} key
 * @param {File | string} value
 */
async function holds(key, value) {
  try {
    const [stored, blob] = [await readValue("", key), new Blob([value])];
    if (stored?.sha256 !== null || stored.sizeBytes !== blob.size) {
      return false;
    }
    return new Uint8Array(await blob.arrayBuffer()).every((byte, at) => byte === stored.bytes[at]);
  } catch {
    return false;
  }
}

/**
 * Returns why a draft was not saved. After a conflict, reads the other change to show it.
 *
 * @param {Draft} draft
 * @param {unknown} error
 * @param {string} ttl the time to live of the attempt
 */
async function explain(draft, error, ttl) {
  if (!(error instanceof ApiError) || error.status !== 412) {
    const isRefused = isRefusal(error);
    draft.unconfirmedTtl = isRefused ? draft.unconfirmedTtl : ttl;
    return `${isRefused ? "Not saved." : "Saving was not confirmed."} ${reasonOf(error)}`;
  }
  const doubt = draft.unconfirmedTtl === null ? "" : ", perhaps through your earlier attempt";
  if (draft.key === "") {
    return `Not saved: this key exists already${doubt}. Choose another name.`;
  }
  const change =
    doubt === "" ? "somebody else has changed this key" : `this key has changed${doubt}`;
  try {
    draft.base = await readValue("", draft.key);
    draft.isConflict = true;
  } catch (failure) {
    return `Not saved: ${change}. ${reasonOf(failure)}`;
  }
  return draft.base === null
    ? "Not saved: this key has expired or was deleted meanwhile."
    : `Not saved: ${change}.`;
}
