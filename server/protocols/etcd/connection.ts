import type { Socket } from "node:net";
import { clientOf } from "../../base/api/client-name.ts";
import type { Account, Budget } from "../../base/budget/budget.ts";
import type { LastingConnection } from "../../base/budget/lasting-connection.ts";
import { type EtcdError, own } from "./errors.ts";

/** Estimated memory of a connection, with HTTP/2 and TLS. */
export const connectionBytes = 64 * 1024;
/** Estimated memory of a connection from which nothing has been read. */
const waitingBytes = 4 * 1024;
/** Part of a limit that connections may fill. The rest is for their calls. */
const connectionsPart = 0.875;
/** Time without a call after which a connection makes room for one that waits. */
const unusedMs = 1000;
/** Time in which a client can read that its connection is retired. */
const noticeMs = 500;
const displaced = own("Unavailable", "another connection needs the memory; connect again");

/** A call in progress, as its connection sees it. */
export interface OpenCall {
  /** Whether the call may stay as long as its client likes. */
  readonly isEndless: () => boolean;
  /** Enforces the time limits of the call. Called every second. */
  checkTimeouts(nowMs: number): void;
  /** Ends the call. */
  stop(reason: EtcdError): void;
  /** Called when the call or its connection has closed. Later calls have no effect. */
  closed(): void;
}

/** The certificate that a client has shown in its handshake. */
export interface ShownCertificate {
  /** The common name. Null if the certificate was not accepted. */
  readonly name: string | null;
  /** Wall-clock time at which an accepted certificate or one of its authorities expires. */
  readonly expiresMs: number;
}

/** The connection of a client. */
export interface PortConnection {
  /** The socket below TLS. */
  readonly socket: Socket;
  readonly remoteAddress: string;
  readonly account: Account;
  readonly lasting: LastingConnection;
  readonly calls: Set<OpenCall>;
  certificate: ShownCertificate | null;
  /** Time at which the connection is closed if it has no call. */
  idleUntilMs: number;
  /** Time at which the latest call has begun. Infinite before the first call. */
  calledMs: number;
  /** The reason why the connection takes no more calls, or null; see `retire`. */
  retired: EtcdError | null;
  /** Closes the connection as soon as its calls have ended. */
  close: () => void;
  /** Called with 1 when a call becomes a watcher, and with -1 when that call has closed. */
  countLasting: (change: 1 | -1) => void;
}

/**
 * Makes a client connect again. Its streams end with `reason`, which must be `Unavailable`, and
 * its other calls finish. With HTTP/2, the client sends its next calls over the new connection.
 */
export function retire(connection: PortConnection, reason: EtcdError): void {
  if (connection.retired === null) {
    connection.retired = reason;
    connection.idleUntilMs = performance.now() + noticeMs;
    [...connection.calls].filter((call) => call.isEndless()).forEach((call) => call.stop(reason));
    connection.close();
  }
}

/** Counts the memory of a port's connections. A connection for which there is no room waits. */
export class ConnectionMemory {
  readonly #pendingCalls: Budget;
  /** The connections that wait, each with the function that lets it in. */
  readonly #waiting = new Map<Account, Set<() => void>>();

  /** `pendingCalls` counts the connections that wait. */
  constructor(pendingCalls: Budget) {
    this.#pendingCalls = pendingCalls;
  }

  /** Calls `begin` as soon as there is room. Returns false if too many connections wait. */
  enter(connection: PortConnection, begin: () => void): boolean {
    const { account, socket } = connection;
    const place = this.#pendingCalls.open(clientOf(connection));
    const hasPlace = place.hold(waitingBytes) === null;
    place.close();
    if (!hasPlace) {
      return false;
    }
    const line = this.#waiting.get(account) ?? new Set();
    const letIn = (): void => {
      place.release(waitingBytes);
      begin();
    };
    socket.once("close", () => {
      if (line.delete(letIn)) {
        place.release(waitingBytes);
      } else {
        account.release(connectionBytes);
      }
      this.#advance(account);
    });
    this.#waiting.set(account, line.add(letIn));
    this.#advance(account);
    return true;
  }

  /** Retires an unused connection for each one of its client that waits. Call it regularly. */
  makeRoom(connections: Iterable<PortConnection>, nowMs: number): void {
    this.#waiting.forEach((_, account) => this.#advance(account));
    const wanted = new Map([...this.#waiting].map(([account, line]) => [account, line.size]));
    for (const connection of connections) {
      const { account, calls, calledMs } = connection;
      const count = wanted.get(account) ?? 0;
      if (count > 0 && calls.size === 0 && nowMs > calledMs + unusedMs) {
        wanted.set(account, count - 1);
        retire(connection, displaced);
      }
    }
  }

  #advance(account: Account): void {
    const line = this.#waiting.get(account);
    for (const letIn of line ?? []) {
      if (account.hold(connectionBytes, connectionsPart) !== null) {
        return;
      }
      line?.delete(letIn);
      letIn();
    }
    this.#waiting.delete(account);
  }
}
