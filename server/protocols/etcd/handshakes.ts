import { constants } from "node:crypto";
import type { Socket } from "node:net";
import { createServer, type DetailedPeerCertificate, type Server, type TLSSocket } from "node:tls";
import type { LiveCertificate } from "../../../cluster/transport/certificate.ts";
import type { PortConnection, ShownCertificate } from "./connection.ts";

/** Receives the socket, decrypted if there is TLS, and the protocol of its client. */
type Ready = (socket: Socket, isHttp2: boolean) => void;

/** A connection of HTTP/2 begins with these bytes, and no method of HTTP/1.1 does. */
const http2Start = "PRI ";
/** A resumed session would keep the old certificate of a client that has renewed it. */
const noResumption = { secureOptions: constants.SSL_OP_NO_TICKET };

/** Sets up TLS on new connections, and finds out which version of HTTP they speak. */
export class Handshakes {
  readonly #certificate: LiveCertificate | null;
  readonly #tls: Server | null = null;
  /** The connections in their TLS handshake, by their addresses. */
  readonly #waiting = new Map<
    string,
    { readonly connection: PortConnection; readonly ready: Ready }
  >();

  /** Calls `onAuthorities` when the trusted authorities have changed. */
  constructor(certificate: LiveCertificate | null, onAuthorities: () => void) {
    this.#certificate = certificate;
    if (certificate !== null) {
      const { context } = certificate.current;
      const tls = createServer({
        ...context,
        ...noResumption,
        ALPNProtocols: ["h2", "http/1.1"],
        requestCert: context.ca !== undefined,
        // A client without a certificate can still have a token.
        rejectUnauthorized: false,
      });
      let authorities = context.ca;
      certificate.onChange((next) => {
        tls.setSecureContext({ ...next.context, ...noResumption });
        if (next.context.ca !== authorities) {
          authorities = next.context.ca;
          // A handshake in progress would still trust the old authorities.
          this.#waiting.forEach(({ connection }) => connection.socket.destroy());
          onAuthorities();
        }
      });
      tls.on("tlsClientError", (_error, socket) => socket.destroy());
      this.#tls = tls.on("secureConnection", (socket) => this.#secured(socket));
    }
  }

  /** Calls `ready`, unless the connection closes before. */
  begin(connection: PortConnection, ready: Ready): void {
    const { socket } = connection;
    if (this.#tls === null) {
      sniff(socket.resume(), Buffer.alloc(0), ready);
      return;
    }
    const addresses = addressesOf(socket);
    this.#waiting.set(addresses, { connection, ready });
    socket.once("close", () => {
      // A new connection may have the same addresses by now.
      if (this.#waiting.get(addresses)?.connection === connection) {
        this.#waiting.delete(addresses);
      }
    });
    this.#tls.emit("connection", socket);
  }

  #secured(socket: TLSSocket): void {
    const waiting = this.#waiting.get(addressesOf(socket));
    this.#waiting.delete(addressesOf(socket));
    socket.on("error", () => socket.destroy());
    if (waiting === undefined) {
      socket.destroy();
      return;
    }
    socket.disableRenegotiation();
    // Without ca.crt, Node would accept the certificates of all public authorities.
    const isTrusted = socket.authorized && this.#certificate?.current.context.ca !== undefined;
    waiting.connection.certificate = shownBy(socket, isTrusted);
    waiting.ready(socket, socket.alpnProtocol === "h2");
  }
}

function shownBy(socket: TLSSocket, isTrusted: boolean): ShownCertificate | null {
  const shown: Partial<DetailedPeerCertificate> = socket.getPeerCertificate(true) ?? {};
  const name: unknown = shown.subject?.CN;
  if (shown.valid_to === undefined) {
    return null;
  }
  if (!isTrusted || typeof name !== "string") {
    return { name: null, expiresMs: Infinity };
  }
  const chain = new Set([shown]);
  for (const { issuerCertificate } of chain) {
    if (issuerCertificate) {
      chain.add(issuerCertificate);
    }
  }
  // An authority that has expired was not needed to verify the certificate.
  const ends = [...chain].map(({ valid_to = "" }) => Date.parse(valid_to));
  const laterEnds = ends.filter((endMs) => endMs > Date.now());
  return { name, expiresMs: Math.min(Date.parse(shown.valid_to), ...laterEnds) };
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
