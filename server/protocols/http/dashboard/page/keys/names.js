import { html } from "lit-html";

/**
 * A key or a part of one, with one character per byte. So keys that are not UTF-8 are cut, compared
 * and sorted like all others.
 *
 * @typedef {string} Bytes
 * @import { KeyName } from "../api.js"
 */

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** Characters that cannot be seen, look like a plain space, or change the direction of text. */
const unseen = /([\p{Cc}\p{Cf}]|[^\S ]|^ | $)/u;
const notAscii = /([^ -~]|^ | $)/;

/** @param {string} text */
export function bytesOf(text) {
  return Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
}

/** @param {Bytes} bytes */
export function arrayOf(bytes) {
  return Uint8Array.from(bytes, (each) => each.charCodeAt(0));
}

/**
 * Returns the text of UTF-8, and null for other bytes.
 *
 * @param {Uint8Array} array
 */
export function decode(array) {
  try {
    return decoder.decode(array);
  } catch {
    return null;
  }
}

/** @param {KeyName} name a key in an answer */
export function keyOf({ key, key64 = "" }) {
  return key === undefined ? atob(key64.replaceAll("-", "+").replaceAll("_", "/")) : bytesOf(key);
}

/** @param {Bytes} key */
export function key64Of(key) {
  return btoa(key).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

/**
 * Returns all up to the last slash.
 *
 * @param {Bytes} key
 */
export function folderOf(key) {
  return key.slice(0, key.lastIndexOf("/") + 1);
}

/**
 * Returns a number as at least two hexadecimal digits.
 *
 * @param {number} byte
 */
export function hexDigits(byte) {
  return byte.toString(16).padStart(2, "0");
}

/**
 * Returns a name as text, with escapes for all that cannot be seen.
 *
 * @param {Bytes} bytes
 */
export function nameText(bytes) {
  return partsOf(bytes).join("");
}

/**
 * Like `nameText`, but an escape looks different from the same characters in a name.
 *
 * @param {Bytes} bytes
 */
export function nameView(bytes) {
  const parts = partsOf(bytes).map((part, at) =>
    at % 2 === 0 ? part : html`<span class="escape">${part}</span>`,
  );
  return html`<bdi class="key-name">${parts}</bdi>`;
}

/**
 * Returns text and escapes in turn.
 *
 * @param {Bytes} bytes
 */
function partsOf(bytes) {
  const text = decode(arrayOf(bytes));
  return (text === null ? bytes.split(notAscii) : text.split(unseen)).map((part, at) => {
    if (at % 2 === 0) {
      return part;
    }
    const code = part.codePointAt(0) ?? 0;
    return text === null || code < 128 ? `\\x${hexDigits(code)}` : `\\u{${hexDigits(code)}}`;
  });
}
