/** The `Buffer` that a bundler adds to a web page may lack base64url. */
const hasBuffer = typeof Buffer === "function" && Buffer.isEncoding("base64url");

/** Encodes bytes as base64, or as base64url, which fits into a URL. */
export function toBase64(bytes: Uint8Array, form: "base64" | "base64url"): string {
  if (hasBuffer) {
    return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString(form);
  }
  // Large arrays do not fit into the arguments of one call.
  let text = "";
  for (let at = 0; at < bytes.length; at += 8192) {
    text += Reflect.apply(String.fromCharCode, null, bytes.subarray(at, at + 8192));
  }
  const encoded = btoa(text);
  return form === "base64"
    ? encoded
    : encoded.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

/** Decodes base64 and base64url. */
export function fromBase64(text: string): Uint8Array {
  const decoded = atob(text.replaceAll("-", "+").replaceAll("_", "/"));
  const bytes = new Uint8Array(decoded.length);
  for (let at = 0; at < bytes.length; at++) {
    bytes[at] = decoded.charCodeAt(at);
  }
  return bytes;
}

/** Number of characters of a random name. They have 132 bits. */
const nameLength = 22;
/** Random characters for the next names. One request to the system costs as much as many names. */
let randomText = "";

/**
 * Returns a unique random name. Does not use `crypto.randomUUID`, which does not exist in web pages
 * without TLS.
 */
export function randomName(): string {
  if (randomText.length < nameLength) {
    randomText = toBase64(crypto.getRandomValues(new Uint8Array(48 * nameLength)), "base64url");
  }
  const name = randomText.slice(0, nameLength);
  randomText = randomText.slice(nameLength);
  return name;
}
