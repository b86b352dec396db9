import { connect, type Socket } from "node:net";
import { encrypt, isConnectionError, type TlsPolicy } from "./peer-tls.ts";
import { greeting } from "./proof.ts";

/**
 * Result of a connection attempt without a call.
 * - `answered`: a process has accepted the connection and sent something. An HTTP/2 server does so
 *   at once, and a TLS server after the client has begun the handshake.
 *   An accepted connection alone proves little, because the kernel also accepts connections for a
 *   paused or dying process.
 * - `locked`: like `answered`, but the process asks for the cluster secret.
 * - `refused`: the machine answers, but no process listens on the port.
 * - `closed`: the connection was accepted, and closed before any byte arrived.
 * - `unreachable`: the host name does not resolve, or there is no route to the address.
 * - `unresolved`: the lookup of the host name did not end in time.
 * - `silent`: nothing arrived in time.
 */
export type ProbeResult =
  | "answered"
  | "locked"
  | "refused"
  | "closed"
  | "unreachable"
  | "unresolved"
  | "silent";

/** Splits `host:port`, or returns null if it is malformed. IPv6 addresses need brackets. */
export function parseAddress(address: string): { host: string; port: number } | null {
  const match = /^(?:\[([0-9a-fA-F:.%]+)\]|([^:\s[\]]+)):(\d{1,5})$/.exec(address);
  const host = match?.[1] ?? match?.[2];
  const port = Number(match?.[3]);
  return host === undefined || !(port <= 65535) ? null : { host, port };
}

/** Returns `host:port`, with brackets around an IPv6 address. */
export function formatAddress(host: string, port: number): string {
  return `${host.includes(":") ? `[${host}]` : host}:${port}`;
}

/**
 * Returns the result for a host at none of whose IP addresses a process has answered. A refusal
 * counts only if no process can be listening at another of these addresses.
 */
export function combined(results: readonly ProbeResult[]): ProbeResult {
  const order = ["closed", "silent", "refused"] as const;
  return order.find((result) => results.includes(result)) ?? "unreachable";
}

/**
 * Connects to a peer's address to find out whether a process answers there, and closes the
 * connection again. Never rejects.
 *
 * gRPC describes the cause of a failed connection only in a text. A probe returns it as a value,
 * within one round trip.
 */
export function probe(
  address: string,
  timeoutMs: number,
  signal: AbortSignal,
  tlsPolicy: TlsPolicy | null = null,
): Promise<ProbeResult> {
  const target = parseAddress(address);
  if (target === null || signal.aborted) {
    return Promise.resolve("unreachable");
  }
  const { promise, resolve } = Promise.withResolvers<ProbeResult>();
  const socket = connect({ ...target, noDelay: true });
  const finish = (result: ProbeResult) => {
    clearTimeout(timer);
    signal.removeEventListener("abort", onAbort);
    socket.destroy();
    resolve(result);
  };
  const onAbort = () => finish("silent");
  const timer = setTimeout(() => finish("silent"), timeoutMs);
  signal.addEventListener("abort", onAbort);
  if (tlsPolicy !== null) {
    // Node.js crashes if a socket that is wrapped in TLS goes on to the next address of a name.
    socket.once("connect", () => shakeHands(socket, tlsPolicy, finish));
  } else {
    socket.once("data", (bytes: Buffer) =>
      finish(bytes.subarray(0, greeting.length).equals(greeting) ? "locked" : "answered"),
    );
    socket.once("end", () => finish("closed"));
  }
  socket.on("error", (error) => finish(classify(error)));
  return promise;
}

/** Begins a TLS handshake, because a TLS server never speaks first. Any reaction counts. */
function shakeHands(
  socket: Socket,
  { certificate }: TlsPolicy,
  finish: (result: ProbeResult) => void,
): void {
  const secure = encrypt(socket, certificate, () => null);
  secure.once("secureConnect", () => finish("answered"));
  secure.on("error", (error) => finish(isConnectionError(error) ? classify(error) : "answered"));
}

const resultOfCode = new Map<string, ProbeResult>([
  ["ECONNREFUSED", "refused"],
  ["ECONNRESET", "closed"],
  ["EPIPE", "closed"],
  ["ETIMEDOUT", "silent"],
]);

function classify(error: Error): ProbeResult {
  if (error instanceof AggregateError) {
    return combined(error.errors.map(classify));
  }
  const code = "code" in error ? String(error.code) : "";
  return resultOfCode.get(code) ?? "unreachable";
}
