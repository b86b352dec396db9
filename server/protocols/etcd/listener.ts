import { once } from "node:events";
import {
  createServer as createHttpServer,
  type IncomingMessage,
  type Server as HttpServer,
  type ServerResponse,
} from "node:http";
import {
  constants,
  type IncomingHttpHeaders,
  performServerHandshake,
  type ServerHttp2Session,
  type ServerHttp2Stream,
} from "node:http2";
import { createServer, type Server, type Socket } from "node:net";
import { formatAddress, parseAddress } from "../../../cluster/transport/probe.ts";
import { advertised, listenHost } from "../../base/config/addresses.ts";
import type { EtcdPort } from "../../base/config/etcd.ts";
import { inertHeaders } from "../shared/browsers.ts";
import { schedulerOf } from "../shared/fair-scheduler.ts";
import { systemTimers, type Timer } from "../../base/runtime/timers.ts";
import { CallPace } from "./call-pace.ts";
import { type PortConnection, connectionBytes, ConnectionMemory, retire } from "./connection.ts";
import { Dispatcher } from "./dispatcher.ts";
import { closedCluster, etcdErrors, notOpen, own } from "./errors.ts";
import { repairFirstCall } from "./first-call.ts";
import { Handshakes } from "./handshakes.ts";
import type { EtcdParts } from "./parts.ts";
import { backlog } from "../shared/node-http.ts";

/** Estimated processor time of a handshake. */
const handshakeMs = 1;
/** The first bytes of HTTP/2 can begin hundreds of calls, so they count for much more. */
const firstCallsMs = 5;
const lookMs = 1000;
/** Maximum number of requests of HTTP/1.1 that a client may send ahead of their answers. */
const pipelinedMax = 32;
const windowBytes = 4 * 1024 * 1024;
/**
 * Number of calls that a connection may have besides its watchers. Clients of gRPC keep further
 * calls in a queue of their own.
 */
const callsMax = 512;
/** A client has to connect again long before the ids of its streams run out at 2^31. */
const streamIdMax = 2 ** 30;
const expired = own("Unavailable", "the client certificate has expired; connect again");
const distrusted = own("Unavailable", "the trusted authorities have changed; connect again");
const exhausted = own("Unavailable", "the connection has made too many calls; connect again");
const http2Options = {
  settings: { maxConcurrentStreams: callsMax, maxHeaderListSize: 16 * 1024 },
  // In MB. The budget limits the answers. Node would refuse new calls during a large one.
  maxSessionMemory: 4096,
  // Clients reset a stream for each watch that they end and each call that they give up.
  streamResetBurst: 20_000,
  streamResetRate: 2000,
};
const commonHeaders: Readonly<Record<string, string>> = Object.fromEntries(
  inertHeaders.flatMap((name, at) => (at % 2 === 0 ? [[name, inertHeaders[at + 1] ?? ""]] : [])),
);

function ignore(): void {}

function lengthOf(headers: IncomingHttpHeaders): number {
  return Number(headers["content-length"] ?? Infinity);
}

function hasExpired({ certificate }: PortConnection): boolean {
  return certificate !== null && Date.now() >= certificate.expiresMs;
}

function retireIfExpired(connection: PortConnection): void {
  if (hasExpired(connection)) {
    retire(connection, expired);
  }
}

/** Returns `countLasting` for a session: it allows one more stream for each watcher. */
function growingLimit(session: ServerHttp2Session): (change: number) => void {
  let lasting = 0;
  let allowed = 0;
  let isAsking = false;
  const count = (change: number): void => {
    lasting += change;
    if (lasting > allowed + callsMax / 4 && !isAsking && !session.closed && !session.destroyed) {
      allowed = lasting;
      isAsking = true;
      session.settings({ maxConcurrentStreams: callsMax + allowed }, () => {
        isAsking = false;
        count(0);
      });
    }
  };
  return count;
}

/** One port, which serves one namespace over HTTP/2 and HTTP/1.1, with or without TLS. */
export class EtcdListener {
  readonly namespace: string;
  readonly #parts: EtcdParts;
  readonly #server: Server;
  readonly #http1: HttpServer;
  readonly #entrance: ConnectionMemory;
  readonly #pace: CallPace;
  readonly #handshakes: Handshakes;
  readonly #dispatcher: Dispatcher;
  readonly #closing = new AbortController();
  readonly #connections = new Set<PortConnection>();
  readonly #ofSocket = new WeakMap<Socket, PortConnection>();
  #port: number;
  #checkTimeouts: Timer | null = null;

