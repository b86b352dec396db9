import { ServiceError } from "../api/errors.ts";
import type { Principal } from "../api/principal.ts";

/** Interval at which the rights of waiting clients are checked. */
export const recheckMs = 250;
const retryMsMax = 1000;

/**
 * Limits the time for which a node can miss a change of users or roles. The node trusts its copy
 * for that long after it has sent a query that the meta shard confirmed. So a restart gains no
 * time.
 */
export class RevocationBound {
  readonly #boundMs: number;
  readonly #clock: () => number;
  #confirmedMs = -Infinity;
  #askedMs = -Infinity;
  #questions = 0;
  #hasFailed = false;

  /** `clock` returns monotonic milliseconds. */
  constructor(boundMs: number, clock: () => number) {
    this.#boundMs = boundMs;
    this.#clock = clock;
  }

  /** Whether the time is over. It ends early enough for the next check of open requests. */
  get isLapsed(): boolean {
    return this.#clock() - this.#confirmedMs >= this.#boundMs - recheckMs;
  }

  /** Whether the last question that has ended was not confirmed. */
  get hasFailed(): boolean {
    return this.#hasFailed;
  }

  /** Whether the node should ask now, so that its clients never wait for that. */
  get isDue(): boolean {
    const intervalMs = Math.min(this.#hasFailed ? retryMsMax : Infinity, this.#boundMs / 8);
    return this.#questions === 0 && this.#clock() - this.#askedMs >= intervalMs;
  }

  /** Asks the meta shard through `confirm`, and resolves to its result. */
  async ask(confirm: () => Promise<boolean>): Promise<boolean> {
    const askedMs = this.#clock();
    this.#askedMs = askedMs;
    this.#questions += 1;
    const isCurrent = await confirm().finally(() => (this.#questions -= 1));
    this.#hasFailed = !isCurrent;
    if (isCurrent) {
      this.#confirmedMs = Math.max(this.#confirmedMs, askedMs);
    }
    return isCurrent;
  }
}

/** Returns whether a node must refuse a client, because its rights may have been revoked. */
export function isSuspended(access: { readonly isLapsed: boolean }, client: Principal): boolean {
  return access.isLapsed && client.kind !== "node";
}

/** Returns the error for a suspended client. Another node may serve it. */
export function suspended(): ServiceError {
  const detail =
    "shard 0 has not confirmed the users and roles of this node within --revocation-delay-max, so it serves no keys; to read its own copy, restart it with --revocation-delay-max none";
  return new ServiceError("no_leader", detail, { retryAfterMs: 1000 });
}
