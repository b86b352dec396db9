/**
 * The answers of the node that the page reads. docs/api.md and /docs describe all routes.
 *
 * @import * as resources from "../../../../../cluster/documents/resources.ts"
 * @import * as operations from "../../../../../cluster/documents/operations.ts"
 * @import * as backups from "../../../../../cluster/documents/backups.ts"
 * @import * as cluster from "../../../../../cluster/documents/cluster.ts"
 * @import { usageSchema } from "../../../../../cluster/documents/usage.ts"
 * @import { Static } from "../../../../../cluster/documents/schema.ts"
 *
 * @typedef {Access["grants"][number]["permissions"][number]} Permission
 * @typedef {Static<typeof resources.accessSchema>} Access
 * @typedef {Static<typeof resources.userSchema>} User
 * @typedef {Static<typeof resources.roleSchema>} Role
 * @typedef {Static<typeof cluster.clusterSchema>} Cluster
 * @typedef {Cluster["nodes"][number]} ClusterNode
 * @typedef {Cluster["shards"][number]} Shard
 * @typedef {Static<typeof resources.namespaceSchema>} Namespace
 * @typedef {Static<typeof cluster.tokensSchema>} Tokens
 * @typedef {Load["reads"]} Work
 * @typedef {NonNullable<Loads["nodes"][number]["load"]>} Load
 * @typedef {Static<typeof cluster.loadsSchema>} Loads
 * @typedef {Static<typeof cluster.loadHistorySchema>} LoadHistory
 * @typedef {Static<typeof cluster.slowRequestsSchema>} SlowRequests
 * @typedef {Static<typeof cluster.hotKeysSchema>["keys"][number]} HotKey
 * @typedef {{ kind: string, at: string, detail: string, node_id?: string, shard?: number,
 *   duration_ms?: number, user?: string | null, prefix?: string, deleted_keys?: number,
 *   written_keys?: number, at_least?: boolean }} ClusterEvent
 * @typedef {NonNullable<Job["moving"]>} ArcMove
 * @typedef {Static<typeof operations.reconfigurationSchema>} Job
 * @typedef {Static<typeof backups.backupStatusSchema>} Backups
 * @typedef {Static<typeof backups.storedBackupsSchema>} Inventory
 * @typedef {Inventory["backups"][number]} Stored
 * @typedef {Static<typeof cluster.sizesSchema>["shards"][number]} ShardSize
 * @typedef {Static<typeof operations.healthSchema>} Health
 * @typedef {Static<typeof usageSchema>} Usage
 * @typedef {{ code: string, detail: string, title: string, applied: string }} Problem
 */

/** Time after which a broken stream is opened again. */
const retryMs = 1000;
/** Time after which a silent stream counts as broken. Nodes send comments on idle streams. */
const silenceMs = 45_000;

/** An answer with an error status. The message is the sentence that the node has sent. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {Partial<Problem>} problem
   */
  constructor(status, problem) {
    super(problem.detail ?? problem.title ?? `the node answered with status ${status}`);
    this.status = status;
    this.problem = problem;
  }
}

/**
 * Returns whether an error proves that its request has changed nothing.
 *
 * @param {unknown} error
 */
export function isRefusal(error) {
  return error instanceof ApiError && (error.status < 500 || error.problem.applied === "no");
}

/**
 * Sends a request and returns the answer. Throws an `ApiError` if the node refuses it.
 *
 * @param {string} path
 * @param {RequestInit} [options]
 * @returns {Promise<Response>}
 */
export async function request(path, options = {}) {
  const headers = { ...identity(), ...options.headers };
  const signal = options.signal ?? AbortSignal.timeout(10_000);
  // The URL is relative to the page, which a proxy may serve below a path prefix.
  const answer = await fetch(`.${path}`, { ...options, headers, signal });
  if (!answer.ok) {
    throw new ApiError(answer.status, await answer.json().catch(() => ({})));
  }
  return answer;
}

/**
 * Returns the header with which a write is applied once, also if the browser repeats it after a
 * broken connection. `crypto.randomUUID` would need HTTPS.
 */
export function onlyOnce() {
  return { "idempotency-key": crypto.getRandomValues(new Uint32Array(4)).join("-") };
}

/**
 * Reads a JSON document.
 *
 * @template T
 * @param {string} path
 * @param {RequestInit} [options]
 * @returns {Promise<T>}
 */
export async function getJson(path, options) {
  return (await request(path, options)).json();
}

/**
 * Returns the path and query of a key. The key is always in the parameter `key64`, because browsers
 * and proxies change some paths.
 *
 * @param {KeyName} key
 * @param {string} [query]
 * @param {string} [route]
 */
