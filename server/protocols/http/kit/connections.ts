import type {
  IncomingMessage,
  RequestListener,
  Server,
  ServerOptions,
  ServerResponse,
} from "node:http";
import { createServer as createTlsServer, type Server as TlsServer } from "node:https";
import type { Socket } from "node:net";
import type { LiveCertificate } from "../../../../cluster/transport/certificate.ts";
import type { ErrorCode, ServiceError } from "../../../base/api/errors.ts";
import type { Account, Budget } from "../../../base/budget/budget.ts";
import type { LastingConnection } from "../../../base/budget/lasting-connection.ts";
import { soon, systemTimers, type Timer } from "../../../base/runtime/timers.ts";
import type { CutReason } from "../../../telemetry/request-observer.ts";
import { closeWith } from "./broken-requests.ts";
import { bufferedBytesOf, HttpConnection, connectionBytes } from "./connection.ts";
import { ClientAccounts } from "../../shared/client-accounts.ts";
import { type FairScheduler, schedulerOf } from "../../shared/fair-scheduler.ts";
import type { TrustedProxies } from "../../shared/proxies.ts";
import { createServer } from "../../shared/node-http.ts";

/** Options that apply to all connections of a server. */
export interface ConnectionsOptions {
  /** Null for a server without TLS. */
  readonly certificate: LiveCertificate | null;
  readonly budget: Budget;
  readonly proxies: TrustedProxies;
  /** Time after which a client is disconnected if it reads nothing of its answer. */
  readonly stalledMs: number;
  /** Memory that each connection counts in addition, because its headers may be larger. */
  readonly extraBytes: number;
  readonly onRefused: (code: ErrorCode) => void;
  readonly onCut: (reason: CutReason) => void;
  /** Returns whether the cluster is closed, so that clients must not keep their connections. */
  readonly isClosed: () => boolean;
}

/** Estimated memory of the TLS state of a connection. */
const tlsBytes = 32 * 1024;
/** Interval at which the server looks for answers that nobody reads. */
const stallCheckMs = 1000;
/** Estimated time for reading the part of a large body in one slice; see body-reader.ts. */
const bodySliceMs = 2;
/** Size above which a body counts for `uploadsMax`. */
const uploadBytes = 16 * 1024;
/** Maximum number of large bodies of one client that an iteration of the event loop reads from. */
const uploadsMax = 48;

/**
 * The client connections of a server. Each connection counts toward the memory limit of its
 * client's address, and toward the limits for open files.
 *
 * Only a few pipelined requests of a connection are processed at the same time, so many requests on
 * one connection cannot use up the node's memory. If many requests arrive at once, each client gets
 * a slice of the time. Clients that do not read their answers are disconnected.
 */
export class Connections {
  readonly accounts: ClientAccounts;
  readonly #options: ConnectionsOptions;
  readonly #connections = new Map<Socket, HttpConnection>();
  readonly #scheduler: FairScheduler;
  /** Number of large bodies from which this iteration of the event loop has read, by client. */
  readonly #uploads = new Map<Account, number>();
  /** Memory account of the requests that tests inject without a connection. */
  readonly #injected: Account;
  #look: Timer | null = null;
  #wasClosed = false;
  #isClosingIdle = false;

  constructor(options: ConnectionsOptions) {
    this.#options = options;
    this.#scheduler = schedulerOf(options.budget);
    this.accounts = new ClientAccounts(options.budget, options.proxies);
    this.#injected = options.budget.open("no connection");
  }

  /** Creates a server that calls `handler` for each request as soon as the limits allow. */
  createServer(options: ServerOptions, handler: RequestListener): Server | TlsServer {
    // Node would refuse a missing Host and an unknown Expect by itself, outside of all limits.
    const server = this.#newServer({ ...options, requireHostHeader: false });
    const onRequest: RequestListener = (request, response) => {
      const lacksHost = request.headers.host === undefined && request.httpVersion === "1.1";
      this.#received(response, lacksHost ? refusing(400) : handler);
    };
    const onExpectation: RequestListener = (_request, response) =>
      this.#received(response, refusing(417));
    // Node would send `100 Continue` at once, even if the request is then refused; see `readBody`.
    server.on("checkContinue", (request, response) => server.emit("request", request, response));
    // Node calls a connection idle once its answer is queued, and would cut that answer at a stop.
    server.closeIdleConnections = () => this.#closeIdle();
    return server.on("request", onRequest).on("checkExpectation", onExpectation);
  }

