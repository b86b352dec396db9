import { X509Certificate } from "node:crypto";
import { get } from "node:https";
import { createLocalJWKSet, type JWK } from "jose";
import { readText } from "../runtime/text-file.ts";
import { systemTimers } from "../runtime/timers.ts";

const refreshMs = 600_000;
/** Minimum time between two fetches for one cause, and maximum time after a failed fetch. */
const pauseMs = 30_000;
const keptMs = 86_400_000;
const fetchMs = 5000;
const documentBytesMax = 2 ** 20;
/** Maximum time for which a request waits for keys, and maximum number of such requests. */
const keyWaitMs = 2000;
const waitingMax = 1024;
const withoutDiscovery =
  "the API server publishes its keys only if its first --service-account-issuer is an https URL";

/** Where the keys of an issuer are fetched. */
export interface IssuerSource {
  /** The name that login rules use. */
  readonly name: string;
  readonly url: string;
  /** The file with the authorities of its certificate. Null for the public ones. */
  readonly caFile: string | null;
  /** For the API server of Kubernetes, the file with the token that it wants. Otherwise null. */
  readonly tokenFile: string | null;
}

/** A public key of an issuer. */
export interface IssuerKey {
  readonly kid: unknown;
  /** Identifies the key, whatever its `kid` is. */
  readonly number: string;
  /** Rejects if the key is not for signatures with the algorithm of a header. */
  readonly forHeader: ReturnType<typeof createLocalJWKSet>;
}

/** The result of a successful fetch. */
export interface FetchedKeys {
  readonly all: readonly IssuerKey[];
  /** The time of day at which the fetch began. */
  readonly atMs: number;
  /** The number of successful fetches up to this one. */
  readonly serial: number;
}

/** Keeps the public keys of one issuer up to date. */
export class LoginIssuer {
  readonly source: IssuerSource;
  /** The claim `iss` of its JWTs. For Kubernetes, it is null until the first successful fetch. */
  iss: string | null;
  /** The reason why the last fetch failed, or null. */
  failure: string | null = null;
  readonly #wallClock: () => number;
  readonly #onFetched: (failure: string | null, before: string | null) => void;
  /** Each `iss` that the discovery has named within a day, and when it last did. */
  readonly #namedAtMs = new Map<string, number>();
  #keys: FetchedKeys | null = null;
  #published: ReadonlySet<string> = new Set();
  #fetching: Promise<void> | null = null;
  #triedAtMs = -Infinity;
  /** Each cause has its own pause, so a damaged JWT does not delay the fetch of a new key. */
  readonly #askedAtMs = { key: -Infinity, signature: -Infinity };
  #failures = 0;
  #waiting = 0;

  constructor(
    source: IssuerSource,
    wallClock: () => number,
    onFetched: (failure: string | null, before: string | null) => void,
  ) {
    this.source = source;
    this.iss = source.tokenFile === null ? source.url : null;
    this.#wallClock = wallClock;
    this.#onFetched = onFetched;
  }

  /** The keys of the last successful fetch, or null if there was none within a day. */
  get keys(): FetchedKeys | null {
    return this.#keys !== null && this.#since(this.#keys.atMs) < keptMs ? this.#keys : null;
  }

  /**
   * Returns a function that tells whether the present keys were fetched after this call. Only such
   * keys can show that a JWT is not valid, because its `iat` may be set back or absent.
   */
  markNow(): () => boolean {
    const serial = this.#keys?.serial ?? 0;
    const nowMs = this.#wallClock();
    return () => this.#keys !== null && this.#keys.serial > serial && this.#keys.atMs >= nowMs;
  }

  /**
   * Returns whether JWTs of this issuer may have this `iss`. After a change of its name, Kubernetes
   * still accepts the old one, but its discovery has only the new one.
   */
  isNamed(iss: string): boolean {
    return iss === this.iss || this.#namedAtMs.has(iss);
  }

  /** Returns a function that tells whether the issuer still publishes this key. */
  follow({ number }: IssuerKey): () => boolean {
    return () => this.#published.has(number);
  }

  /** Begins a fetch if one is due. */
  tick(): void {
    const dueMs = this.#failures === 0 ? refreshMs : Math.min(pauseMs, 500 * 2 ** this.#failures);
    if (this.#since(this.#triedAtMs) >= dueMs) {
      this.#fetching ??= this.#fetch();
    }
  }

  /** Fetches the keys for a JWT that none of them fits, unless it did so lately. Waits briefly. */
  async ask(cause: "key" | "signature"): Promise<void> {
    if (this.#fetching === null && this.#since(this.#askedAtMs[cause]) >= pauseMs) {
      this.#askedAtMs[cause] = this.#wallClock();
      this.#fetching = this.#fetch();
    }
    const fetching = this.#fetching;
    if (fetching === null || this.#waiting >= waitingMax) {
      return;
    }
    // The wait counts until the fetch ends, because the fetch holds the callback.
    this.#waiting += 1;
    await new Promise<void>((resolve) => {
      const timer = systemTimers.after(keyWaitMs, resolve);
      void fetching.then(resolve).then(() => timer.cancel());
    });
  }

  /** A clock that was set back makes a fetch due, as one that was set forward does. */
  #since(atMs: number): number {
    return Math.abs(this.#wallClock() - atMs);
  }

