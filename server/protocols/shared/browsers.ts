import type { IncomingMessage, ServerResponse } from "node:http";
import { isIP } from "node:net";
import { hostname } from "node:os";
import { type ErrorCode, ServiceError } from "../../base/api/errors.ts";
import type { Config } from "../../base/config/config.ts";

/** Headers that keep browsers from treating a stored value as a page or script of this origin. */
export const inertHeaders: readonly string[] = [
  "X-Content-Type-Options",
  "nosniff",
  "Content-Security-Policy",
  "sandbox; default-src 'none'",
  "Cross-Origin-Resource-Policy",
  "same-origin",
];

/** Browsers play sound and video in a page of their own, which loads the value again. */
const mediaHeaders = inertHeaders.with(
  inertHeaders.indexOf("Content-Security-Policy") + 1,
  "sandbox allow-same-origin; default-src 'none'; media-src 'self'",
);
/** Browsers use the last type of a list, and show types that end in `+xml` as documents. */
const mediaType = /^(audio|video)\/[\w.-]+(;[^,]*)?$/;

/** Returns the `inertHeaders` for a stored value. They let a browser play sound and video. */
export function inertHeadersFor(contentType: string): readonly string[] {
  return mediaType.test(contentType) ? mediaHeaders : inertHeaders;
}

const safeMethods = new Set(["GET", "HEAD", "OPTIONS"]);
const preflightMaxAgeSeconds = 600;

/**
 * Prevents web pages from using this node through the browser of a person who visits them.
 *
 * - A page of another origin can send simple requests to the node. Browsers mark such requests with
 *   `Sec-Fetch-Site` or `Origin`, so the filter can refuse them.
 * - An attacker can make a domain name point to this node's address (DNS rebinding). For the
 *   browser, a page under that name then has the same origin as the node. But its requests have
 *   that name in `Host`, so the filter can refuse them.
 *
 * Clients that are not browsers send only `Host`.
 */
export class BrowserFilter {
  /** Names of this node, without ports. `.example.com` includes subdomains; `*` is every name. */
  readonly #names: readonly string[];
  readonly #origins: ReadonlySet<string>;
  readonly #onRefused: (code: ErrorCode) => void;
  /** The last `Host` that was a name of this node. Most clients use the same one. */
  #knownHost: string | null = null;

  constructor(config: Config, onRefused: (code: ErrorCode) => void) {
    const own = [
      "localhost",
      ".localhost",
      hostname(),
      config.httpHost,
      config.httpAdvertise ?? "",
    ];
    this.#names = [...own.map(nameOf), ...config.httpAllowedHosts];
    this.#origins = config.httpAllowedOrigins;
    this.#onRefused = onRefused;
  }

  /** Returns an error if the request must not be served, otherwise null. */
  refusal({
    method = "",
    headers,
  }: Pick<IncomingMessage, "method" | "headers">): ServiceError | null {
    const { host, origin } = headers;
    if (host !== undefined && host !== this.#knownHost && !this.#isOwnName(host)) {
      return this.#refuse(
        "unknown_host",
        `this node is not called ${host}; call it by its address, or add the name to --http-allowed-hosts`,
      );
    }
    if (safeMethods.has(method) || this.#isTrusted(origin)) {
      return null;
    }
    // Older browsers send only `Origin`, and so do all browsers for pages without TLS.
    const site = headers["sec-fetch-site"];
    const isForeign =
      site === undefined
        ? origin !== undefined && origin.replace(/^https?:\/\//, "") !== host
        : site !== "same-origin" && site !== "none";
    return isForeign
      ? this.#refuse(
          "foreign_origin",
          `pages of ${origin ?? "other sites"} may not change anything here; trusted ones belong into --http-allowed-origins`,
        )
      : null;
  }

  /**
   * Adds the headers that allow a page of a trusted origin to read the answer (CORS). Returns true
   * if the request was a preflight request, which is then already answered.
   */
  admitTrustedPage({ method, headers }: IncomingMessage, response: ServerResponse): boolean {
    const { origin } = headers;
    if (origin === undefined || !this.#isTrusted(origin)) {
      return false;
    }
    response.setHeader("Access-Control-Allow-Origin", origin);
    response.setHeader("Vary", "Origin");
    const wantedMethod = headers["access-control-request-method"];
    if (method !== "OPTIONS" || wantedMethod === undefined) {
      response.setHeader("Access-Control-Expose-Headers", "*");
      return false;
    }
    response.setHeader("Access-Control-Allow-Methods", wantedMethod);
    response.setHeader(
      "Access-Control-Allow-Headers",
      headers["access-control-request-headers"] ?? "",
    );
    response.setHeader("Access-Control-Max-Age", preflightMaxAgeSeconds);
    response.writeHead(204).end();
    return true;
  }

  #isOwnName(host: string): boolean {
    const name = nameOf(host);
    // An IP address in `Host` is always safe, because DNS rebinding needs a name.
    const isAddress = isIP(name) !== 0 || name.startsWith("[");
    const isOwn = isAddress || this.#names.some((own) => matches(own, name));
    if (isOwn) {
      this.#knownHost = host;
    }
    return isOwn;
  }

  #isTrusted(origin: string | undefined): boolean {
    return origin !== undefined && this.#origins.has(origin);
  }

  #refuse(code: ErrorCode, detail: string): ServiceError {
    this.#onRefused(code);
    return new ServiceError(code, detail);
  }
}

/** Returns the host of a `host:port`, in the form in which hosts are compared. */
function nameOf(host: string): string {
  return host.replace(/\.?(?::\d+)?$/, "").toLowerCase();
}

function matches(own: string, name: string): boolean {
  return own === "*" || own === name || (own.startsWith(".") && `.${name}`.endsWith(own));
}