export function keyPath({ key, key64 }, query = "", route = "/v1/kv") {
  const encoded = key64 ?? base64url(key ?? "");
  return `${route}?key64=${encoded}${query === "" ? "" : `&${query}`}`;
}

/**
 * A key in a JSON answer: as text, or in base64url if it is not UTF-8.
 *
 * @typedef {{ key?: string, key64?: string }} KeyName
 */

/** @param {string} text */
function base64url(text) {
  const bytes = new TextEncoder().encode(text);
  return btoa(String.fromCharCode(...bytes))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");
}

/**
 * @typedef {object} StreamOptions
 * @property {() => void} [onRestart] if set, each connection calls it and gets all events again
 * @property {Record<string, string>} [sent] additional headers
 * @property {() => void} [onBreak] called when the connection has ended or was refused
 */

/**
 * Follows a stream of server-sent events until it is closed or refused. Continues after the last
 * event when the connection breaks. `EventSource` does the same, but cannot send a token.
 *
 * A browser has six connections to a node for all its tabs, so a hidden page must close its stream.
 *
 * @param {string} path
 * @param {(event: { name: string, id: string, data: string }) => void} onEvent
 * @param {StreamOptions} [options]
 * @returns {{ close: () => void }}
 */
export function openStream(path, onEvent, { onRestart, onBreak, sent } = {}) {
  const closing = new AbortController();
  let lastId = "";
  let silence = 0;
  const receive = async () => {
    const broken = new AbortController();
    const signal = AbortSignal.any([closing.signal, broken.signal]);
    /** @type {Record<string, string>} */
    const headers = { ...sent, ...(lastId === "" || onRestart ? {} : { "last-event-id": lastId }) };
    silence = setTimeout(() => broken.abort(), silenceMs);
    const { body } = await request(path, { headers, signal });
    onRestart?.();
    const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const next = await reader?.read();
      if (next === undefined || next.done) {
        return;
      }
      clearTimeout(silence);
      silence = setTimeout(() => broken.abort(), silenceMs);
      const blocks = (rest + next.value).split("\n\n");
      rest = blocks.pop() ?? "";
      for (const event of blocks.map(parse)) {
        lastId = event.id === "" ? lastId : event.id;
        if (event.data !== "") {
          onEvent(event);
        }
      }
    }
  };
  const run = async () => {
    while (!closing.signal.aborted) {
      try {
        await receive().finally(onBreak);
      } catch (error) {
        if (error instanceof ApiError && (error.status === 401 || error.status === 403)) {
          return;
        }
      } finally {
        clearTimeout(silence);
      }
      await new Promise((resolve) => setTimeout(resolve, retryMs));
    }
  };
  void run();
  return { close: () => closing.abort() };
}

/** @param {string} block */
function parse(block) {
  const event = { name: "message", id: "", data: "" };
  for (const line of block.split("\n")) {
    const [, field, value = ""] = /^(\w+): ?(.*)$/.exec(line) ?? [];
    if (field === "event") {
      event.name = value;
    } else if (field === "id") {
      event.id = value;
    } else if (field === "data") {
      event.data += event.data === "" ? value : `\n${value}`;
    }
  }
  return event;
}

/**
 * Name of the token in the session storage. Other tabs cannot read this storage, and the browser
 * deletes it when the tab is closed.
 */
const tokenItem = "flotilla-token";

/** Returns the headers that prove who the user is. Without a token, there are none. */
export function identity() {
  const token = sessionStorage.getItem(tokenItem);
  return token === null ? null : { authorization: `Bearer ${token}` };
}

/**
 * Replaces the token, or removes it.
 *
 * @param {string | null} token
 */
export function storeToken(token) {
  if (token === null) {
    sessionStorage.removeItem(tokenItem);
  } else {
    sessionStorage.setItem(tokenItem, token);
  }
}

/**
 * Returns whether the user has a permission for all keys that begin with `prefix`. The page uses
 * this to hide buttons. The nodes check every request themselves.
 *
 * @param {Access | null} access
 * @param {Permission} permission
 * @param {string} [prefix]
 */
export function may(access, permission, prefix = "") {
  return (
    access?.is_on === false ||
    prefixesFor(access, permission).some((granted) => prefix.startsWith(granted))
  );
}

/**
 * Returns a prefix for which the user has a permission. Returns an empty string if the user has the
 * permission for every key, or for no key.
 *
 * @param {Access | null} access
 * @param {Permission} permission
 */
export function firstPrefix(access, permission) {
  return prefixesFor(access, permission).sort((a, b) => a.length - b.length)[0] ?? "";
}

/**
 * @param {Access | null} access
 * @param {Permission} permission
 */
function prefixesFor(access, permission) {
  return (access?.grants ?? [])
    .filter(({ permissions }) => permissions.includes(permission))
    .map(({ prefix }) => prefix);
}
