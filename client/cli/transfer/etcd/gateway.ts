import { X509Certificate } from "node:crypto";
import { checkServerIdentity, type PeerCertificate } from "node:tls";
import { connectionFault } from "../../../../cluster/diagnosis/connection.ts";
import { limit } from "../../../base/time.ts";
import { reasonOf } from "../../../connection/failed-attempt.ts";
import type { Document } from "../../../connection/http/wire.ts";
import { NodeTransport } from "../../../connection/transport/node-transport.ts";
import {
  ConnectError,
  TlsError,
  type TlsOptions,
} from "../../../connection/transport/transport.ts";
import { Exit, exitCodes } from "../../base/failure.ts";
import { UsageError, type Input } from "../../base/input.ts";
import { readPassword, readPem } from "../../connect/credentials.ts";

/** Says that an answer is above `answerBytesMax`. A smaller page may succeed. */
export class AnswerTooLarge extends Error {
  override readonly name = "AnswerTooLarge";
}

const answerBytesMax = 64 * 1024 * 1024;
const defaultTimeoutMs = 60_000;

const tlsSettings = { caSetting: "--etcd-ca", certificateSetting: "--etcd-cert and --etcd-key" };

const useAccount = "Give a user that may read all keys, with --etcd-user and --etcd-password.";
const onlyForServers =
  "The certificate of etcd itself (--cert-file) lacks the usage clientAuth, which its gateway needs to call etcd. Give etcd a certificate with both usages, or --client-cert-file, or import a snapshot.";
const refusedGateway =
  "etcd has accepted your certificate, but may refuse its own gateway. That calls etcd with --client-cert-file or --cert-file, which must pass --trusted-ca-file and --client-cert-allowed-hostname. See the log of etcd, or import a snapshot.";
/** Advice for the errors of etcd, by a part of their text. */
const advice: readonly (readonly [RegExp, string])[] = [
  [
    /has been compacted/,
    "etcd has compacted the revision that was being copied. Stop the programs that compact it, or let it keep more history.",
  ],
  [/user name is empty|permission denied|etcdserver: authentication failed/, useAccount],
  [/authentication is not enabled/, "Leave out --etcd-user."],
  [
    /CommonName/,
    "With authentication on, the gateway of etcd needs a client certificate without a common name, and --etcd-user.",
  ],
];

/** Calls a running etcd through its JSON gateway. Its errors name etcd, and say what to do. */
export class EtcdGateway {
  /** Names this etcd in messages. */
  readonly name: string;
  readonly #origin: string;
  readonly #tls: TlsOptions;
  readonly #transport: NodeTransport;
  readonly #account: { readonly name: string; readonly password: string } | null;
  readonly #timeoutMs: number;
  readonly #signal: AbortSignal;
  #token: Promise<string> | null = null;
  #isOnlyForServers = false;
  #hasWorked = false;

