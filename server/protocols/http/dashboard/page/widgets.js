import { html, nothing } from "lit-html";

/** Time for which a button says that it has copied. */
const copiedMs = 2000;

/**
 * A table whose rows become blocks in a narrow window. The first cell of a row names that row.
 *
 * @param {string} label
 * @param {string[]} heads
 * @param {unknown[][]} rows
 */
export function recordTable(label, heads, rows) {
  return html`<table class="records" aria-label=${label}>
    <thead>
      <tr>
        ${heads.map((head) => html`<th scope="col">${head}</th>`)}
      </tr>
    </thead>
    <tbody>
      ${rows.map(
        ([name, ...cells]) =>
          html`<tr>
            <th scope="row">${name}</th>
            ${cells.map((cell, at) => html`<td data-head=${heads[at + 1]}><div>${cell}</div></td>`)}
          </tr>`,
      )}
    </tbody>
  </table>`;
}

/**
 * Shows a sentence of a node, which has its commands between backticks.
 *
 * @param {string} text
 */
export function sentenceView(text) {
  return text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));
}

/**
 * Shows a name that a client has chosen. Control characters, unusual spaces, and characters that
 * turn the direction of text appear as their codes.
 *
 * @param {string} name
 */
export function nameView(name) {
  const shown = name.replace(
    /[\p{Cc}\p{Bidi_Control}]|[^\S ]/gu,
    (each) => `\\u${each.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
  return html`<bdi class="given-name">${shown}</bdi>`;
}

/**
 * A field for text with its label.
 *
 * @param {string} label
 * @param {string} value
 * @param {(value: string) => void} onInput
 * @param {string} [placeholder]
 */
export function textField(label, value, onInput, placeholder) {
  return html`<label class="text-field">
    <span>${label}</span>
    <input
      .value=${value}
      placeholder=${placeholder ?? nothing}
      autocomplete="off"
      autocapitalize="off"
      spellcheck="false"
      @input=${(/** @type {Event} */ event) =>
        onInput(/** @type {HTMLInputElement} */ (event.target).value)}
    />
  </label>`;
}

/**
 * Returns a text as one word of a POSIX shell. A terminal would act on a pasted control character
 * even between quotes, so `printf` writes those.
 *
 * @param {string} text
 */
export function shellWord(text) {
  if (/^[\w./@:+-]+$/.test(text)) {
    return text;
  }
  const octal = (/** @type {string} */ each) =>
    [...new TextEncoder().encode(each)].map((byte) => `\\${byte.toString(8)}`).join("");
  const quoted = text
    .replaceAll("'", "'\\''")
    .replace(/(?!\n)[\p{Cc}\p{Bidi_Control}]/gu, (each) => `'"$(printf '${octal(each)}')"'`);
  return `'${quoted}'`;
}

/**
 * Shows a command with a button that copies it.
 *
 * @param {string} label
 * @param {string} command
 */
export function commandBox(label, command) {
  // Lines break between words, not at the hyphens of an option.
  const words = command
    .split(/( )/)
    .map((word) => (word === " " ? word : html`<span>${word}</span>`));
  return html`<div class="command-box" role="group" aria-label=${label}>
    <code>${words}</code>
    <button type="button" class="quiet" aria-live="polite" @click=${copy}>Copy</button>
  </div>`;
}

/** @param {Event} event */
async function copy(event) {
  const button = /** @type {HTMLElement} */ (event.currentTarget);
  const code = /** @type {HTMLElement} */ (button.previousElementSibling);
  try {
    await navigator.clipboard.writeText(code.textContent ?? "");
    button.textContent = "Copied";
  } catch {
    // Without TLS, only a page of this machine has `navigator.clipboard`.
    getSelection()?.selectAllChildren(code);
    button.textContent = document.execCommand("copy") ? "Copied" : "Selected";
  }
  setTimeout(() => (button.textContent = "Copy"), copiedMs);
}

/** Returns the address at which the browser reaches the node, with the path prefix of a proxy. */
export function ownEndpoint() {
  return `${location.origin}${location.pathname.replace(/\/$/, "")}`;
}
