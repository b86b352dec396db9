import { once } from "node:events";
import { Agent, request as httpRequest } from "node:http";
import { connect, type Socket } from "node:net";
import { setTimeout as delay } from "node:timers/promises";
import type { Target } from "./hostile-case.ts";

/**
 * Address from which the attacker connects. It differs from the address of the honest clients, as
 * on a real network. On Linux, all addresses that begin with 127 are local.
 */
const attackerAddress = process.platform === "linux" ? "127.0.0.66" : "127.0.0.1";

/** Options of `openSocket`. */
export interface SocketOptions {
  /** Whether the attacker reads the answers. If false, it never reads a byte. */
  readonly reads?: boolean;
  /** Port to connect to. If it is missing, the attacker connects to the port for clients. */
  readonly port?: number;
}

/**
 * Opens a connection to the node, or returns null if the node refuses it. When the connection ends,
 * counts it as `cut`.
 */
export async function openSocket(
  target: Target,
  { reads = true, port = target.port }: SocketOptions = {},
): Promise<Socket | null> {
  const { host, note, signal } = target;
  const socket = connect({ host, port, localAddress: attackerAddress });
  socket.on("error", () => {});
  socket.once("close", () => signal.aborted || note("cut"));
  if (reads) {
    socket.on("data", (bytes: Buffer) => noteStatuses(target, bytes));
  } else {
    socket.pause();
  }
  try {
    await once(socket, "connect", { signal });
    note("connection");
    return socket;
  } catch {
    return null;
  }
}

function noteStatuses({ note }: Target, bytes: Buffer): void {
  for (const [, status = ""] of bytes.toString("latin1").matchAll(/HTTP\/1\.1 (\d{3}) /g)) {
    note(status);
  }
}

const agent = new Agent({ keepAlive: true, maxSockets: Infinity });

/** One request of the attacker. */
export interface HostileRequest {
  readonly method?: string;
  readonly path: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: string | Uint8Array;
}

/** Sends a request and reads the whole answer. Never rejects, even without an answer. */
export function send(target: Target, request: HostileRequest): Promise<{ readonly etag: string }> {
  const { host, port, signal, note } = target;
  const { method = "GET", path, headers = {}, body } = request;
  return new Promise((resolve) => {
    const options = { host, port, method, path, headers, agent, signal };
    const sent = httpRequest({ ...options, localAddress: attackerAddress }, (response) => {
      note(String(response.statusCode));
      response.resume();
      response.once("error", () => {});
      response.once("close", () => resolve({ etag: response.headers.etag ?? "" }));
    });
    sent.once("error", () => {
      if (!signal.aborted) {
        note("cut");
      }
      resolve({ etag: "" });
    });
    sent.end(body);
  });
}

/** Repeats `work` until the attack ends, with `size` calls at the same time. */
export async function crowd(
  { signal }: Target,
  size: number,
  work: (place: number, round: number) => Promise<unknown>,
): Promise<void> {
  const members = Array.from({ length: size }, async (_, place) => {
    for (let round = 0; !signal.aborted; round += 1) {
      await work(place, round);
    }
  });
  await Promise.all(members);
}

/** Sends the same requests on several connections, and reads nothing until the attack ends. */
export function sendUnread(target: Target, connections: number, requests: string): Promise<void> {
  return crowd(target, connections, async () => {
    const socket = await openSocket(target, { reads: false });
    socket?.write(requests);
    await untilOver(target);
  });
}

/** Resolves when the attack ends. */
export async function untilOver({ signal }: Target): Promise<void> {
  if (!signal.aborted) {
    await once(signal, "abort");
  }
}

/** Resolves after a pause, or when the attack ends. */
export async function pause({ signal }: Target, ms: number): Promise<void> {
  await delay(ms, undefined, { signal }).catch(() => {});
}

/** Returns the head of an HTTP request, including the empty line at its end. */
export function head(method: string, path: string, headers: readonly string[] = []): string {
  return [`${method} ${path} HTTP/1.1`, "Host: localhost", ...headers, "", ""].join("\r\n");
}

/** Returns the request for a transaction without comparisons. */
export function transaction(success: readonly object[]): HostileRequest {
  return { method: "POST", path: "/v1/txn", body: JSON.stringify({ success }) };
}
