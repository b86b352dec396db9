import { createServer, type Server, type Socket } from "node:net";
import type { TransportLimits } from "./limits.ts";
import { TlsAcceptor, type TlsPolicy } from "./peer-tls.ts";
import { parseAddress } from "./probe.ts";
import { ProofError, proveAsAcceptor, type SecretPolicy } from "./proof.ts";
import { endAfter } from "./socket-messages.ts";

interface PeerListenerOptions {
  /** Rules for proving the cluster secret. Null if every caller is accepted without a proof. */
  readonly secretPolicy: SecretPolicy | null;
  /** Rules for TLS. Null if this node uses none towards other nodes. */
  readonly tlsPolicy: TlsPolicy | null;
  readonly limits: TransportLimits;
  readonly ownId: () => string;
  /** Serves HTTP/2 on an accepted connection. */
  readonly serve: (socket: Socket) => void;
  /** Called when a connection from `address` was refused. */
  readonly onRefused: (
    reason: "certificate" | "secret" | "crowded",
    address: string,
    why: string,
  ) => void;
}

/**
 * Listens on the peer port. Until a caller has shown its certificate or proved that it knows the
 * cluster secret, neither HTTP/2 nor protobuf is read from its connection. At most `strangersMax`
 * such connections exist at a time, and a further one closes the oldest. A flood of connections
 * therefore cannot keep out a peer, which needs only a few round trips for its proof.
 */
export class PeerListener {
  readonly #options: PeerListenerOptions;
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  /** Connections of callers that have not proved who they are yet, oldest first. */
  readonly #unauthenticated = new Set<Socket>();
  readonly #tls: TlsAcceptor | null;

  constructor(options: PeerListenerOptions) {
    this.#options = options;
    this.#tls = options.tlsPolicy === null ? null : new TlsAcceptor(options.tlsPolicy);
    this.#server = createServer((socket) => this.#accept(socket));
    this.#server.maxConnections = options.limits.acceptedMax;
  }

  /** Starts to listen on a `host:port`. Resolves to the port. Rejects if that is not possible. */
  listen(address: string): Promise<number> {
    const { promise, resolve, reject } = Promise.withResolvers<number>();
    const target = parseAddress(address);
    if (target === null) {
      return Promise.reject(new Error(`${address} is no host:port`));
    }
    this.#server.once("error", reject);
    this.#server.listen(target, () => {
      // Later errors mean that a single connection could not be accepted. They are ignored, because
      // the next connection may work.
      this.#server.off("error", reject).on("error", () => {});
      const bound = this.#server.address();
      resolve(typeof bound === "object" && bound !== null ? bound.port : target.port);
    });
    return promise;
  }

  /** Returns the connection of a caller, whose address is written as gRPC's `getPeer` does. */
  socketOf(caller: string): Socket | null {
    const isIt = (each: Socket): boolean => `${each.remoteAddress}:${each.remotePort}` === caller;
    return [...this.#sockets].find(isIt) ?? null;
  }

  /** Stops listening and closes all accepted connections. */
  close(): void {
    this.#server.close();
    for (const socket of this.#sockets) {
      socket.destroy();
    }
  }

  #accept(socket: Socket): void {
    this.#sockets.add(socket);
    socket.on("close", () => this.#sockets.delete(socket));
    const { secretPolicy, tlsPolicy, serve } = this.#options;
    if (secretPolicy === null && tlsPolicy === null) {
      serve(socket);
    } else {
      void this.#admit(socket);
    }
  }

  async #admit(socket: Socket): Promise<void> {
    const { limits, serve, onRefused } = this.#options;
    const address = socket.remoteAddress ?? "an unknown address";
    const [oldest] = this.#unauthenticated;
    if (oldest !== undefined && this.#unauthenticated.size >= limits.strangersMax) {
      onRefused("crowded", oldest.remoteAddress ?? "", "too many callers at a time");
      oldest.destroy();
      this.#unauthenticated.delete(oldest);
    }
    this.#unauthenticated.add(socket);
    try {
      const proven = await endAfter(limits.handshakeTimeoutMs, socket, () => this.#prove(socket));
      if (!proven.destroyed) {
        serve(proven);
      }
    } catch (error) {
      // Unlike `destroy`, this first sends buffered data, which may include the reason for the
      // refusal.
      socket.destroySoon();
      if (error instanceof ProofError) {
        onRefused(error.reason, address, error.message);
      }
    } finally {
      this.#unauthenticated.delete(socket);
    }
  }

  /** Resolves to the socket on which HTTP/2 can begin. */
  async #prove(socket: Socket): Promise<Socket> {
    const { secretPolicy, ownId } = this.#options;
    const secured = this.#tls === null ? socket : await this.#tls.accept(socket);
    if (secretPolicy !== null) {
      await proveAsAcceptor(secured, ownId(), secretPolicy);
    }
    return secured;
  }
}
