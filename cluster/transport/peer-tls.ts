import { X509Certificate } from "node:crypto";
import type { Socket } from "node:net";
import { connect, createServer, type Server, type TLSSocket } from "node:tls";
import type { ServerUnaryCall } from "@grpc/grpc-js";
import { certifiedNodes, type LiveCertificate } from "./certificate.ts";
import { ProofError, type ProofRoute } from "./proof.ts";
import { peek } from "./socket-messages.ts";

/** A gRPC call, from which the certificate of the other node can be read. */
interface CertifiedCall {
  getAuthContext(): ReturnType<ServerUnaryCall<unknown, unknown>["getAuthContext"]> | null;
}

/** Rules for TLS between nodes. */
export interface TlsPolicy {
  readonly certificate: LiveCertificate;
  /**
   * Whether a node without a certificate is refused. False while operators introduce TLS.
   */
  readonly isRequired: boolean;
}

const protocols = ["h2"];
/** First byte of a TLS handshake. Neither HTTP/2 nor a proof of the secret begins with it. */
const handshakeByte = 22;
/** Time that an acceptor waits for a handshake if TLS is not required. */
const acceptorPatienceMs = 50;
/**
 * Time that a dialler waits for unencrypted data from the acceptor if TLS is not required. If none
 * arrives, the dialler begins a TLS handshake. An acceptor sends nothing while it waits for a
 * handshake and then for a proof of the secret, so this time must be longer than both waits
 * together.
 */
const diallerPatienceMs = 250;

/**
 * Encrypts a new connection to another node. Checks that the certificate of that node has the same
 * authority and cluster as this node's certificate, and that it is valid for the node `to`, unless
 * `to` is empty. Without `isRequired`, returns the socket itself if the other node uses no TLS.
 * Rejects if the check fails or the socket closes.
 */
export async function secureAsDialler(
  socket: Socket,
  { to }: Pick<ProofRoute, "to">,
  { certificate, isRequired }: TlsPolicy,
): Promise<Socket> {
  if (!isRequired && (await peek(socket, 1, diallerPatienceMs)) !== null) {
    return socket;
  }
  const { promise, resolve, reject } = Promise.withResolvers<Socket>();
  const secure = encrypt(socket, certificate, (theirs) => objectionTo(theirs, to, certificate));
  secure.once("secureConnect", () => resolve(secure));
  secure.on("error", reject);
  secure.once("close", () => reject(new Error("the connection was closed")));
  return promise;
}

/**
 * Begins a TLS handshake on a new connection. `object` returns the reason to refuse the certificate
 * of the other node, or null. It is not called if another authority has issued the certificate.
 */
export function encrypt(
  socket: Socket,
  { current }: LiveCertificate,
  object: (theirs: X509Certificate) => string | null,
): TLSSocket {
  return connect({
    socket,
    secureContext: current.secureContext,
    ALPNProtocols: protocols,
    // The certificate must contain the node's id, not its host name.
    checkServerIdentity: (_host, { raw }) => {
      const problem = object(new X509Certificate(raw));
      return problem === null ? undefined : new ProofError(problem, "certificate");
    },
  });
}

/**
 * Returns the reason to refuse a node with this certificate as a sentence, or null. `id` is the id
 * that the node must have. It is empty if any node of the cluster is acceptable.
 */
export function objectionTo(
  theirs: X509Certificate | undefined,
  id: string,
  { current }: LiveCertificate,
): string | null {
  const cluster = current.nodes[0]?.cluster;
  const nodes = theirs === undefined ? [] : certifiedNodes(theirs);
  if (nodes.length === 0) {
    return "the peer's certificate is not for a node";
  }
  const own = nodes.filter((node) => node.cluster === cluster);
  if (own.length === 0) {
    return `the peer's certificate is for the cluster ${nodes[0]?.cluster}, not ${cluster}`;
  }
  return id === "" || own.some((node) => node.id === id)
    ? null
    : `the peer's certificate is for ${own.map((node) => node.id).join(", ")}, not ${id}`;
}

/**
 * Returns the reason to refuse a call in which the other node says that it is `id`, although its
 * certificate is for another node. Null if there is no reason.
 */
export function impersonation(
  call: CertifiedCall,
  id: string,
  policy: TlsPolicy | null,
): string | null {
  const raw = call.getAuthContext()?.sslPeerCertificate?.raw;
  if (policy === null || (raw === undefined && !policy.isRequired)) {
    return null;
  }
  return objectionTo(raw && new X509Certificate(raw), id, policy.certificate);
}

/**
 * Returns whether an error of a TLS socket concerns its connection. All other errors concern the
 * handshake, for example a certificate of an unknown authority.
 */
export function isConnectionError(error: Error): boolean {
  return "syscall" in error || ("code" in error && error.code === "ECONNRESET");
}

/** Encrypts accepted connections from other nodes. */
export class TlsAcceptor {
  readonly #policy: TlsPolicy;
  readonly #server: Server;
  /** Handshakes in progress, by the address of the dialler. */
  readonly #waiting = new Map<string, PromiseWithResolvers<TLSSocket>>();

  constructor(policy: TlsPolicy) {
    this.#policy = policy;
    const { certificate } = policy;
    // This server does not listen. It gets its connections from `accept`.
    this.#server = createServer({
      ...certificate.current.context,
      ALPNProtocols: protocols,
      requestCert: true,
      // `accept` refuses the connection instead, with a reason for the log.
      rejectUnauthorized: false,
    });
    certificate.onChange(({ context }) => this.#server.setSecureContext(context));
    this.#server.on("secureConnection", (secure) =>
      this.#waiting.get(addressOf(secure))?.resolve(secure),
    );
    this.#server.on("tlsClientError", (error, secure) => {
      // A probe hangs up when the peer has answered at another address. That is no refusal.
      const reason = isConnectionError(error)
        ? error
        : new ProofError(error.message, "certificate");
      this.#waiting.get(addressOf(secure))?.reject(reason);
    });
  }

  /**
   * Encrypts an accepted connection. Rejects with a ProofError if the dialler has no certificate of
   * a node of this cluster, or with another error if the socket closes. Without `isRequired`,
   * returns the socket itself if the dialler does not begin a handshake.
   */
  async accept(socket: Socket): Promise<Socket> {
    const { certificate, isRequired } = this.#policy;
    if (!isRequired && (await peek(socket, 1, acceptorPatienceMs))?.[0] !== handshakeByte) {
      return socket;
    }
    const address = addressOf(socket);
    const handshake = Promise.withResolvers<TLSSocket>();
    this.#waiting.set(address, handshake);
    socket.once("close", () => handshake.reject(new Error("the connection was closed")));
    this.#server.emit("connection", socket);
    try {
      const secure = await handshake.promise;
      const problem = secure.authorized
        ? objectionTo(secure.getPeerX509Certificate(), "", certificate)
        : `the peer's certificate is not valid: ${String(secure.authorizationError)}`;
      if (problem !== null) {
        throw new ProofError(problem, "certificate");
      }
      return secure;
    } finally {
      this.#waiting.delete(address);
    }
  }
}

function addressOf({ remoteAddress, remotePort }: Socket): string {
  return `${remoteAddress} ${remotePort}`;
}
