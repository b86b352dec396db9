import { hash } from "node:crypto";
import { join } from "node:path";
import { decodeJwt, decodeProtectedHeader, errors, type JWTPayload, jwtVerify } from "jose";
import type { IssuerFacts } from "../../../cluster/health/evidence.ts";
import { formatAddress } from "../../../cluster/transport/probe.ts";
import type { LoginRefusal, LoginVerifier } from "../access/logins.ts";
import type { Claims, Login } from "../api/principal.ts";
import { kubernetesIssuer, type LoginSettings } from "../config/login.ts";
import { blame, labelOf, WrongSetting } from "../config/paths.ts";
import type { Environment } from "../config/variables.ts";
import type { Log } from "../runtime/log.ts";
import {
  LoginIssuer,
  type IssuerSource,
  type IssuerKey,
  type FetchedKeys,
  readAuthorities,
} from "./issuer.ts";

const algorithms = "RS256 RS384 RS512 PS256 PS384 PS512 ES256 ES384 ES512 EdDSA Ed25519".split(" ");
const toleranceMs = 30_000;
/** Such a JWT fits into the headers of all ports. */
const tokenBytesMax = 14 * 1024;
const knownMax = 10_000;
const knownBytesMax = 16 * 2 ** 20;
/** Number of signatures that are checked at a time. They need the same threads as the disk. */
const lanes = 2;
/** Checks that may wait for a lane: all together, and those of one client. */
const checksMax = 1024;
const checksOfClientMax = 128;
/** JWTs without a key whose arrival is remembered. */
const keylessMax = 1024;
const dateMsMax = Date.UTC(9999, 0);

interface VerifierOptions {
  readonly log: Log;
  readonly wallClock: () => number;
  readonly onChecked: (result: "accepted" | LoginRefusal["cause"]) => void;
  readonly onFetched: (issuer: string, result: "ok" | "failed") => void;
}

/** Returns the verifier that the settings describe. It does not wait for any issuer. */
export async function openVerifier(
  settings: LoginSettings,
  env: Environment,
  options: VerifierOptions,
): Promise<JwtVerifier> {
  const { loginCaFile: caFile, loginKubernetesDir: folder } = settings;
  if (caFile !== null) {
    await readAuthorities(caFile).catch(blame("loginCaFile"));
  }
  const sources = [...settings.loginIssuer].map(([name, url]): IssuerSource => ({
    name,
    url,
    caFile,
    tokenFile: null,
  }));
  if (settings.loginKubernetes) {
    const url = settings.loginKubernetesUrl ?? apiServerOf(env);
    const files = { caFile: join(folder, "ca.crt"), tokenFile: join(folder, "token") };
    sources.push({ name: kubernetesIssuer, url, ...files });
  }
  return new JwtVerifier(sources, settings.loginAudience ?? "", options);
}

function apiServerOf({
  KUBERNETES_SERVICE_HOST: host,
  KUBERNETES_SERVICE_PORT: port,
}: Environment) {
  if (!host || !port) {
    const advice = "this node runs in no pod, so it needs --login-kubernetes-url";
    throw new WrongSetting(`${labelOf("loginKubernetes")}: ${advice}`);
  }
  return `https://${formatAddress(host, Number(port))}`;
}

/** Verifies JWTs with the keys of their issuers, and remembers the accepted ones. */
export class JwtVerifier implements LoginVerifier {
  readonly names: readonly string[];
  readonly #issuers: readonly LoginIssuer[];
  readonly #audiences: string[];
  readonly #options: VerifierOptions;
  /** Accepted JWTs, oldest first. */
  readonly #known = new Map<string, Login>();
  #knownBytes = 0;
  /** Whether the keys were fetched since a JWT without a key first arrived, by its hash. */
  readonly #keyless = new Map<string, () => boolean>();
  /** Checks in progress by their JWTs, so that requests with the same JWT share one. */
  readonly #checks = new Map<string, Promise<Login | LoginRefusal>>();
  readonly #checksOfClient = new Map<string, number>();
  /** The last check of each lane. */
  readonly #lanes: Promise<unknown>[] = Array.from({ length: lanes }, () => Promise.resolve());
  /** For each cause, the second of its last line in the log, and the refusals without a line. */
  readonly #logged = new Map<string, { readonly second: number; omitted: number }>();

