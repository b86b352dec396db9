import type { LookupAddress } from "node:dns";
import type { Agent, ClientRequest, IncomingMessage, RequestOptions } from "node:http";
import type { LookupFunction, Socket } from "node:net";
import {
  connectionFault,
  errorsIn,
  isError,
  tlsExpected,
  type ConnectionFault,
  type ConnectionSettings,
} from "../../../cluster/diagnosis/connection.ts";
import { after, now, sleep } from "../../base/time.ts";
import { answerNames } from "../http/wire.ts";
import {
  ConnectError,
  TlsError,
  type Hash,
  type HttpAnswer,
  type HttpRequest,
  type RequestHead,
  type TlsOptions,
  type Transport,
  type UploadBody,
} from "./transport.ts";

/** Time after which a connection uses the previous addresses if a DNS lookup has not ended. */
const lookupWaitMs = 50;
const prepareMsMax = 6000;
/** Deno permits a host by its name, and would refuse both the lookup and its addresses. */
const looksUpNames = !("Deno" in globalThis);
/** Time after which an upload begins without `100 Continue`, which some proxies do not send. */
const continueMs = 2000;
/**
 * Time for which an idle connection is kept. A NAT may drop it without notice, and only a timeout
 * shows that. So uploads and requests with long timeouts have their own pool of recently used
 * connections.
 */
const idleMs = { usual: 4000, long: 1000 } as const;

/** The names under which the user has given the `TlsOptions`. */
type TlsSettings = Pick<ConnectionSettings, "caSetting" | "certificateSetting">;

const optionNames = { caSetting: "the option tls.ca", certificateSetting: "tls.cert and tls.key" };
const mayBeEmpty = new Set(["servername", "passphrase"]);

/**
 * Sends requests with `node:http`, which costs a third of the processor time of `fetch`, and starts
 * faster. Connections are kept open for later requests.
 */
export class NodeTransport implements Transport {
  readonly mayResend = false;
  readonly #tls: TlsOptions;
  readonly #names = new HostNames();
  readonly #agents = new Map<string, Agent>();
  readonly #settings: TlsSettings;
  /** Whether the port of each origin speaks only TLS, if that is known or being probed. */
  readonly #probes = new Map<string, Promise<boolean>>();
  /** For each connection, the time of its latest answer. */
  readonly #lastAnswers = new WeakMap<Socket, number>();
  #hasAnswers = false;

  constructor(tls: TlsOptions = {}, settings: TlsSettings = optionNames) {
    // A member without a value would replace the default of Node.js. An empty `servername` turns
    // SNI off, and an empty `passphrase` is a password.
    const members = Object.entries({ ...tls }).filter(
      ([name, value]) => (value ?? "") !== "" || (value === "" && mayBeEmpty.has(name)),
    );
    this.#tls = Object.fromEntries(members) as TlsOptions;
    this.#settings = settings;
  }

