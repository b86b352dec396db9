import { ApiError, getJson, keyPath, request } from "../api.js";
import { arrayOf, hexDigits, key64Of, keyOf } from "./names.js";
import { percent } from "./place.js";

/**
 * @import { KeyName } from "../api.js"
 * @import { Bytes } from "./names.js"
 *
 * @typedef {KeyName & { revision: string, version: string, value?: string, encoding?: string,
 *   expires_in_ms?: number | null, job_state?: { delay_ms?: number } }} Item
 * @typedef {{ items: Item[], prefixes: KeyName[], next_cursor?: string }} Page
 * @typedef {{ kind: "folder" | "key" | "prefix", key: Bytes, expiresAt: number | null,
 *   sizeBytes?: number }} Entry
 * @typedef {{ count: number, size_bytes: number }} Size
 */

/**
 * A value with its properties. A large value has a digest, and only its first bytes. Its size
 * is 0 if a proxy hides it. Values in namespaces have no type.
 *
 * @typedef {{ bytes: Uint8Array<ArrayBuffer>, sizeBytes: number, sha256: string | null,
 *   type: string | null, revision: string, version: string, expiresAt: number | null }} Stored
 */

/** Bytes that are loaded of a large value. */
const startBytes = 4096;

/**
 * Reads one page of the keys and folders with a prefix. The node skips the keys in each folder.
 *
 * @param {string} namespace
 * @param {Bytes} prefix
 * @param {string | null} cursor
 * @returns {Promise<{ entries: Entry[], cursor: string | null }>}
 */
export async function readPage(namespace, prefix, cursor) {
  const route = namespace === "" ? "/v1/kv?keys_only=1&" : `${routeOf(namespace)}?`;
  const rest = cursor === null ? "" : `&cursor=${cursor}`;
  /** @type {Page} */
  const page = await getJson(`${route}limit=100&delimiter=/&prefix=${percent(prefix)}${rest}`);
  const entries = [
    ...page.prefixes.map((each) => entryOf("folder", keyOf(each))),
    ...page.items.map((each) => entryOf("key", keyOf(each), each.expires_in_ms)),
  ];
  entries.sort((a, b) => (a.key < b.key ? -1 : 1));
  return { entries, cursor: page.next_cursor ?? null };
}

/**
 * Adds up the sizes of the native keys with a prefix. Its folders come with the largest one first.
 *
 * @param {Bytes} prefix
 * @param {() => boolean} isWanted returns false to end early, with a wrong sum
 */
export async function readSizes(prefix, isWanted) {
  /** @type {Map<Bytes, number>} */
  const folders = new Map();
  const total = { count: 0, bytes: 0 };
  for (let rest = "", isDone = false; !isDone && isWanted();) {
    /** @type {Size & { prefixes: (KeyName & Size)[], next_cursor?: string }} */
    const page = await getJson(`/v1/kv?sizes=1&delimiter=/&prefix=${percent(prefix)}${rest}`);
    for (const each of page.prefixes) {
      folders.set(keyOf(each), (folders.get(keyOf(each)) ?? 0) + each.size_bytes);
    }
    total.count += page.count;
    total.bytes += page.size_bytes;
    rest = `&cursor=${page.next_cursor}`;
    isDone = page.next_cursor === undefined;
  }
  const entries = [...folders].map(([key, sizeBytes]) => ({
    ...entryOf("folder", key),
    sizeBytes,
  }));
  return { ...total, entries: entries.sort((a, b) => b.sizeBytes - a.sizeBytes) };
}

/**
 * @param {Entry["kind"]} kind
 * @param {Bytes} key
 * @param {number | null} [expiresInMs]
 * @returns {Entry}
 */
export function entryOf(kind, key, expiresInMs = null) {
  return { kind, key, expiresAt: expiresInMs === null ? null : Date.now() + expiresInMs };
}