  /** `audience` has the audiences, separated by commas. */
  constructor(sources: readonly IssuerSource[], audience: string, options: VerifierOptions) {
    this.names = sources.map(({ name }) => name);
    this.#audiences = [...new Set(audience.split(","))].filter((it) => it !== "").sort();
    this.#options = options;
    this.#issuers = sources.map((source) => {
      const issuer = source.name;
      return new LoginIssuer(source, options.wallClock, (problem, before) => {
        options.onFetched(issuer, problem === null ? "ok" : "failed");
        if (problem !== null && problem !== before) {
          options.log.warn({ issuer, problem }, "cannot fetch the keys of an issuer");
        } else if (problem === null && before !== null) {
          options.log.info({ issuer }, "fetched the keys of an issuer again");
        }
      });
    });
  }

  /** Begins the fetches that are due. */
  tick(): void {
    this.#issuers.forEach((issuer) => issuer.tick());
  }

  /** Returns the state of each issuer, for the findings. */
  facts(): readonly IssuerFacts[] {
    return this.#issuers.map(({ source: { name, url, tokenFile }, failure, keys }) => ({
      name,
      // Each node may use another address of the same API server.
      terms: `${tokenFile === null ? `${name}=${url}` : name} for ${this.#audiences.join()}`,
      failure: failure ?? "",
      hasKeys: keys !== null,
    }));
  }

  known(token: string): Login | undefined {
    return this.#known.get(token);
  }

  async verify(token: string, client: string): Promise<Login | LoginRefusal> {
    const head = headOf(token);
    if ("cause" in head) {
      return head;
    }
    const { iss, kid } = head;
    // Only a fetch can tell whether Kubernetes has a new name.
    const mayBeNamed = ({ iss: name, source, keys }: LoginIssuer) =>
      name === null ||
      (source.tokenFile !== null && keys?.all.some((key) => key.kid === kid) === true);
    const issuer = this.#issuers.find((it) => it.isNamed(iss)) ?? this.#issuers.find(mayBeNamed);
    const detail = `no issuer is ${JSON.stringify(iss.slice(0, 200))}`;
    if (issuer === undefined) {
      return { cause: "issuer", detail };
    }
    const candidates = () => (issuer.isNamed(iss) ? keysOf(issuer.keys, kid) : []);
    const before = issuer.keys;
    const isFetchedSince = candidates().length === 0 ? this.#arrivalOf(token, issuer) : null;
    if (isFetchedSince !== null) {
      await issuer.ask("key");
    }
    const { keys, source, failure } = issuer;
    const tried = candidates();
    if (tried.length === 0) {
      if (keys === null || isFetchedSince?.() !== true) {
        const why = failure ?? "its key is not fetched yet";
        return { cause: "no_keys", issuer: source.name, detail: why };
      }
      return issuer.isNamed(iss)
        ? { cause: "key", issuer: source.name, detail: "the issuer does not publish its key" }
        : { cause: "issuer", detail };
    }
    const check = (some: readonly IssuerKey[]) =>
      this.#inLane(token, client, () => this.#check(token, issuer, some));
    const result = await check(tried);
    if (!("cause" in result && result.cause === "signature" && keys === before)) {
      return result;
    }
    // Some issuers give a new key the old `kid`, or none.
    await issuer.ask("signature");
    const added = candidates().filter((key) => tried.every(({ number }) => number !== key.number));
    return added.length === 0 ? result : check(added);
  }

  accept(token: string, login: Login): void {
    if (!this.#known.has(token)) {
      this.#options.onChecked("accepted");
      this.#knownBytes += token.length;
    }
    // The token is a slice of its header, and would keep all of it in memory.
    this.#known.set(Buffer.from(token).toString(), login);
    const nowMs = this.#options.wallClock();
    for (const [oldest, { validUntilMs }] of this.#known) {
      const fits = this.#known.size <= knownMax && this.#knownBytes <= knownBytesMax;
      if (fits && validUntilMs > nowMs) {
        break;
      }
      this.#known.delete(oldest);
      this.#knownBytes -= oldest.length;
    }
  }

  refuse(refusal: LoginRefusal, client: string): void {
    const { log, wallClock, onChecked } = this.#options;
    onChecked(refusal.cause);
    const second = Math.floor(wallClock() / 1000);
    const last = this.#logged.get(refusal.cause);
    if (last?.second === second) {
      last.omitted += 1;
      return;
    }
    this.#logged.set(refusal.cause, { second, omitted: 0 });
    const omitted = last?.omitted ? { omitted: last.omitted } : {};
    log.warn({ ...refusal, client, ...omitted }, "refused a JWT");
  }

  /**
   * Returns a function that tells whether the keys were fetched since a JWT first arrived. So a
   * client that repeats a wrong JWT gets its final refusal, even if others cause all fetches.
   */
  #arrivalOf(token: string, issuer: LoginIssuer): () => boolean {
    const name = `${issuer.source.name} ${hash("sha256", token, "base64")}`;
    const isFetchedSince = this.#keyless.get(name) ?? issuer.markNow();
    this.#keyless.set(name, isFetchedSince);
    if (this.#keyless.size > keylessMax) {
      this.#keyless.delete(this.#keyless.keys().next().value ?? name);
    }
    return isFetchedSince;
  }

  /** Runs a check when a lane is free. One client cannot take all places in the queue. */
  #inLane(token: string, client: string, check: () => Promise<Login | LoginRefusal>) {
    const running = this.#checks.get(token);
    const own = this.#checksOfClient.get(client) ?? 0;
    if (running !== undefined || own >= checksOfClientMax || this.#checks.size >= checksMax) {
      return running ?? ({ cause: "busy", detail: "too many JWTs wait for a check" } as const);
    }
    const checked = Promise.resolve(this.#lanes.shift())
      .then(check)
      .finally(() => {
        const left = (this.#checksOfClient.get(client) ?? 1) - 1;
        this.#checks.delete(token);
        this.#checksOfClient.set(client, left);
        if (left === 0) {
          this.#checksOfClient.delete(client);
        }
      });
    this.#lanes.push(checked);
    this.#checks.set(token, checked);
    this.#checksOfClient.set(client, own + 1);
    return checked;
  }

  /** Returns the result for the key that has signed a JWT, if any has. Never rejects. */
  async #check(token: string, issuer: LoginIssuer, [first, ...others]: readonly IssuerKey[]) {
    let result = await this.#checkWith(token, issuer, first as IssuerKey);
    for (const key of others) {
      if ("cause" in result && result.cause === "signature") {
        result = await this.#checkWith(token, issuer, key);
      }
    }
    return result;
  }

  async #checkWith(
    token: string,
    signer: LoginIssuer,
    key: IssuerKey,
  ): Promise<Login | LoginRefusal> {
    const issuer = signer.source.name;
    const isSigned = signer.follow(key);
    try {
      const { payload } = await jwtVerify(token, ({ alg }) => key.forHeader({ alg }), {
        algorithms,
        audience: this.#audiences,
        requiredClaims: ["exp"],
        clockTolerance: toleranceMs / 1000,
        currentDate: new Date(this.#options.wallClock()),
      });
      const expiresAtMs = Math.min(1000 * Math.floor(payload.exp ?? 0), dateMsMax);
      const times = { expiresAtMs, validUntilMs: expiresAtMs + toleranceMs };
      const twin = this.#issuers.find((it) => it !== signer && it.isNamed(payload.iss ?? ""));
      const names = { issuer, alias: twin?.source.name, subject: subjectOf(payload) };
      return { ...names, claims: claimsOf(payload), isSigned, ...times };
    } catch (error) {
      return { ...this.#refusalOf(error), issuer };
    }
  }

  /** Does not pass the error on, because that may contain parts of the JWT. */
  #refusalOf(error: unknown): LoginRefusal {
    if (!(error instanceof errors.JWTClaimValidationFailed || error instanceof errors.JWTExpired)) {
      const code = error instanceof errors.JOSEError ? error.code : "unusable key";
      return { cause: "signature", detail: `its signature is not valid (${code})` };
    }
    const { claim, reason, payload } = error;
    const subject = subjectOf(payload);
    if (claim === "aud") {
      const detail = `its claim aud lacks ${this.#audiences.join(" or ")}`;
      return { cause: "audience", subject, detail };
    }
    const late = claim === "exp" ? "it has expired" : "it is not valid yet";
    const detail = reason === "check_failed" ? late : `its claim ${claim} is ${reason}`;
    return { cause: "time", subject, detail };
  }
}