  /** Looks once for all answers that end together, because a stop can end thousands of watches. */
  #closeIdle(): void {
    if (this.#isClosingIdle) {
      return;
    }
    this.#isClosingIdle = true;
    soon(() => {
      this.#isClosingIdle = false;
      for (const [socket, connection] of this.#connections) {
        if (connection.isIdle) {
          socket.destroy();
        }
      }
    });
  }

  #received(response: ServerResponse, handler: RequestListener): void {
    const connection = this.#connections.get(response.req.socket);
    connection?.received(response, () => handler(response.req, response));
    if (connection !== undefined && bufferedBytesOf(response) > uploadBytes) {
      this.#countUpload(connection.account);
    }
  }

  #newServer(options: ServerOptions): Server | TlsServer {
    const { certificate } = this.#options;
    if (certificate === null) {
      const server = createServer(options);
      return server.on("connection", (socket: Socket) => this.#beganPlain(socket));
    }
    const handshakeTimeout = options.headersTimeout;
    const tls = { ...certificate.current.context, handshakeTimeout, ALPNProtocols: ["http/1.1"] };
    const server = createTlsServer({ ...options, ...tls });
    certificate.onChange(({ context }) => server.setSecureContext(context));
    server.on("connection", (socket: Socket) => this.#beganTls(socket));
    // Close the connection after a failed TLS handshake. Node would treat the handshake as a
    // malformed request, and send an answer.
    server.removeAllListeners("tlsClientError");
    server.on("tlsClientError", (_error, socket) => socket.destroy());
    return server.on("secureConnection", (socket) => this.#opened(socket));
  }

  accountOf({ socket }: IncomingMessage): Account {
    return this.#connections.get(socket)?.account ?? this.#injected;
  }

  /** Returns the counter of the watches and waits of a request's connection. */
  lastingOf({ socket }: IncomingMessage): LastingConnection | undefined {
    return this.#connections.get(socket)?.lasting;
  }

  /** Lets the client of one answer read nothing for `ms` at a time. */
  allowStall(response: ServerResponse, ms: number): void {
    this.#connections.get(response.req.socket)?.allowStall(response, ms);
  }

  /** Returns null if a stream of a client may continue at once; see `FairScheduler.next`. */
  nextSlice(account: Account): Promise<void> | null {
    return this.#scheduler.next(account);
  }

  /** Pauses a large body until the next slice of its client. */
  pauseBody(request: IncomingMessage, account: Account): void {
    request.pause();
    this.#scheduler.inSlice(account, bodySliceMs, () => request.resume());
    this.#countUpload(account);
  }

  /**
   * Pauses all connections of a client that sends many large bodies at once. The event loop would
   * otherwise read from thousands of sockets before it does anything else.
   */
  #countUpload(account: Account): void {
    if (this.#uploads.size === 0) {
      soon(() => this.#uploads.clear());
    }
    const count = (this.#uploads.get(account) ?? 0) + 1;
    this.#uploads.set(account, count);
    if (count === uploadsMax) {
      for (const connection of this.#connections.values()) {
        if (connection.account === account) {
          connection.pauseUntilSlice();
        }
      }
    }
  }

  /**
   * Calls `answer` for malformed input as soon as the requests before that input have begun. Does
   * nothing if the client has sent too many requests, because that connection closes by itself.
   */
  malformed(socket: Socket, answer: () => void): void {
    const connection = this.#connections.get(socket);
    if (connection === undefined) {
      answer();
    } else if (!connection.isOver) {
      connection.afterWaiting(answer);
    }
  }

  #beganPlain(socket: Socket): void {
    const refusal = this.accounts.count(socket);
    if (refusal === null) {
      this.#opened(socket);
    } else {
      this.#refused(refusal);
      closeWith(socket, refusal);
    }
  }

  /** Counts the memory that TLS needs for a connection, from the handshake to the end. */
  #beganTls(socket: Socket): void {
    const account = this.accounts.open(socket);
    const refusal = this.accounts.count(socket) ?? account.hold(tlsBytes);
    socket.once("close", () => {
      if (refusal === null) {
        account.release(tlsBytes);
      }
      account.close();
    });
    if (refusal !== null) {
      this.#refused(refusal);
      socket.destroy();
    }
  }

  #refused(refusal: ServiceError): void {
    this.#options.onRefused(refusal.code);
    this.#options.budget.refusals.count(refusal);
  }

  #opened(socket: Socket): void {
    this.#scheduler.accepted();
    const { certificate, onCut, extraBytes } = this.#options;
    const account = this.accounts.open(socket);
    const refusal = account.hold(connectionBytes + extraBytes);
    if (refusal !== null) {
      account.close();
      this.#refused(refusal);
      closeWith(socket, refusal);
      return;
    }
    const bytes = connectionBytes + extraBytes + (certificate === null ? 0 : tlsBytes);
    const lasting = this.accounts.lastingOf(socket, account, bytes);
    const connection = new HttpConnection(socket, account, lasting, this.#scheduler);
    this.#connections.set(socket, connection);
    stopParsingWhen(socket, () => connection.isOver);
    socket.once("close", () => {
      this.#connections.delete(socket);
      this.#scheduler.delete(connection);
      account.release(extraBytes);
      connection.closed();
      if (connection.isOver) {
        onCut("pipelining");
      }
      if (this.#connections.size === 0) {
        this.#look?.cancel();
        this.#look = null;
        this.#wasClosed = false;
      }
    });
    this.#look ??= this.#planLook();
  }

  #planLook(): Timer {
    return systemTimers.after(stallCheckMs, () => {
      this.#look = this.#planLook();
      const nowMs = performance.now();
      // Busy clients get one interval to leave with an answer, so that they lose no request.
      const isClosed = this.#options.isClosed();
      const endsIdle = isClosed && this.#wasClosed;
      this.#wasClosed = isClosed;
      for (const [socket, connection] of this.#connections) {
        if (endsIdle && connection.isIdle) {
          socket.destroySoon();
        } else if (connection.isStalled(nowMs, this.#options.stalledMs)) {
          this.#options.onCut("stalled");
          socket.destroy();
        }
      }
    });
  }
}

