import { html } from "lit-html";
import { formatBytes } from "../format.js";
import { decode, hexDigits } from "./names.js";

/** @import { Stored } from "./store.js" */

/** Values up to this size are indented, and can be edited as text. */
export const textBytesMax = 256 * 1024;
const hexBytesMax = 4096;
/** Deeper levels are not indented further, because the text would grow with their square. */
const depthMax = 32;
/** More tokens get no colors, because each needs an element. */
const coloredMax = 20_000;
/** SVG is missing, because it can have scripts. */
const pictureTypes = /^image\/(png|jpeg|gif|webp|avif)\b/;
const controls = /[\u0000-\u0008\u000e-\u001f]/;
const jsonToken = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;

/**
 * The forms of a value. `text` is null for a large or binary one, `json` for all but JSON.
 *
 * @type {WeakMap<Stored, { text: string | null, json: HTMLElement | null }>}
 */
const forms = new WeakMap();
/** @type {{ stored: Stored, url: string } | null} */
let picture = null;

/**
 * Shows a value as a picture, as JSON, as text or as bytes. Of a large value, shows the start.
 *
 * @param {Stored} stored
 * @param {boolean} [isRaw] whether JSON is shown as it is stored
 */
export function valueView(stored, isRaw = false) {
  const { text, json } = formsOf(stored);
  if (stored.sha256 !== null) {
    // The last character may be cut.
    const start = new TextDecoder().decode(stored.bytes, { stream: true });
    const isText = !start.includes("\ufffd") && !controls.test(start);
    return html`${isText ? block(`${start}…`) : block(hexOf(stored.bytes), "bytes")}
      <p class="hint digest">
        This is the start of a large value with the SHA-256 ${stored.sha256}
      </p>`;
  }
  if (stored.sizeBytes === 0) {
    return html`<p class="value hint">The value is empty.</p>`;
  }
  if (text === null && pictureTypes.test(stored.type ?? "")) {
    return html`<img class="value" alt="The stored picture" src=${pictureOf(stored)} />`;
  }
  return text === null ? block(hexOf(stored.bytes), "bytes") : block(isRaw ? text : (json ?? text));
}

/** @param {Stored} stored */
export function formsOf(stored) {
  let known = forms.get(stored);
  if (known === undefined) {
    const decoded = stored.sha256 === null ? decode(stored.bytes) : null;
    const text = decoded === null || controls.test(decoded) ? null : decoded;
    const parts = text === null ? null : indentedJson(text);
    known = { text, json: parts && colored(parts) };
    forms.set(stored, known);
  }
  return known;
}

/**
 * Returns the tokens of a JSON object or array and the space between them, or null for other text.
 * Only space changes: `JSON.stringify` would round numbers, sort members and drop repeated ones.
 *
 * @param {string} text
 */
export function indentedJson(text) {
  if (text.length > textBytesMax || !/^\s*[[{]/.test(text) || !isJson(text)) {
    return null;
  }
  let depth = 0;
  const line = (/** @type {number} */ step) =>
    `\n${"  ".repeat(Math.min((depth += step), depthMax))}`;
  return (text.match(jsonToken) ?? []).flatMap((token) => {
    if (token === "{" || token === "[" || token === ",") {
      return [token, line(token === "," ? 0 : 1)];
    }
    if (token === "}" || token === "]") {
      return [line(-1), token];
    }
    return token === ":" ? ": " : token;
  });
}

/** @param {string} text */
export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * @param {string | HTMLElement} content
 * @param {string} [kind]
 */
function block(content, kind = "") {
  return html`<pre class="value ${kind}" tabindex="0">${content}</pre>`;
}

/**
 * Returns an element, so that drawing the page again need not visit each token.
 *
 * @param {string[]} parts
 */
function colored(parts) {
  const code = document.createElement("code");
  if (parts.length > coloredMax) {
    code.textContent = parts.join("");
    return code;
  }
  for (const [at, textContent] of parts.entries()) {
    const kind = textContent.startsWith('"') ? "json-text" : "json-literal";
    const className = parts[at + 1] === ": " ? "json-name" : kind;
    code.append(
      /^["\w-]/.test(textContent)
        ? Object.assign(document.createElement("span"), { className, textContent })
        : textContent,
    );
  }
  return code;
}

/** @param {Uint8Array} bytes */
function hexOf(bytes) {
  const rows = [];
  for (let at = 0; at < Math.min(bytes.length, hexBytesMax); at += 16) {
    const part = [...bytes.subarray(at, at + 16)];
    const hex = part.map(hexDigits).join(" ");
    const text = part.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "."));
    rows.push(`${at.toString(16).padStart(4, "0")}  ${hex.padEnd(48)} ${text.join("")}`);
  }
  const rest = bytes.length - hexBytesMax;
  return rows.join("\n") + (rest > 0 ? `\n… and ${formatBytes(rest)} more` : "");
}

/** @param {Stored} stored */
function pictureOf(stored) {
  if (picture?.stored !== stored) {
    URL.revokeObjectURL(picture?.url ?? "");
    const url = URL.createObjectURL(new Blob([stored.bytes], { type: stored.type ?? "" }));
    picture = { stored, url };
  }
  return picture.url;
}