  /** Takes the address and the credentials from the options of `import`. */
  constructor(input: Input, signal: AbortSignal) {
    const [ca, cert, key] = ["etcdCa", "etcdCert", "etcdKey"].map((name) => input.text(name));
    if ((cert === undefined) !== (key === undefined)) {
      throw new UsageError("--etcd-cert and --etcd-key work only together");
    }
    this.#origin = originOf(input.text("fromEtcd") ?? "", (ca ?? cert) !== undefined);
    this.name = `etcd at ${this.#origin}`;
    this.#account = accountOf(input);
    this.#tls = {
      ca: readPem(ca, "certificate"),
      cert: readPem(cert, "certificate"),
      key: readPem(key, "private key"),
    };
    const observed = {
      ...this.#tls,
      checkServerIdentity: (host: string, peer: PeerCertificate): Error | undefined => {
        this.#isOnlyForServers = peer.ext_key_usage?.includes(clientAuth) === false;
        return checkServerIdentity(host, peer);
      },
    };
    this.#transport = new NodeTransport(observed, tlsSettings);
    this.#timeoutMs = input.duration("timeout") ?? defaultTimeoutMs;
    this.#signal = signal;
  }

  /** Calls a method such as `kv/range`. Authenticates again if the token has expired. */
  async call(method: string, request: object): Promise<Document> {
    const token = (this.#token ??= this.#authenticate());
    let answer = await this.#post(method, request, await token);
    if (answer.status === 401 && this.#account !== null) {
      this.#token = this.#token === token ? this.#authenticate() : this.#token;
      answer = await this.#post(method, request, await this.#token);
    }
    return this.#documentOf(answer);
  }

  close(): void {
    this.#transport.close();
  }

  async #authenticate(): Promise<string> {
    return this.#account === null
      ? ""
      : String(this.#documentOf(await this.#post("auth/authenticate", this.#account, ""))["token"]);
  }

  async #post(method: string, request: object, token: string): Promise<Answer> {
    const time = limit(this.#timeoutMs, [this.#signal]);
    const headers = { "content-type": "application/json", ...(token && { authorization: token }) };
    const [url, body] = [`${this.#origin}/v3/${method}`, Buffer.from(JSON.stringify(request))];
    try {
      const answer = await this.#transport.send(
        { method: "POST", url, headers, body },
        time.signal,
      );
      const chunks: Uint8Array[] = [];
      let bytes = 0;
      for await (const chunk of answer.chunks()) {
        if ((bytes += chunk.length) > answerBytesMax) {
          throw new AnswerTooLarge(
            `${this.name} has sent more than ${answerBytesMax} bytes at once`,
          );
        }
        chunks.push(chunk);
      }
      return { status: answer.status, text: Buffer.concat(chunks).toString() };
    } catch (error) {
      this.#signal.throwIfAborted();
      throw error instanceof AnswerTooLarge
        ? error
        : this.#noAnswerError(error, time.signal.aborted);
    } finally {
      time.end();
    }
  }

  #noAnswerError(error: unknown, isLate: boolean): Exit {
    const what = error instanceof ConnectError ? "cannot be reached" : "has not answered";
    const text = isLate
      ? `has not answered within ${this.#timeoutMs} ms\nCheck the address, or give it more time with --timeout.`
      : `${what}: ${this.#explain(error) ?? `${reasonOf(error).trim()}\nCheck the address.`}`;
    return new Exit(exitCodes.unavailable, `${this.name} ${text}`);
  }

  /** Returns the cause of a failed connection with advice, or null if it is not a known one. */
  #explain(error: unknown): string | null {
    const { cert } = this.#tls;
    const settings = { ...tlsSettings, url: this.#origin, hasCertificate: cert !== undefined };
    const fault = error instanceof TlsError ? null : connectionFault(error, settings);
    const text = fault === null ? null : `${fault.cause}. ${fault.advice}`;
    const whole = error instanceof TlsError ? error.message : text;
    // etcd gives the same answer for all faults of a client certificate.
    const mayBeClientCertificate =
      cert !== undefined && whole?.includes("client certificate") === true;
    return mayBeClientCertificate ? [whole, ...flawsOf(cert)].join("\n") : whole;
  }

  /**
   * Returns advice if the gateway may be unavailable because etcd refuses it as a client. The words
   * of that failure depend on a race, and other failures have them too.
   */
  #gatewayRefusal(code: unknown, reply: string): string | null {
    const isPossible = code === 14 && this.#tls.cert !== undefined && !this.#hasWorked;
    if (!isPossible || /^etcdserver:|dialing/.test(reply)) {
      return null;
    }
    return this.#isOnlyForServers ? onlyForServers : refusedGateway;
  }

  #documentOf({ status, text }: Answer): Document {
    const document = parse(text);
    if (status === 200 && document?.["header"] !== undefined) {
      this.#hasWorked = true;
      return document;
    }
    const reply = String(document?.["message"] ?? document?.["error"] ?? text)
      .replace(/\p{Cc}+/gu, " ")
      .slice(0, 200)
      .trim();
    const isOther = status === 200 || status === 404 || status === 405;
    const next = isOther
      ? "Give the client address of etcd 3.4 or later, with its JSON gateway on (--enable-grpc-gateway)."
      : (this.#gatewayRefusal(document?.["code"], reply) ??
        advice.find(([pattern]) => pattern.test(reply))?.[1] ??
        this.#explain(text));
    const lines = [`${this.name} has answered ${status}: ${reply}`, ...(next ? [next] : [])];
    throw new Exit(status >= 503 ? exitCodes.unavailable : exitCodes.error, lines.join("\n"));
  }
}

const clientAuth = "1.3.6.1.5.5.7.3.2";

/** Returns the faults that a client certificate shows by itself. */
function flawsOf(pem: string): readonly string[] {
  const { validFrom, validTo, keyUsage } = new X509Certificate(pem);
  const flaws = [
    [Date.parse(validTo) < Date.now(), `has expired on ${validTo}`],
    [Date.parse(validFrom) > Date.now(), `is not valid before ${validFrom}`],
    [Array.isArray(keyUsage) && !keyUsage.includes(clientAuth), "lacks the usage clientAuth"],
  ] as const;
  return flaws.flatMap(([isTrue, flaw]) =>
    isTrue ? `The certificate in --etcd-cert ${flaw}.` : [],
  );
}

interface Answer {
  readonly status: number;
  readonly text: string;
}

function parse(text: string): Document | null {
  try {
    return JSON.parse(text) as Document | null;
  } catch {
    return null;
  }
}

function originOf(address: string, hasTls: boolean): string {
  const text = address.includes("://") ? address : `${hasTls ? "https" : "http"}://${address}`;
  const url = URL.canParse(text) && !text.includes(",") ? new URL(text) : null;
  if (url === null || !/^https?:$/.test(url.protocol) || url.href !== `${url.origin}/`) {
    throw new UsageError("--from-etcd needs one address, such as host:2379 or https://host:2379");
  }
  if (hasTls && url.protocol === "http:") {
    throw new UsageError(`certificates need TLS, but ${url.origin} is without: write https://`);
  }
  return url.origin;
}

function accountOf(input: Input): { name: string; password: string } | null {
  const [name, given] = [input.text("etcdUser"), input.text("etcdPassword")];
  if (name === undefined) {
    if (given !== undefined) {
      throw new UsageError("--etcd-password needs --etcd-user");
    }
    return null;
  }
  const password = given?.startsWith("@")
    ? readPassword(given.slice(1))
    : (given ?? process.env["ETCDCTL_PASSWORD"]);
  if (password === undefined) {
    throw new UsageError("--etcd-user needs --etcd-password, or the variable ETCDCTL_PASSWORD");
  }
  return { name, password };
}
