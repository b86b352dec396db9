/** An address of a node that the client can reach. */
export interface Endpoint {
  readonly url: string;
  /** Id of the node at this address. Null until it is known. */
  nodeId: string | null;
  avoidUntilMs: number;
  /** Whether anything has ever answered at this address. */
  wasHeard: boolean;
  /** Whether the program has named this address. The client has learned the others. */
  readonly isGiven: boolean;
  /** Id of the cluster at this address. Null until it is known. */
  clusterId: string | null;
  /** Whether that cluster is closed, because another one takes over. */
  isClosed: boolean;
}

/** Returns an address of which nothing is known yet. */
export function endpointAt(url: string, isGiven: boolean): Endpoint {
  const unknown = { nodeId: null, clusterId: null, isClosed: false };
  // The client learns only addresses at which a node has answered.
  return { url, isGiven, avoidUntilMs: 0, wasHeard: !isGiven, ...unknown };
}

/** The Python client has the same pattern. */
const loopbackPattern = /^(localhost|127(\.\d+){3}|\[::1\])(:\d+)?(\/|$)/i;

/** Adds a missing scheme. A token leaves this machine without TLS only after `http://`. */
export function withScheme(
  address: string,
  { hasTls, hasToken }: { readonly hasTls: boolean; readonly hasToken: boolean },
): string {
  const isSecure = hasTls || (hasToken && !loopbackPattern.test(address));
  return address.includes("://") ? address : `${isSecure ? "https" : "http"}://${address}`;
}

/** The Python client has the same pattern. The group is the port. */
const urlPattern = /^https?:\/\/(?:[^/]*@)?(?:\[[^\]]+\]|[^\s"'/:@[\]]+)(?::(\d+))?(?:\/.*)?$/i;

/** Accepts `host:port` as well as complete URLs, also with a path prefix. */
export function normalUrl(url: string): string {
  const trimmed = url.trim();
  if (/[?#]/.test(trimmed)) {
    // The path of every request would become part of the query or the fragment.
    throw new TypeError(`the address of a node cannot contain ? or #: ${trimmed}`);
  }
  const whole = trimmed.includes("://") ? trimmed : `http://${trimmed}`;
  const match = urlPattern.exec(whole);
  if (match === null || Number(match[1] ?? 0) > 65_535) {
    const shown = trimmed.replace(/(:\/\/|^)[^/]*@/, "$1");
    throw new TypeError(`${shown} is not the address of a node: write [https://]host:port[/path]`);
  }
  return whole.replace(/^https?/i, (scheme) => scheme.toLowerCase()).replace(/\/+$/, "");
}
