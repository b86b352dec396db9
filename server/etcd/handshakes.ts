import type { Socket } from "node:net";
import { createServer, type Server, type TLSSocket } from "node:tls";
import type { LiveCertificate } from "../../cluster/transport/certificate.ts";
import type { Connection } from "./connection.ts";

/** Receives the socket above TLS, if there is TLS, and the protocol of its client. */
type Ready = (socket: Socket, isHttp2: boolean) => void;

/** A connection of HTTP/2 begins with these bytes, and no method of HTTP/1.1 does. */
const http2Start = "PRI ";

/** Sets up TLS on new connections, and finds out which version of HTTP they speak. */
export class Handshakes {
  readonly #certificate: LiveCertificate | null;
  readonly #tls: Server | null = null;
  /** The connections in their TLS handshake, by their addresses. */
  readonly #waiting = new Map<string, { readonly connection: Connection; readonly ready: Ready }>();

  constructor(certificate: LiveCertificate | null) {
    this.#certificate = certificate;
    if (certificate !== null) {
      const { context } = certificate.current;
      const tls = createServer({
        ...context,
        ALPNProtocols: ["h2", "http/1.1"],
        requestCert: context.ca !== undefined,
        // A client without a certificate can still have a token.
        rejectUnauthorized: false,
      });
      certificate.onChange((next) => tls.setSecureContext(next.context));
      tls.on("tlsClientError", (_error, socket) => socket.destroy());
      this.#tls = tls.on("secureConnection", (socket) => this.#secured(socket));
    }
  }

  /** Calls `ready`, unless the connection closes before. */
  begin(connection: Connection, ready: Ready): void {
    const { socket } = connection;
    if (this.#tls === null) {
      sniff(socket, Buffer.alloc(0), ready);
      return;
    }
    const addresses = addressesOf(socket);
    this.#waiting.set(addresses, { connection, ready });
    socket.once("close", () => this.#waiting.delete(addresses));
    this.#tls.emit("connection", socket);
  }

  #secured(socket: TLSSocket): void {
    const waiting = this.#waiting.get(addressesOf(socket));
    socket.on("error", () => socket.destroy());
    if (waiting === undefined) {
      socket.destroy();
      return;
    }
    socket.disableRenegotiation();
    // Without ca.crt, Node would accept the certificates of all public authorities.
    if (socket.authorized && this.#certificate?.current.context.ca !== undefined) {
      const { subject, valid_to } = socket.getPeerCertificate();
      const name: unknown = subject?.CN;
      if (typeof name === "string") {
        waiting.connection.certificate = { name, expiresMs: Date.parse(valid_to) };
      }
    }
    waiting.ready(socket, socket.alpnProtocol === "h2");
  }
}

function addressesOf({ localAddress, remoteAddress, remotePort }: Socket): string {
  return `${localAddress} ${remoteAddress} ${remotePort}`;
}

/** Reads the first bytes of a connection in clear text, and puts them back. */
function sniff(socket: Socket, earlier: Buffer, ready: Ready): void {
  socket.once("data", (chunk: Buffer) => {
    const bytes = Buffer.concat([earlier, chunk]);
    if (bytes.length < http2Start.length) {
      sniff(socket, bytes, ready);
      return;
    }
    socket.pause().unshift(bytes);
    ready(socket, bytes.toString("latin1", 0, http2Start.length) === http2Start);
  });
}