/**
 * Reads a value. Resolves to null if there is no such key.
 *
 * @param {string} namespace
 * @param {Bytes} key
 * @returns {Promise<Stored | null>}
 */
export async function readValue(namespace, key) {
  if (namespace !== "") {
    /** @type {Page} */
    const { items } = await getJson(`${routeOf(namespace)}?key64=${key64Of(key)}`);
    return items[0] === undefined ? null : storedOfItem(items[0]);
  }
  try {
    return await storedOfAnswer(key, await request(pathOf(key)));
  } catch (error) {
    if (error instanceof ApiError && error.problem.code === "not_found") {
      return null;
    }
    throw error;
  }
}

/**
 * Reads the attempts, the error and the delay of a native key, which only lists have.
 *
 * @param {Bytes} key
 */
export async function readJobState(key) {
  /** @type {Page} */
  const { items } = await getJson(`/v1/kv?keys_only=1&limit=1&prefix=${percent(key)}`);
  return items.find((item) => keyOf(item) === key)?.job_state;
}

/**
 * Returns the path of a native key.
 *
 * @param {Bytes} key
 * @param {string} [query]
 */
export function pathOf(key, query) {
  return keyPath({ key64: key64Of(key) }, query);
}

/**
 * Returns the reason for a failed request as a sentence.
 *
 * @param {unknown} error
 */
export function reasonOf(error) {
  if (!(error instanceof Error) || error instanceof TypeError || error instanceof DOMException) {
    return "The node has not answered.";
  }
  return error.message.replace(/^./, (first) => first.toUpperCase()).replace(/\.?$/, ".");
}

/** @param {string} namespace */
function routeOf(namespace) {
  return `/v1/namespaces/${encodeURIComponent(namespace)}/keys`;
}

/**
 * @param {Item} item
 * @returns {Stored}
 */
function storedOfItem({ value = "", encoding, revision, version }) {
  const bytes = encoding === "base64" ? arrayOf(atob(value)) : new TextEncoder().encode(value);
  const sizeBytes = bytes.length;
  return { bytes, sizeBytes, sha256: null, type: null, revision, version, expiresAt: null };
}

/**
 * Reads the start and the size of a large value. A proxy that compresses an answer removes or
 * changes its length, but leaves a range as it is.
 *
 * @param {Bytes} key
 * @param {Response} whole the answer with the whole value, which is not read
 */
async function startOf(key, whole) {
  await whole.body?.cancel();
  const revision = whole.headers.get("flotilla-revision");
  const headers = { range: `bytes=0-${startBytes - 1}`, "if-range": `"${revision}"` };
  const part = await request(pathOf(key), { headers, cache: "no-store" });
  if (part.status === 206) {
    const sizeBytes = Number(part.headers.get("content-range")?.split("/")[1]);
    return { bytes: new Uint8Array(await part.arrayBuffer()), sizeBytes };
  }
  await part.body?.cancel();
  const length = whole.headers.has("content-encoding") ? 0 : whole.headers.get("content-length");
  return { bytes: new Uint8Array(), sizeBytes: Number(length) };
}

/**
 * @param {Bytes} key
 * @param {Response} answer
 * @returns {Promise<Stored>}
 */
async function storedOfAnswer(key, answer) {
  const { headers } = answer;
  const digest = /sha-256=:(.*?):/.exec(headers.get("repr-digest") ?? "")?.[1];
  const bytes = new Uint8Array(digest === undefined ? await answer.arrayBuffer() : []);
  const expires = headers.get("flotilla-expires-in-ms");
  return {
    ...(digest === undefined ? { bytes, sizeBytes: bytes.length } : await startOf(key, answer)),
    sha256: digest === undefined ? null : Array.from(arrayOf(atob(digest)), hexDigits).join(""),
    type: headers.get("content-type") ?? "application/octet-stream",
    revision: headers.get("flotilla-revision") ?? "",
    version: headers.get("flotilla-version") ?? "",
    expiresAt: expires === null ? null : Date.now() + Number(expires),
  };
}