/** Returns a handler that answers with a status alone, and closes the connection. */
function refusing(status: number): RequestListener {
  return (_request, response) => void response.writeHead(status, { connection: "close" }).end();
}

/**
 * Result of `onIncoming` that makes llhttp, Node's HTTP parser, ignore all bytes after the head of
 * a request. Node uses it when a connection changes to another protocol.
 */
const skipRest = 2;

type OnIncoming = (...head: readonly unknown[]) => unknown;

/**
 * Stops parsing the requests of a socket as soon as `isOver` returns true. After that, the socket
 * must not be used for further requests.
 *
 * Node has no function for this. It parses all bytes that it has received from a client at once: 64
 * KiB can contain 2,000 requests, and each takes forty times its size in memory.
 */
function stopParsingWhen(socket: Socket, isOver: () => boolean): void {
  const parser: unknown = Reflect.get(socket, "parser");
  if (!hasOnIncoming(parser)) {
    return;
  }
  const onIncoming = parser.onIncoming.bind(parser);
  parser.onIncoming = (...head) => {
    const result = isOver() ? skipRest : onIncoming(...head);
    return isOver() ? skipRest : result;
  };
}

function hasOnIncoming(parser: unknown): parser is { onIncoming: OnIncoming } {
  return (
    typeof parser === "object" &&
    parser !== null &&
    "onIncoming" in parser &&
    typeof parser.onIncoming === "function"
  );
}