  constructor(parts: EtcdParts, { namespace, port }: EtcdPort) {
    this.namespace = namespace;
    this.#parts = parts;
    this.#port = port;
    this.#entrance = new ConnectionMemory(parts.pendingCalls.waiting);
    this.#pace = new CallPace(schedulerOf(parts.budget));
    this.#handshakes = new Handshakes(parts.certificate, () => {
      const certified = [...this.#connections.values()].filter((each) => each.certificate);
      certified.forEach((each) => retire(each, distrusted));
    });
    this.#dispatcher = new Dispatcher(parts, namespace, () => this.address, this.#closing.signal);
    const options = { noDelay: true, keepAlive: true, keepAliveInitialDelay: 30_000 };
    this.#server = createServer({ ...options, pauseOnConnect: true }, (socket) =>
      this.#accepted(socket),
    );
    this.#http1 = createHttpServer(
      { keepAliveTimeout: parts.config.keepAliveTimeoutMs },
      (request, response) => this.#request(request, response),
    );
  }

  /** The `host:port` at which clients reach this port. Valid after `start`. */
  get address(): string {
    const { httpAdvertise, httpHost } = this.#parts.config;
    const host = parseAddress(httpAdvertise ?? "")?.host;
    return host === undefined ? advertised(httpHost, this.#port) : formatAddress(host, this.#port);
  }

  /** Starts to listen. Rejects if the port is in use. */
  async start(): Promise<void> {
    const host = listenHost(this.#parts.config.httpHost);
    this.#server.listen({ host, port: this.#port, backlog });
    await once(this.#server, "listening");
    this.#server.on("error", (error) =>
      this.#parts.log.warn({ error }, "an etcd port failed to accept"),
    );
    const address = this.#server.address();
    this.#port = typeof address === "object" && address !== null ? address.port : this.#port;
    this.#planLook();
  }

  /** Ends all streams, and waits for the other calls. Closes all connections after `timeoutMs`. */
  async stop(timeoutMs: number): Promise<void> {
    const closed = new Promise((resolve) => this.#server.close(resolve));
    this.#closing.abort();
    this.#connections.forEach((connection) => retire(connection, etcdErrors.stopped));
    const timer = systemTimers.after(timeoutMs, () =>
      this.#connections.forEach(({ socket }) => socket.destroy()),
    );
    await closed;
    timer.cancel();
    this.#checkTimeouts?.cancel();
  }

  #planLook(): void {
    this.#checkTimeouts = systemTimers.after(lookMs, () => {
      this.#planLook();
      const nowMs = performance.now();
      this.#entrance.makeRoom(this.#connections, nowMs);
      const { view } = this.#parts;
      const dismissal = view.isClosed() ? closedCluster : view.isRestoring() ? notOpen : null;
      for (const connection of this.#connections) {
        // A new connection may make its first call, and so learn the reason.
        if (dismissal !== null && connection.calledMs !== Infinity) {
          retire(connection, dismissal);
        }
        const { calls, idleUntilMs, socket } = connection;
        retireIfExpired(connection);
        calls.forEach((call) => call.checkTimeouts(nowMs));
        if (calls.size === 0 && nowMs > idleUntilMs) {
          socket.destroy();
        }
      }
    });
  }

  #accepted(socket: Socket): void {
    const { budget, config, instruments } = this.#parts;
    const tooMany = this.#dispatcher.accounts.count(socket);
    const account = this.#dispatcher.accounts.open(socket);
    const connection: PortConnection = {
      socket,
      remoteAddress: socket.remoteAddress ?? "",
      account,
      lasting: this.#dispatcher.accounts.lastingOf(socket, account, connectionBytes),
      calls: new Set(),
      certificate: null,
      idleUntilMs: performance.now() + config.requestTimeoutMaxMs,
      calledMs: Infinity,
      retired: null,
      countLasting: ignore,
      close: () => connection.calls.size === 0 && socket.destroy(),
    };
    socket.on("error", ignore).once("close", () => {
      this.#connections.delete(connection);
      connection.calls.forEach((call) => call.closed());
      account.close();
    });
    const begin = (): void =>
      schedulerOf(budget).inSlice(account, handshakeMs, () => this.#shakeHands(connection));
    if (tooMany !== null || !this.#entrance.enter(connection, begin)) {
      budget.refusals.count(tooMany);
      instruments.httpRejected.inc({ code: tooMany?.code ?? "overloaded" }, 1);
      socket.destroy();
      return;
    }
    this.#connections.add(connection);
  }

  #shakeHands(connection: PortConnection): void {
    if (connection.socket.destroyed) {
      return;
    }
    const { budget, certificate, config } = this.#parts;
    // A program that opens a thousand connections needs many seconds for its side of TLS.
    const patienceMs = certificate === null ? config.headersTimeoutMs : config.bodyTimeoutMs;
    connection.idleUntilMs = performance.now() + patienceMs;
    this.#handshakes.begin(connection, (stream, isHttp2) => {
      if (isHttp2) {
        const begin = (): void => this.#beginHttp2(connection, stream);
        repairFirstCall(stream, callsMax, () => {
          // The wait for a slice is not the client's fault.
          connection.idleUntilMs += config.requestTimeoutMaxMs;
          schedulerOf(budget).inSlice(connection.account, firstCallsMs, begin);
        });
      } else {
        this.#ofSocket.set(stream, connection);
        this.#http1.emit("connection", stream);
        stream.resume();
      }
    });
  }

  #beginHttp2(connection: PortConnection, socket: Socket): void {
    if (socket.destroyed || connection.socket.destroyed) {
      return;
    }
    const session = performServerHandshake(socket, http2Options);
    this.#pace.add(connection);
    connection.close = () => session.close();
    connection.countLasting = growingLimit(session);
    session.on("error", ignore);
    session.once("remoteSettings", () => {
      if (!session.closed && !session.destroyed) {
        // Clients of gRPC keep their connections while they are idle.
        connection.idleUntilMs = Infinity;
        session.setLocalWindowSize(windowBytes);
      }
    });
    session.on("stream", (stream, headers) => this.#stream(connection, stream, headers));
  }

  #stream(
    connection: PortConnection,
    stream: ServerHttp2Stream,
    headers: IncomingHttpHeaders,
  ): void {
    stream.on("error", ignore);
    this.#pace.count(connection);
    if ((stream.id ?? 0) > streamIdMax) {
      retire(connection, exhausted);
    }
    retireIfExpired(connection);
    if (connection.retired !== null) {
      // Clients repeat such a call on their next connection, even if it is a write.
      stream.close(constants.NGHTTP2_REFUSED_STREAM);
      return;
    }
    const { ":method": method = "", ":path": path = "", "content-type": type = "" } = headers;
    if (method === "POST" && (type === "application/grpc" || type === "application/grpc+proto")) {
      this.#dispatcher.grpc({ connection, method, path, headers }, stream);
      return;
    }
    const begin = (status: number, contentType: string): boolean => {
      if (!stream.closed && !stream.destroyed) {
        stream.respond({ ":status": status, "content-type": contentType, ...commonHeaders });
      }
      return stream.headersSent && stream.writable;
    };
    const withHost = { ...headers, host: headers[":authority"] ?? headers.host };
    const head = { connection, method, path, headers: withHost };
    this.#dispatcher.http(head, {
      input: stream,
      output: stream,
      bodyBytes: lengthOf(headers),
      begin,
    });
  }

  #request(request: IncomingMessage, response: ServerResponse): void {
    const { socket, method = "", url: path = "", headers } = request;
    const connection = this.#ofSocket.get(socket);
    if (connection === undefined || connection.calls.size >= pipelinedMax) {
      socket.destroy();
      return;
    }
    const begin = (status: number, contentType: string): boolean => {
      response.statusCode = status;
      response.setHeaders(new Map(Object.entries(commonHeaders)));
      response.setHeader("content-type", contentType);
      if (connection.retired !== null || this.#parts.view.isClosed()) {
        response.setHeader("connection", "close");
      }
      return true;
    };
    response.on("error", ignore).once("close", () => {
      const { keepAliveTimeoutMs, headersTimeoutMs } = this.#parts.config;
      const idleMs = connection.retired !== null ? 0 : keepAliveTimeoutMs + headersTimeoutMs;
      connection.idleUntilMs = performance.now() + idleMs;
    });
    if (hasExpired(connection)) {
      // The connection stays open for the answer.
      connection.close = ignore;
      retire(connection, expired);
    }
    const head = { connection, method, path, headers };
    this.#dispatcher.http(head, {
      input: request,
      output: response,
      bodyBytes: lengthOf(headers),
      begin,
    });
  }
}
