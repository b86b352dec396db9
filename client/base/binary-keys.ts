/** Keys that are not UTF-8. Their text has U+FFFD in place of bytes, so it does not name them. */
import { toBase64 } from "./encoding.ts";
import type { Fence } from "./operations.ts";
import { decodeUtf8, prefixedKey, type Key } from "./values.ts";

const strict = new TextDecoder("utf-8", { fatal: true });

/** Returns whether a key is UTF-8. `text` is its text. */
export function isText(bytes: Uint8Array, text = decodeUtf8(bytes)): boolean {
  try {
    return !text.includes("\ufffd") || strict.decode(bytes) !== "";
  } catch {
    return false;
  }
}

/** Returns a string that differs for all keys, for use in a Map. For text, it is that text. */
export function idOf(key: Key): string {
  if (typeof key === "string") {
    return key;
  }
  const text = decodeUtf8(key);
  // No key has a lone surrogate.
  return isText(key, text) ? text : `\ud800${toBase64(key, "base64")}`;
}

/** Returns the exact name of a lock. */
export function lockKey({ name, nameBytes, viewPrefix }: Omit<Fence, "token">): Key {
  return viewPrefix ? prefixedKey(viewPrefix, nameBytes ?? name) : (nameBytes ?? name);
}

/** Returns the exact name of a lock with percent-encoding. */
export function encodedLockKey(fence: Fence): string {
  const name = lockKey(fence);
  return typeof name === "string"
    ? encodeURIComponent(name)
    : Array.from(name, (byte) => `%${byte.toString(16).padStart(2, "0")}`).join("");
}

/** Returns the exact key that an event of a watch is about. */
export function changedKey(event: {
  readonly key: string;
  readonly keyBytes?: Uint8Array;
  readonly entry?: { readonly keyBytes: Uint8Array };
}): Key {
  return event.entry?.keyBytes ?? event.keyBytes ?? event.key;
}