  async send(request: HttpRequest, signal: AbortSignal): Promise<HttpAnswer> {
    const { body } = request;
    const headers =
      body === null ? request.headers : { ...request.headers, "content-length": `${body.length}` };
    return this.#exchange({ ...request, headers }, signal, (sending) =>
      sending.end(body ?? undefined),
    );
  }

  /** Sends the body only after the node has accepted the headers, so a refusal costs nothing. */
  async upload(
    { url, headers: own }: RequestHead,
    body: UploadBody,
    signal: AbortSignal,
  ): Promise<HttpAnswer> {
    const length = body.sizeBytes === null ? {} : { "content-length": `${body.sizeBytes}` };
    const headers = { ...own, ...length, expect: "100-continue" };
    return this.#exchange({ method: "PUT", url, headers, mayTakeLong: true }, signal, (sending) => {
      writeBody(sending, body).catch((error: Error) => sending.destroy(error));
    });
  }

  sha256(): Hash {
    return process.getBuiltinModule("node:crypto").createHash("sha256");
  }

  #exchange(
    request: Omit<HttpRequest, "body">,
    signal: AbortSignal,
    sendBody: (sending: ClientRequest) => void,
  ): Promise<HttpAnswer> {
    signal.throwIfAborted();
    const url = new URL(request.url);
    const { method, headers } = request;
    const agent = this.#agentOf(url, request.mayTakeLong === true ? "long" : "usual");
    const options: RequestOptions = { method, agent, headers };
    const startMs = now();
    /** Whether a server may have got the request, even if it refuses the settings of TLS. */
    let wasAccepted = false;
    return new Promise<HttpAnswer>((resolve, reject) => {
      const { request: send } = moduleOf(url);
      let answer: IncomingMessage | null = null;
      const sending = send(url, options, (message) => {
        answer = message;
        this.#hasAnswers = true;
        this.#lastAnswers.set(message.socket, now());
        if (message.headers[answerNames.closed] === "true") {
          this.#dropConnections(message);
        }
        resolve(new NodeAnswer(message));
      });
      let isConnected = false;
      const fail = (error: Error): void => {
        const isUnwanted = signal.aborted && Object(signal.reason).name !== "TimeoutError";
        if (wasAccepted && answer === null && !isUnwanted) {
          this.dropIdle(startMs);
        }
        // Node.js sends nothing before the connection is complete.
        reject(isConnected ? error : new ConnectError(messageOf(error), { cause: error }));
      };
      const destroy = (error: Error): void => {
        fail(error);
        sending.destroy(error);
      };
      // The option `signal` of Node.js would also destroy the connection of a complete answer. The
      // error then has no listener, and ends the process.
      const abort = (): void => {
        if (answer?.complete !== true) {
          destroy(errorOf(signal.reason));
        }
      };
      signal.addEventListener("abort", abort);
      sending.on("close", () => signal.removeEventListener("abort", abort));
      sending.on("error", fail).on("socket", (socket) => {
        if (wasAccepted) {
          // Deno would send the request again on this second connection.
          destroy(new Error("the connection has closed before the answer"));
        } else if (sending.reusedSocket) {
          isConnected = wasAccepted = true;
        } else if (!socket.connecting && !socket.destroyed) {
          // Bun before 1.5 only pretends to have a socket, so the request may leave at any time.
          isConnected = true;
        } else {
          request.onConnecting?.(true);
          socket.once(url.protocol === "https:" ? "secureConnect" : "connect", () => {
            isConnected = true;
            request.onConnecting?.(false);
          });
        }
      });
      sendBody(sending);
    }).catch(async (error: unknown) => {
      throw wasAccepted || signal.aborted ? error : await this.#explained(error, url);
    });
  }

  /**
   * Returns a `TlsError` if that is the cause of the error of a new connection. With TLS 1.3, a
   * server refuses the client's certificate only after the client has sent its request.
   */
  async #explained(error: unknown, url: URL): Promise<unknown> {
    const hasCertificate = this.#tls.cert !== undefined;
    const settings = { ...this.#settings, url: url.href, hasCertificate };
    let fault = connectionFault(error, settings) ?? pemFault(error, this.#settings);
    const isClosed = /^(ECONNRESET|EPIPE)$/.test(String(Reflect.get(Object(error), "code")));
    if (isClosed && url.protocol === "http:" && !this.#hasAnswers) {
      const probe = this.#probes.get(url.origin) ?? speaksOnlyTls(url);
      this.#probes.set(url.origin, probe);
      if (await probe) {
        // The port may lose its TLS later.
        this.#probes.delete(url.origin);
        fault = tlsExpected;
      }
    }
    if (fault?.isPermanent !== true) {
      return error;
    }
    const { ca } = this.#tls;
    const note =
      typeof ca === "string" && !/^-----BEGIN [A-Z\d ]+-----$/m.test(ca)
        ? ` The value of ${this.#settings.caSetting} is not PEM text with line ends.`
        : "";
    return new TlsError(`${fault.cause}. ${fault.advice}${note}`, { cause: error });
  }

  async prepare(url: string, signal: AbortSignal): Promise<void> {
    await (looksUpNames && this.#names.prepare(new URL(url).hostname, signal));
  }

  close(): void {
    for (const agent of this.#agents.values()) {
      agent.destroy();
    }
  }

  /** Drops the connections to a closed cluster, which a proxy in front of it would keep open. */
  #dropConnections(message: IncomingMessage): void {
    const { socket } = message;
    message.once("end", () => socket.destroy());
    this.dropIdle(Infinity);
  }

  dropIdle(sinceMs: number): void {
    [...this.#agents.values()]
      .flatMap((agent) => Object.values(agent.freeSockets).flatMap((sockets) => sockets ?? []))
      .filter((socket) => (this.#lastAnswers.get(socket) ?? 0) <= sinceMs)
      .forEach((socket) => socket.destroy());
  }

  #agentOf(url: URL, pool: keyof typeof idleMs): Agent {
    const name = url.protocol + pool;
    let agent = this.#agents.get(name);
    if (agent === undefined) {
      // The given authority is trusted even if it is an intermediate one.
      const trust = { allowPartialTrustChain: this.#tls.ca !== undefined };
      agent = new (moduleOf(url).Agent)({
        keepAlive: true,
        timeout: idleMs[pool],
        ...(looksUpNames && { lookup: this.#names.lookup }),
        ...trust,
        ...this.#tls,
      });
      if (url.protocol === "https:") {
        reportRefusedSettings(agent);
      }
      this.#agents.set(name, agent);
    }
    return agent;
  }
}

/** Node.js checks the settings of TLS when it begins a connection, before it sends anything. */
function reportRefusedSettings(agent: Agent): void {
  const connect = agent.createConnection.bind(agent);
  agent.createConnection = (...args) => {
    try {
      return connect(...args);
    } catch (cause) {
      throw new TlsError(`the settings of TLS cannot be used: ${messageOf(cause as Error)}`, {
        cause,
      });
    }
  };
}

/** Returns a permanent fault if OpenSSL cannot read the client's certificate or key. */
function pemFault(error: unknown, { certificateSetting }: TlsSettings): ConnectionFault | null {
  const inner = error instanceof ConnectError ? error.cause : error;
  return String(Reflect.get(Object(inner), "code")).startsWith("ERR_OSSL_")
    ? {
        cause: "the client certificate or its key cannot be read",
        advice: `Give ${certificateSetting} in the PEM format, without a password.`,
        isPermanent: true,
      }
    : null;
}

/** Writes a body to a request, until it ends or the node answers. */
async function writeBody(sending: ClientRequest, body: UploadBody): Promise<void> {
  let isOver = false;
  let wake = (): void => {};
  const stop = (): void => {
    isOver = true;
    wake();
  };
  /** Resolves to false if the request is over before `start` calls back. */
  const step = async (start: (done: () => void) => void): Promise<boolean> => {
    if (!isOver) {
      await new Promise<void>((resolve) => start((wake = resolve)));
    }
    return !isOver;
  };
  sending.on("close", stop).on("response", (answer) => {
    stop();
    // A connection with half of a request cannot carry another one.
    answer.on("end", () => {
      if (!sending.writableEnded) {
        sending.destroy();
      }
    });
  });
  const timer = after(continueMs, () => wake());
  const mayBegin = await step((done) => sending.once("continue", done).flushHeaders());
  timer.cancel();
  let doneBytes = 0;
  if (mayBegin) {
    for await (const chunk of body.chunks()) {
      if (!(await step((done) => sending.write(chunk, (error) => (error ? stop() : done()))))) {
        return;
      }
      body.onSent((doneBytes += chunk.length));
    }
    sending.end();
  }
}

/**
 * Returns `node:http` or `node:https`. An import of `node:http` would also load the modules behind
 * all of its exports, among them `fetch`, which doubles the start time of a small program.
 */
function moduleOf(url: URL) {
  return url.protocol === "https:"
    ? process.getBuiltinModule("node:https")
    : process.getBuiltinModule("node:http");
}

/** Returns the text of an error. For a name with several addresses, Node.js leaves it empty. */
function messageOf(error: Error): string {
  return errorsIn(error)?.map(errorOf).map(messageOf).join(", ") ?? error.message;
}

function errorOf(thrown: unknown): Error {
  return isError(thrown) ? thrown : new Error(String(thrown));
}

class NodeAnswer implements HttpAnswer {
  readonly #message: IncomingMessage;

  constructor(message: IncomingMessage) {
    this.#message = message;
  }

  get status(): number {
    return this.#message.statusCode ?? 0;
  }

  header(name: string): string | null {
    const value = this.#message.headers[name];
    return value === undefined ? null : String(value);
  }

  bytes(): Promise<Uint8Array> {
    const message = this.#message;
    return new Promise((resolve, reject) => {
      const chunks: Buffer[] = [];
      message.on("data", (chunk: Buffer) => chunks.push(chunk));
      message.on("end", () => resolve(plain(Buffer.concat(chunks))));
      message.on("error", reject);
      message.on("close", () => reject(new Error("the connection closed during the answer")));
    });
  }

  chunks(): AsyncIterable<Uint8Array> {
    return this.#message;
  }

  cancel(): void {
    this.#message.destroy();
  }
}

/** Returns the same bytes without the methods of Buffer, which browsers do not have. */
function plain(buffer: Buffer): Uint8Array {
  return new Uint8Array(buffer.buffer, buffer.byteOffset, buffer.length);
}

/**
 * Resolves the host names of nodes. Each connection looks its name up again, but a slow resolver
 * delays only the first one. A name has at most one lookup at a time.
 */
class HostNames {
  readonly #known = new Map<string, LookupAddress[]>();
  readonly #lookups = new Map<string, Promise<LookupAddress[]>>();

  /** Replaces `dns.lookup` in the options of a connection. */
  readonly lookup: LookupFunction = (host, { all, family }, answer) => {
    this.#addressesOf(host).then(
      (found) => {
        const one = found.find((each) => each.family === family) ?? found[0];
        answer(null, all === true ? found : (one?.address ?? ""), one?.family);
      },
      (error: unknown) => answer(errorOf(error), ""),
    );
  };

  /** Waits for the first lookup of a host name, for a few seconds at most. Never rejects. */
  async prepare(host: string, signal: AbortSignal): Promise<void> {
    const isAddress = host.startsWith("[") || process.getBuiltinModule("node:net").isIP(host) !== 0;
    if (!isAddress && !this.#known.has(host)) {
      const ended = new AbortController();
      const end = (): void => ended.abort();
      this.#addressesOf(host).then(end, end);
      await sleep(prepareMsMax, AbortSignal.any([signal, ended.signal]));
    }
  }

  #addressesOf(host: string): Promise<LookupAddress[]> {
    const lookup = this.#lookups.get(host) ?? this.#lookUp(host);
    const known = this.#known.get(host);
    return known === undefined
      ? lookup
      : new Promise((resolve, reject) => {
          const timer = after(lookupWaitMs, () => resolve(known));
          void lookup.then(resolve, reject).finally(() => timer.cancel());
        });
  }

  #lookUp(host: string): Promise<LookupAddress[]> {
    const lookup = new Promise<LookupAddress[]>((resolve, reject) => {
      process.getBuiltinModule("node:dns").lookup(host, { all: true }, (error, found) => {
        if (error === null) {
          this.#known.set(host, found);
          resolve(found);
        } else {
          this.#known.delete(host);
          reject(error);
        }
      });
    }).finally(() => this.#lookups.delete(host));
    this.#lookups.set(host, lookup);
    return lookup;
  }
}

const probeMs = 500;

/**
 * Resolves to whether the port of a URL speaks TLS and nothing else. Most such ports close a plain
 * connection without a word. The probe sends no credentials.
 */
async function speaksOnlyTls(url: URL): Promise<boolean> {
  const address = { host: url.hostname.replace(/^\[|\]$/g, ""), port: Number(url.port || 80) };
  const { connect } = process.getBuiltinModule("node:tls");
  const secure = await firstEvent(connect({ ...address, rejectUnauthorized: false }));
  if (!/^secureConnect|alert/.test(secure)) {
    return false;
  }
  // Some proxies speak both protocols on one port, and may have passed a request on.
  const plain = process.getBuiltinModule("node:net").connect(address);
  plain.write("OPTIONS * HTTP/1.0\r\n\r\n");
  return /^close|ECONNRESET/.test(await firstEvent(plain));
}

/** Resolves to the name of the first event of a socket, or to its error, and closes the socket. */
function firstEvent(socket: Socket): Promise<string> {
  return new Promise((resolve) => {
    const end = (what: string): void => {
      timer.cancel();
      socket.destroy();
      resolve(what);
    };
    const timer = after(probeMs, () => end("silence"));
    ["secureConnect", "data", "close"].forEach((name) => socket.on(name, () => end(name)));
    socket.on("error", (error) => end(error.message));
  });
}
