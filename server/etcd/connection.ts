import type { Socket } from "node:net";
import type { Account } from "../budget/budget.ts";

/** A call that its connection looks after. */
export interface OpenCall {
  readonly isStream: boolean;
  /** Called every second. */
  look(nowMs: number): void;
  /** Ends the call, because the node stops. */
  stop(): void;
  /** Called when the call or its connection has closed. Later calls have no effect. */
  closed(): void;
}

/** The connection of a client. */
export interface Connection {
  /** The socket below TLS. */
  readonly socket: Socket;
  readonly remoteAddress: string;
  readonly account: Account;
  readonly calls: Set<OpenCall>;
  /** The common name and the end of a verified client certificate. */
  certificate: { readonly name: string; readonly expiresMs: number } | null;
  /** Time at which the connection is closed if it has no call. */
  idleUntilMs: number;
  /** Closes the connection as soon as its calls have ended. */
  close: () => void;
}
