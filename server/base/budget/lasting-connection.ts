import type { ServiceError } from "../api/errors.ts";
import type { Account } from "./budget.ts";
import type { ConnectionCounts } from "./open-files.ts";

/** The share of the limits that a connection uses. */
export interface ConnectionUse {
  readonly account: Account;
  /** The memory that `account` holds for the connection. */
  readonly bytes: number;
  readonly counts: ConnectionCounts;
  /** The name of the client in `counts`. */
  readonly client: string;
}

/** Counts the memory and the file of a connection as lasting while it has a watch or a wait. */
export class LastingConnection {
  readonly #use: ConnectionUse;
  #calls = 0;
  #freeFile = (): void => {};

  constructor(use: ConnectionUse) {
    this.#use = use;
  }

  /** Adds a watch or a wait. Returns an error, and adds nothing, if there is no room. */
  enter(): ServiceError | null {
    if (this.#calls === 0) {
      const { account, bytes, counts, client } = this.#use;
      const outcome = account.lastingRefusal(bytes) ?? counts.last(client);
      if (typeof outcome !== "function") {
        return outcome;
      }
      this.#freeFile = outcome;
      account.addLasting(bytes);
    }
    this.#calls += 1;
    return null;
  }

  /** Must be called once for each successful `enter`. */
  leave(): void {
    this.#calls -= 1;
    if (this.#calls === 0) {
      this.#freeFile();
      this.#use.account.addLasting(-this.#use.bytes);
    }
  }
}
