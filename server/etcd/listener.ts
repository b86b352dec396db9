import { once } from "node:events";
import {
  createServer as createHttpServer,
  type IncomingMessage,
  type Server as HttpServer,
  type ServerResponse,
} from "node:http";
import {
  type IncomingHttpHeaders,
  performServerHandshake,
  type ServerHttp2Stream,
} from "node:http2";
import { createServer, type Server, type Socket } from "node:net";
import { formatAddress, parseAddress } from "../../cluster/transport/probe.ts";
import { clientOf } from "../api/client-name.ts";
import { advertised, listenHost } from "../config/addresses.ts";
import type { EtcdPort } from "../config/etcd.ts";
import { inertHeaders } from "../http/kit/browsers.ts";
import { systemTimers, type Timer } from "../runtime/timers.ts";
import type { Connection } from "./connection.ts";
import { Dispatcher } from "./dispatcher.ts";
import { repairFirstCall } from "./first-call.ts";
import { Handshakes } from "./handshakes.ts";
import type { EtcdParts } from "./parts.ts";

/** Estimated memory of a connection, with HTTP/2 and TLS. */
const connectionBytes = 64 * 1024;
const lookMs = 1000;
/** Maximum number of requests of HTTP/1.1 that a client may send ahead of their answers. */
const pipelinedMax = 32;
const windowBytes = 4 * 1024 * 1024;
const http2Options = {
  settings: { maxConcurrentStreams: 2048, maxHeaderListSize: 16 * 1024 },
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

/** One port, which serves one namespace over HTTP/2 and HTTP/1.1, with or without TLS. */
export class Listener {
  readonly namespace: string;
  readonly #parts: EtcdParts;
  readonly #server: Server;
  readonly #http1: HttpServer;
  readonly #handshakes: Handshakes;
  readonly #dispatcher: Dispatcher;
  readonly #closing = new AbortController();
  readonly #connections = new Set<Connection>();
  readonly #ofSocket = new WeakMap<Socket, Connection>();
  #port: number;
  #look: Timer | null = null;

  constructor(parts: EtcdParts, { namespace, port }: EtcdPort) {
    this.namespace = namespace;
    this.#parts = parts;
    this.#port = port;
    this.#handshakes = new Handshakes(parts.certificate);
    this.#dispatcher = new Dispatcher(parts, namespace, () => this.address, this.#closing.signal);
    const options = { noDelay: true, keepAlive: true, keepAliveInitialDelay: 30_000 };
    this.#server = createServer(options, (socket) => this.#accepted(socket));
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
    this.#server.listen({ host: listenHost(this.#parts.config.httpHost), port: this.#port });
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
    for (const connection of this.#connections) {
      [...connection.calls].filter(({ isStream }) => isStream).forEach((call) => call.stop());
      connection.idleUntilMs = 0;
      connection.close();
    }
    const timer = systemTimers.after(timeoutMs, () =>
      this.#connections.forEach(({ socket }) => socket.destroy()),
    );
    await closed;
    timer.cancel();
    this.#look?.cancel();
  }

  #planLook(): void {
    this.#look = systemTimers.after(lookMs, () => {
      this.#planLook();
      const nowMs = performance.now();
      for (const { calls, idleUntilMs, socket } of this.#connections) {
        calls.forEach((call) => call.look(nowMs));
        if (calls.size === 0 && nowMs > idleUntilMs) {
          socket.destroy();
        }
      }
    });
  }

  #accepted(socket: Socket): void {
    const { budget, config, instruments } = this.#parts;
    const client = clientOf(socket);
    const isProxy = this.#dispatcher.proxies.has(socket.remoteAddress);
    const account = isProxy ? budget.open(`proxy ${client}`, Infinity) : budget.open(client);
    const tooMany = budget.connections.open(client, isProxy);
    const refusal = tooMany ?? account.hold(connectionBytes);
    const connection: Connection = {
      socket,
      remoteAddress: socket.remoteAddress ?? "",
      account,
      calls: new Set(),
      certificate: null,
      idleUntilMs: performance.now() + config.headersTimeoutMs,
      close: () => connection.calls.size === 0 && socket.destroy(),
    };
    socket.on("error", ignore).once("close", () => {
      this.#connections.delete(connection);
      connection.calls.forEach((call) => call.closed());
      if (tooMany === null) {
        budget.connections.close(client);
      }
      account.release(refusal === null ? connectionBytes : 0);
      account.close();
    });
    if (refusal !== null) {
      instruments.httpRejected.inc({ code: refusal.code }, 1);
      socket.destroy();
      return;
    }
    this.#connections.add(connection);
    this.#handshakes.begin(connection, (stream, isHttp2) => {
      if (isHttp2) {
        repairFirstCall(stream, () => this.#beginHttp2(connection, stream));
      } else {
        this.#ofSocket.set(stream, connection);
        this.#http1.emit("connection", stream);
        stream.resume();
      }
    });
  }

  #beginHttp2(connection: Connection, socket: Socket): void {
    const session = performServerHandshake(socket, http2Options);
    connection.close = () => session.close();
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

  #stream(connection: Connection, stream: ServerHttp2Stream, headers: IncomingHttpHeaders): void {
    stream.on("error", ignore);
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
    this.#dispatcher.http(head, { input: stream, output: stream, begin });
  }

  #request(request: IncomingMessage, response: ServerResponse): void {
    const { socket, method = "", url: path = "", headers } = request;
    const connection = this.#ofSocket.get(socket);
    if (connection === undefined || connection.calls.size >= pipelinedMax) {
      socket.destroy();
      return;
    }
    const begin = (status: number, contentType: string): boolean => {
      const isClosing = this.#closing.signal.aborted;
      response.statusCode = status;
      response.setHeaders(new Map(Object.entries(commonHeaders)));
      response.setHeader("content-type", contentType);
      if (isClosing) {
        response.setHeader("connection", "close");
      }
      return true;
    };
    response.on("error", ignore).once("close", () => {
      const { keepAliveTimeoutMs, headersTimeoutMs } = this.#parts.config;
      const idleMs = this.#closing.signal.aborted ? 0 : keepAliveTimeoutMs + headersTimeoutMs;
      connection.idleUntilMs = performance.now() + idleMs;
    });
    const head = { connection, method, path, headers };
    this.#dispatcher.http(head, { input: request, output: response, begin });
  }
}
