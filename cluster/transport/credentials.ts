import type { Socket } from "node:net";
import {
  ChannelCredentials,
  ServerCredentials,
  type CallCredentials,
  type ChannelOptions,
  type experimental,
} from "@grpc/grpc-js";
import { secureAsDialler, type TlsPolicy } from "./peer-tls.ts";
import { proveAsDialler, type ProofRoute, type SecretPolicy } from "./proof.ts";
import { endAfter } from "./socket-messages.ts";

/**
 * Credentials of the connections between nodes. For gRPC, all connections are plain: encryption and
 * the proof of the secret happen on the socket, before HTTP/2 begins.
 */
export interface PeerCredentials {
  readonly server: ServerCredentials;
  readonly channel: ChannelCredentials;
  /** The secret that both ends prove before HTTP/2 begins. Null if they prove nothing. */
  readonly secretPolicy: SecretPolicy | null;
  /** Rules for TLS. Null if this node uses none towards other nodes. */
  readonly tlsPolicy: TlsPolicy | null;
}

/**
 * Returns credentials with a secret, with TLS, with both or with neither. With neither, use them
 * only on loopback or on a network that nobody else can reach. A secret keeps others from joining
 * the cluster, but only TLS keeps them from reading or changing the traffic.
 */
export function peerCredentials(
  secretPolicy: SecretPolicy | null = null,
  tlsPolicy: TlsPolicy | null = null,
): PeerCredentials {
  return {
    server: ServerCredentials.createInsecure(),
    channel: ChannelCredentials.createInsecure(),
    secretPolicy,
    tlsPolicy,
  };
}

/** Encrypts each new connection and proves the cluster secret on it, before HTTP/2 begins. */
export class ProvingChannelCredentials extends ChannelCredentials {
  /** Called with each new TCP connection. */
  onSocket: (socket: Socket) => void = () => {};
  readonly #inner: ChannelCredentials;
  readonly #route: ProofRoute;
  readonly #credentials: PeerCredentials;
  readonly #timeoutMs: number;

  constructor(route: ProofRoute, credentials: PeerCredentials, timeoutMs: number) {
    super();
    this.#inner = credentials.channel;
    this.#route = route;
    this.#credentials = credentials;
    this.#timeoutMs = timeoutMs;
  }

  override _isSecure(): boolean {
    return this.#inner._isSecure();
  }

  override _equals(other: ChannelCredentials): boolean {
    return this === other;
  }

  override _createSecureConnector(
    target: experimental.GrpcUri,
    options: ChannelOptions,
    callCredentials?: CallCredentials,
  ): experimental.SecureConnector {
    const inner = this.#inner._createSecureConnector(target, options, callCredentials);
    return {
      connect: async (socket) =>
        inner.connect(await endAfter(this.#timeoutMs, socket, () => this.#prepare(socket))),
      waitForReady: () => inner.waitForReady(),
      getCallCredentials: () => inner.getCallCredentials(),
      destroy: () => inner.destroy(),
    };
  }

  async #prepare(socket: Socket): Promise<Socket> {
    const { secretPolicy, tlsPolicy } = this.#credentials;
    this.onSocket(socket);
    const secured =
      tlsPolicy === null ? socket : await secureAsDialler(socket, this.#route, tlsPolicy);
    if (secretPolicy !== null) {
      await proveAsDialler(secured, this.#route, secretPolicy);
    }
    return secured;
  }
}