  async #fetch(): Promise<void> {
    const atMs = this.#wallClock();
    const before = this.failure;
    try {
      const { iss, all } = await discover(this.source);
      this.#keys = { all, atMs, serial: (this.#keys?.serial ?? 0) + 1 };
      this.#published = new Set(all.map(({ number }) => number));
      for (const [name, namedAtMs] of this.#namedAtMs.set(iss, atMs)) {
        if (this.#since(namedAtMs) >= keptMs) {
          this.#namedAtMs.delete(name);
        }
      }
      this.iss = iss;
      this.failure = null;
      this.#failures = 0;
    } catch (error) {
      const { message, code } = error as NodeJS.ErrnoException;
      this.failure = (message || String(code)).slice(0, 300);
      this.#failures += 1;
    }
    this.#fetching = null;
    this.#waiting = 0;
    this.#triedAtMs = this.#wallClock();
    this.#onFetched(this.failure, before);
  }
}

/** Resolves to the certificates in a file. OpenSSL would skip whatever it cannot read. */
export async function readAuthorities(path: string): Promise<string> {
  const pem = /-----BEGIN (?:TRUSTED )?CERTIFICATE-----[^-]+-----END [A-Z ]+-----/g;
  const blocks = (await readText(path)).replace(/\s*[\r\n]\s*/g, "\n").match(pem);
  if (blocks === null) {
    throw new Error(`${path} has no certificate in the format PEM`);
  }
  try {
    return blocks.map((block) => new X509Certificate(block).toString()).join("");
  } catch (cause) {
    throw new Error(`${path} has a damaged certificate`, { cause });
  }
}

/** Each key has a set of its own, because `jose` refuses to choose among several that fit. */
function keyOf(jwk: JWK): IssuerKey {
  // Web Crypto refuses a public key with any other operation, although RFC 7517 allows that.
  const verifies = Array.isArray(jwk.key_ops) && jwk.key_ops.includes("verify");
  const forHeader = createLocalJWKSet({ keys: [verifies ? { ...jwk, key_ops: ["verify"] } : jwk] });
  return { kid: jwk.kid, number: String(jwk.n ?? jwk.x), forHeader };
}

async function discover({ url, caFile, tokenFile }: IssuerSource) {
  // Kubernetes replaces both files while the pod runs.
  const ca = caFile === null ? undefined : await readAuthorities(caFile);
  const token = tokenFile === null ? null : (await readText(tokenFile)).trim();
  const base = url.replace(/\/$/, "");
  const document = await getJson(`${base}/.well-known/openid-configuration`, ca, token);
  const iss = document["issuer"];
  if (typeof iss !== "string" || (token === null && iss !== url)) {
    throw new Error(`its discovery document names the issuer ${JSON.stringify(iss)}, not ${url}`);
  }
  // The address in the document of Kubernetes may be a public one, which must not get the token.
  const address = token === null ? document["jwks_uri"] : `${base}/openid/v1/jwks`;
  if (typeof address !== "string" || !address.startsWith("https://")) {
    throw new Error("its discovery document has no jwks_uri with https");
  }
  const { keys } = await getJson(address, ca, token);
  const all = Array.isArray(keys) ? keys.filter(isJwk).map(keyOf) : [];
  if (all.length === 0) {
    throw new Error(`${address} has no keys`);
  }
  return { iss, all };
}

function isJwk(entry: unknown): entry is JWK {
  return typeof entry === "object" && entry !== null && !Array.isArray(entry);
}

/** Resolves to a JSON object. Follows no redirect, and limits the size and the time. */
function getJson(url: string, ca: string | undefined, token: string | null) {
  const signal = AbortSignal.timeout(fetchMs);
  const headers = {
    connection: "close",
    "user-agent": "flotilla",
    ...(token !== null && { authorization: `Bearer ${token}` }),
  };
  // The given authority is trusted even if it is an intermediate one.
  const trust = { ca, allowPartialTrustChain: ca !== undefined };
  // Clusters exempt their API server from a proxy with a range in NO_PROXY, which Node.js ignores.
  const agent = token === null ? undefined : false;
  return new Promise<Readonly<Record<string, unknown>>>((resolve, reject) => {
    const fail = (reason: string): void => {
      reject(new Error(`${url}: ${signal.aborted ? `no answer in ${fetchMs / 1000} s` : reason}`));
      request.destroy();
    };
    const setting = token === null ? "--login-ca-file" : "--login-kubernetes-dir";
    const onError = ({ message, code = "" }: NodeJS.ErrnoException) =>
      // Node.js would advise a flag of its own.
      /SELF_SIGNED|UNABLE_TO_(GET_ISSUER|VERIFY_LEAF)/.test(code)
        ? fail(`${message.split(";")[0]}; check the authorities of ${setting}`)
        : fail(message || code);
    // A request ignores its signal during a handshake through a proxy.
    signal.addEventListener("abort", () => fail(""));
    const request = get(url, { ...trust, agent, headers, signal }, (response) => {
      const chunks: Buffer[] = [];
      let bytes = 0;
      response.on("error", onError).on("data", (chunk: Buffer) => {
        chunks.push(chunk);
        bytes += chunk.length;
        if (bytes > documentBytesMax) {
          fail("the answer exceeds 1 MiB");
        }
      });
      response.on("end", () => {
        try {
          resolve({ ...(JSON.parse(new TextDecoder().decode(Buffer.concat(chunks))) as object) });
        } catch {
          fail("the answer is not JSON");
        }
      });
      if (response.statusCode === 404 && token !== null) {
        fail(`status 404; ${withoutDiscovery}`);
      } else if (response.statusCode !== 200) {
        fail(`status ${response.statusCode}`);
      }
    });
    // A silent issuer must not delay the end of the process.
    request.on("error", onError).on("socket", (socket) => socket.unref());
  });
}
