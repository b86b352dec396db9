import { once } from "node:events";
import { createServer, Server as NetServer } from "node:net";
import { formatAddress } from "../../../cluster/transport/probe.ts";
import { advertised, listenHost } from "../../base/config/addresses.ts";
import { pause, soon, systemTimers as timers } from "../../base/runtime/timers.ts";
import { type App, type AppOptions, buildApp } from "./app.ts";
import { backlog } from "../shared/node-http.ts";

/** Longest wait of a draining server for idle connections to send their last request. */
const drainMaxMs = 2000;
const drainPollMs = 20;

/** Maximum duration of an iteration of the event loop that counts as idle. */
const quietIterationMs = 0.2;
/** The listener closes only after no client has connected for this time; see `quietMoment`. */
const settleMs = 20;
const settleMaxMs = 500;

/** The HTTP server of a node. It can stop without breaking requests. */
export class HttpServer {
  readonly #options: Omit<AppOptions, "advertisedAddress">;
  #app: App | null = null;
  /** Listener of the port that other nodes of this machine use, too. */
  #shared: NetServer | null = null;
  #sharing: Promise<unknown> = Promise.resolve();
  #port = 0;
  #isDraining = false;
  #drained: Promise<void> | null = null;
  #stopped: Promise<void> | null = null;

  constructor(options: Omit<AppOptions, "advertisedAddress">) {
    this.#options = options;
  }

  /** The `host:port` at which the server listens. Valid after `start`. */
  get address(): string {
    return formatAddress(this.#options.config.httpHost, this.#port);
  }

  /** The `host:port` at which clients reach this node. */
  get advertisedAddress(): string {
    const { httpAdvertise, httpHost } = this.#options.config;
    return httpAdvertise ?? advertised(httpHost, this.#port);
  }

  /** Starts to listen as soon as `freePort` has resolved. Rejects if a port is in use. */
  async start(freePort?: () => Promise<void>): Promise<void> {
    const { config } = this.#options;
    const app = await buildApp({
      ...this.#options,
      advertisedAddress: () => this.advertisedAddress,
    });
    this.#app = app;
    const { server } = app.fastify;
    server.prependListener("request", (_request, response) => {
      if (this.#isDraining) {
        response.setHeader("connection", "close");
      }
    });
    const host = listenHost(config.httpHost);
    await freePort?.();
    await app.fastify.listen({ host, port: config.httpPort, backlog });
    const address = server.address();
    this.#port = typeof address === "object" && address !== null ? address.port : config.httpPort;
  }

  /**
   * Opens `--http-shared-port`. Call this once, when the node is ready and before `drain`: clients
   * of that port cannot choose another node. Rejects if the port cannot be shared.
   */
  async share(): Promise<void> {
    const { httpHost, httpSharedPort } = this.#options.config;
    if (this.#app !== null) {
      const opened = sharePort(this.#app.fastify.server, listenHost(httpHost), httpSharedPort);
      this.#sharing = opened.catch(() => {});
      this.#shared = await opened;
    }
  }

  /**
   * Stops accepting connections. Open connections stay usable and are closed with their next
   * answer: if an idle connection were closed at once, a request already on its way could be lost.
   * Further calls return the same promise.
   */
  drain(): Promise<void> {
    this.#drained ??= this.#drain();
    return this.#drained;
  }

  async #drain(): Promise<void> {
    if (this.#app === null) {
      return;
    }
    const { server } = this.#app.fastify;
    await this.#sharing;
    await quietMoment(server);
    // Close only the listener. `server.close()` would also close idle connections.
    NetServer.prototype.close.call(server);
    this.#shared?.close();
    // Set this only after the listener is closed. Clients reconnect as soon as they see
    // `Connection: close`, and must then reach another node.
    this.#isDraining = true;
    const endMs = performance.now() + drainMaxMs;
    while (performance.now() < endMs) {
      const counts = [server, this.#shared].map((listener) => connectionCount(listener));
      if ((await Promise.all(counts)).every((count) => count === 0)) {
        return;
      }
      await pause(timers, drainPollMs);
    }
  }

  /**
   * Ends watches and waits until all other requests are answered. Closes the remaining connections
   * after `timeoutMs`. Further calls return the same promise.
   */
  stop(timeoutMs: number): Promise<void> {
    this.#stopped ??= this.#stop(timeoutMs);
    return this.#stopped;
  }

  async #stop(timeoutMs: number): Promise<void> {
    const app = this.#app;
    if (app === null) {
      return;
    }
    const timer = timers.after(timeoutMs, () => app.fastify.server.closeAllConnections());
    try {
      const shared = this.#shared;
      const ended = new Promise((resolve) =>
        shared === null ? resolve(null) : shared.close(resolve),
      );
      await Promise.all([app.fastify.close(), ended]);
    } finally {
      timer.cancel();
    }
  }
}

/**
 * Waits for a good moment to close the listener: no client has connected for `settleMs`, and the
 * event loop is idle.
 *
 * When the listener closes, the kernel resets connections that the server has not accepted yet.
 * Clients often connect right after an answer, so closing at a busy moment would break some of
 * them. If clients keep connecting, one idle iteration of the event loop is enough after
 * `settleMaxMs`.
 */
export async function quietMoment(server: NetServer): Promise<void> {
  const begunMs = performance.now();
  let acceptedMs = begunMs;
  const note = (): void => {
    acceptedMs = performance.now();
  };
  server.on("connection", note);
  let iterationMs = performance.now();
  for (;;) {
    await new Promise<void>((resolve) => {
      soon(resolve);
    });
    const nowMs = performance.now();
    const isQuiet = acceptedMs < iterationMs && nowMs - iterationMs <= quietIterationMs;
    const isSettled = nowMs - acceptedMs >= settleMs || nowMs - begunMs >= settleMaxMs;
    if ((isQuiet && isSettled) || nowMs - begunMs >= 2 * settleMaxMs) {
      break;
    }
    iterationMs = nowMs;
  }
  server.off("connection", note);
}

function connectionCount(listener: NetServer | null): Promise<number> {
  return new Promise((resolve) => {
    if (listener === null) {
      resolve(0);
    } else {
      listener.getConnections((error, count) => resolve(error === null ? count : 0));
    }
  });
}

/**
 * Listens on a port that other processes may share. The operating system gives each new connection
 * to one of them. `http` handles the connections that this process gets.
 */
async function sharePort(http: NetServer, host: string, port: number): Promise<NetServer> {
  // HTTP servers use the same options for their own connections.
  const options = { allowHalfOpen: true, noDelay: true };
  const listener = createServer(options, (socket) => http.emit("connection", socket));
  listener.listen({ host, port, reusePort: true, backlog });
  await once(listener, "listening");
  return listener;
}
