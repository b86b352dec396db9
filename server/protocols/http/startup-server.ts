import { once } from "node:events";
import type { IncomingMessage, Server, ServerResponse } from "node:http";
import { createServer as createTlsServer } from "node:https";
import { Server as NetServer, type Socket } from "node:net";
import type { LiveCertificate } from "../../../cluster/transport/certificate.ts";
import type { CheckProgress } from "../../../storage/leveldb/store-check.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { listenHost } from "../../base/config/addresses.ts";
import type { Config } from "../../base/config/config.ts";
import { systemTimers } from "../../base/runtime/timers.ts";
import { openingLiveness, openingReadiness, openingText } from "../../telemetry/health.ts";
import { splitTarget } from "./forms/percent.ts";
import { problemOf } from "./forms/problem.ts";
import { refuseAsEvent } from "./kit/event-source.ts";
import { BrowserFilter } from "../shared/browsers.ts";
import { quietMoment } from "./server.ts";
import { createServer } from "../shared/node-http.ts";

/** A further connection closes the oldest one, so idle connections cannot keep out a probe. */
const connectionsMax = 256;
const connectionMaxMs = 10_000;
const retryAfterMs = 1000;

/**
 * Answers on the HTTP port while the node opens its data directory. Probes get the progress of the
 * check, and all other requests the error `starting`. Each connection serves one request.
 */
export class StartupServer {
  readonly #config: Config;
  readonly #progress: CheckProgress;
  readonly #browsers: BrowserFilter;
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();

  constructor(config: Config, certificate: LiveCertificate | null, progress: CheckProgress) {
    this.#config = config;
    this.#progress = progress;
    this.#browsers = new BrowserFilter(config, () => {});
    const server =
      certificate === null ? createServer() : createTlsServer(certificate.current.context);
    const answer = this.#answer.bind(this);
    this.#server = server.on("request", answer).on("checkContinue", answer);
    server.on("connection", (socket: Socket) => this.#accepted(socket));
  }

  /** Starts to listen. Rejects if the port is in use. */
  async start(): Promise<void> {
    const { httpHost, httpPort } = this.#config;
    this.#server.listen({ host: listenHost(httpHost), port: httpPort });
    await once(this.#server, "listening");
    // A later error concerns a single connection that could not be accepted.
    this.#server.on("error", () => {});
  }

  /** Frees the port. Connections that are open still get their answer. */
  async stop(): Promise<void> {
    if (this.#server.listening) {
      await quietMoment(this.#server);
      // Close only the listener. `close` of an HTTP server would also close idle connections.
      NetServer.prototype.close.call(this.#server, () => this.#server.close(() => {}));
    }
  }

  #accepted(socket: Socket): void {
    const [oldest] = this.#sockets;
    if (oldest !== undefined && this.#sockets.size >= connectionsMax) {
      this.#sockets.delete(oldest);
      oldest.destroy();
    }
    this.#sockets.add(socket);
    const timer = systemTimers.after(connectionMaxMs, () => socket.destroy());
    socket.once("close", () => {
      timer.cancel();
      this.#sockets.delete(socket);
    });
  }

  #answer(request: IncomingMessage, response: ServerResponse): void {
    response.setHeader("connection", "close").setHeader("cache-control", "no-store");
    if (this.#browsers.admitTrustedPage(request, response)) {
      return;
    }
    const { path } = splitTarget(request.url ?? "");
    const isProbe = ["GET", "HEAD", "OPTIONS"].includes(request.method ?? "");
    if (isProbe && (path === "/livez" || path === "/readyz")) {
      const report = (path === "/livez" ? openingLiveness : openingReadiness)(this.#progress);
      response.writeHead(report.ok ? 200 : 503, {
        "content-type": "application/json; charset=utf-8",
      });
      response.end(JSON.stringify(report));
      return;
    }
    const detail = `this node is ${openingText(this.#progress)}`;
    const error = new ServiceError("starting", detail, { retryAfterMs });
    const problem = problemOf(error, null);
    if (refuseAsEvent(request, response, problem)) {
      return;
    }
    const body = Buffer.from(JSON.stringify(problem));
    response.writeHead(error.status, {
      "content-type": "application/problem+json",
      "content-length": body.length,
      "retry-after": String(retryAfterMs / 1000),
    });
    response.write(body);
    // Closing before the end of an upload would reset the connection, and lose the answer.
    request.once("end", () => response.end()).resume();
  }
}