/** Returns the keys that may have signed a JWT. Both the JWT and a key may lack a `kid`. */
function keysOf(keys: FetchedKeys | null, kid: unknown): readonly IssuerKey[] {
  const fits = (key: IssuerKey) => kid === undefined || key.kid === undefined || key.kid === kid;
  return keys?.all.filter(fits) ?? [];
}

/** Returns the fields that lead to the key of a JWT. They are not verified. */
function headOf(token: string): LoginRefusal | { iss: string; kid: unknown } {
  if (token.length > tokenBytesMax) {
    return { cause: "malformed", detail: `it exceeds ${tokenBytesMax / 1024} KiB` };
  }
  // Decoders skip white space, so one JWT could otherwise fill the memory of accepted ones.
  if (/[^\w.-]/.test(token)) {
    return { cause: "malformed", detail: "it has characters that no JWT has" };
  }
  try {
    const { alg = "", kid } = decodeProtectedHeader(token);
    const { iss } = decodeJwt(token);
    return algorithms.includes(alg)
      ? { iss: typeof iss === "string" ? iss : "", kid }
      : { cause: "algorithm", detail: "it is not signed with an asymmetric algorithm" };
  } catch {
    return { cause: "malformed", detail: "it is not a signed JWT" };
  }
}

function subjectOf({ sub }: JWTPayload): string | null {
  return typeof sub === "string" ? sub.slice(0, 512) : null;
}

function claimsOf(payload: object): Claims {
  // The text of any other number may differ from the one that the issuer has written.
  const isExact = (it: unknown) =>
    typeof it === "string" || typeof it === "boolean" || Number.isSafeInteger(it);
  const claims: Claims = new Map();
  for (const [name, value] of Object.entries(payload)) {
    if (Array.isArray(value)) {
      claims.set(name, new Set(value.filter(isExact).map(String)));
    } else if (isExact(value)) {
      claims.set(name, String(value));
    } else if (typeof value === "object" && value !== null) {
      claims.set(name, claimsOf(value as object));
    }
  }
  return claims;
}
