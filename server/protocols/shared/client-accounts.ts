import type { Socket } from "node:net";
import { clientOf } from "../../base/api/client-name.ts";
import type { ServiceError } from "../../base/api/errors.ts";
import type { Account, Budget } from "../../base/budget/budget.ts";
import { LastingConnection } from "../../base/budget/lasting-connection.ts";
import { schedulerOf } from "./fair-scheduler.ts";
import type { ProxiedRequest, TrustedProxies } from "./proxies.ts";

/**
 * Decides toward whose limits a connection or a request counts. A trusted proxy connects for many
 * clients, so only the limits of the whole node apply to its connections.
 */
export class ClientAccounts {
  readonly #budget: Budget;
  readonly #proxies: TrustedProxies;

  constructor(budget: Budget, proxies: TrustedProxies) {
    this.#budget = budget;
    this.#proxies = proxies;
  }

  /** Counts the file of a new connection until it closes. Returns an error at a limit. */
  count(socket: Socket): ServiceError | null {
    schedulerOf(this.#budget).accepted();
    const { connections } = this.#budget;
    const client = clientOf(socket);
    const refusal = connections.open(client, this.#proxies.has(socket.remoteAddress));
    if (refusal === null) {
      socket.once("close", () => connections.close(client));
    }
    return refusal;
  }

  /** Opens the account of a connection. The caller must close it. */
  open(socket: Socket): Account {
    return this.#proxies.has(socket.remoteAddress)
      ? this.#budget.open(`proxy ${clientOf(socket)}`, Infinity)
      : this.#budget.open(clientOf(socket));
  }

  /** Returns the counter of the watches and waits of a connection that holds `bytes`. */
  lastingOf(socket: Socket, account: Account, bytes: number): LastingConnection {
    const counts = this.#budget.connections;
    return new LastingConnection({ account, bytes, counts, client: clientOf(socket) });
  }

  /** Like `open`, for the client behind a trusted proxy. Returns null for other requests. */
  openForwarded(request: ProxiedRequest): { address: string; account: Account } | null {
    const address = this.#proxies.clientBehind(request);
    return address === null
      ? null
      : { address, account: this.#budget.open(clientOf({ remoteAddress: address })) };
  }
}
