import { type ErrorCode, ServiceError, type ServiceErrorOptions } from "../../base/api/errors.ts";
import { limitText } from "../../base/api/limits.ts";
import type { Account, Budget, Holding, RequestCounts } from "../../base/budget/budget.ts";

/** Limits of the requests and watchers that a node serves at the same time. */
export interface AdmissionLimits {
  readonly inflightRequestsMax: number;
  readonly watchersMax: number;
  readonly transfersMax: number;
  /** Maximum size of a body. It is the memory limit of one client; see `BudgetLimits`. */
  readonly ownerBytesMax: number;
  /** Lower limits of bodies. The routes check them, and a refusal here only names them. */
  readonly valueBytesMax: number;
  readonly batchBytesMax: number;
}

/** The requests and watchers in progress, and the memory that they use. */
export interface CallLoad {
  readonly requests: number;
  readonly watchers: number;
  /** Bytes that the budget counts for clients and other nodes; see `Budget`. */
  readonly heldBytes: number;
}

/**
 * The kinds of requests, which have different limits. A `waiting` request may go on to wait, and a
 * `keeping` one renews or ends something that its client holds.
 */
export type AdmissionKind = "short" | "waiting" | "keeping";

/**
 * For each kind: the requests that it is counted with, and the parts of a limit and of its headroom
 * that it may use. A `waiting` request gets some headroom, because it often has no need to wait.
 */
const roomOf = {
  short: { count: "short", part: 1, partOfHeadroom: 1 },
  waiting: { count: "waiting", part: 1, partOfHeadroom: 0.5 },
  keeping: { count: "short", part: 1.125, partOfHeadroom: 1.125 },
} as const;

/** Estimated memory of a request in progress. It covers a body and an answer of up to 8 KiB. */
export const requestBytes = 16 * 1024;
/** Share of a client's memory for idle calls. All clients together get one client's limit. */
const restingPart = 0.625;
const retryAfterMs = 1000;

/**
 * Refuses requests when the node has reached a limit, instead of queueing them. It does so before
 * the body is read. A refused request has therefore changed nothing, and costs the node only
 * microseconds. A protocol whose clients take a refusal as final waits with `take` instead.
 */
export class CallLimits {
  readonly #limits: AdmissionLimits;
  readonly #budget: Budget;
  readonly #onRefused: (code: ErrorCode) => void;
  /** The accounts whose requests wait, in the order in which they get their turn. */
  readonly #awaited = new Set<Account>();
  readonly #requests: RequestCounts = { short: 0, waiting: 0 };
  #watchers = 0;
  #transfers = 0;
  #restingBytes = 0;

  /** Calls `onRefused` for every refused request. */
  constructor(
    limits: AdmissionLimits,
    budget: Budget,
    onRefused: (code: ErrorCode) => void = () => {},
  ) {
    this.#limits = limits;
    this.#budget = budget;
    this.#onRefused = onRefused;
  }

  get load(): CallLoad {
    const { heldBytes } = this.#budget;
    const { short, waiting } = this.#requests;
    return { requests: short + waiting, watchers: this.#watchers, heldBytes };
  }

  /**
   * Counts a request as in progress. Returns an error when a limit is reached. One client may have
   * at most half of the requests that the node allows. `announcedBytes` is the length of the body
   * according to Content-Length.
   */
  enter(
    account: Account,
    holding: Holding,
    announcedBytes: number,
    kind: AdmissionKind,
  ): ServiceError | null {
    const { inflightRequestsMax, ownerBytesMax } = this.#limits;
    const { count, part, partOfHeadroom } = roomOf[kind];
    if (announcedBytes > ownerBytesMax) {
      const detail = [
        `the body has ${announcedBytes} bytes`,
        limitText("value", this.#limits.valueBytesMax),
        limitText("jsonBody", this.#limits.batchBytesMax),
        limitText("clientMemory", ownerBytesMax),
      ];
      return this.#refusal("body_too_large", detail.join("; "), {});
    }
    const own = account.requests[count];
    if (this.#requests[count] >= part * inflightRequestsMax) {
      const why = limitText("requests", inflightRequestsMax);
      const detail = `this node is at its limit: ${why}`;
      return this.#refusal("overloaded", detail, { retryAfterMs, limit: "requests" });
    }
    const ownMax = Math.ceil(inflightRequestsMax / 2);
    if (own >= part * ownMax) {
      const why = limitText("clientRequests", ownMax);
      return this.#refusal("client_limit", `this client is at its limit on this node: ${why}`);
    }
    if (account.isTooBusyFor(announcedBytes)) {
      return this.#refusal(
        "client_limit",
        `this client has just reached its memory limit on this node: ${limitText("clientMemory", ownerBytesMax)}; send fewer large requests at a time`,
      );
    }
    const refusal = this.reported(holding.hold(requestBytes, part, partOfHeadroom));
    if (refusal === null) {
      this.#requests[count] += 1;
      account.requests[count] += 1;
    }
    return refusal;
  }

  /**
   * Like `enter`, for a short request in `Account.arrivals`, and without its memory. After false,
   * that line advances when there may be room.
   */
  take(account: Account): boolean {
    const { inflightRequestsMax } = this.#limits;
    const { short } = this.#requests;
    if (short >= inflightRequestsMax || account.requests.short >= inflightRequestsMax / 2) {
      this.#awaited.add(account);
      return false;
    }
    this.#requests.short += 1;
    account.requests.short += 1;
    return true;
  }

  leave(account: Account, kind: AdmissionKind): void {
    const { count } = roomOf[kind];
    this.#requests[count] -= 1;
    account.requests[count] -= 1;
    if (this.#awaited.size > 0) {
      for (const next of [...this.#awaited]) {
        if (this.#requests.short < this.#limits.inflightRequestsMax) {
          this.#awaited.delete(next);
          next.arrivals.advance();
        }
      }
    }
  }

  /** Counts `bytes` as memory of a request. Returns an error when a limit is reached. */
  hold(holding: Holding, bytes: number): ServiceError | null {
    return this.reported(holding.hold(bytes));
  }

  /** Counts a finished answer; see `Holding.holdAnswer`. */
  holdAnswer(holding: Holding, bytes: number): ServiceError | null {
    return bytes > requestBytes ? this.reported(holding.holdAnswer(bytes)) : null;
  }

  /** Records a call that has waited for room in vain, if the whole node has none. */
  countFailedWait(): void {
    if (this.#requests.short >= this.#limits.inflightRequestsMax) {
      this.#budget.refusals.add({ limit: "requests" });
    } else if (this.#budget.isAwaited) {
      this.#budget.refusals.add({ limit: "memory" });
    }
  }

  /** Records the error of one part of a request; see `Refusals.count`. */
  countFailure(error: unknown): void {
    this.#budget.refusals.count(error);
  }

  /** Counts a refusal in the metrics, and returns it. */
  reported(refusal: ServiceError | null): ServiceError | null {
    if (refusal !== null) {
      this.#onRefused(refusal.code);
    }
    return refusal;
  }

  /**
   * Counts a watcher: a watch, a long poll, or a wait for a lock or for a key of a queue. Throws
   * when the node has reached its limit of watchers.
   */
  enterWatcher(): void {
    if (this.#watchers >= this.#limits.watchersMax) {
      throw this.#refusal(
        "too_many_watchers",
        `this node is at its limit: ${limitText("watchers", this.#limits.watchersMax)}; ask another node`,
        { retryAfterMs, limit: "watchers" },
      );
    }
    this.#watchers += 1;
  }

  leaveWatcher(): void {
    this.#watchers -= 1;
  }

  /**
   * Adds to the memory of calls that rest between their requests, or subtracts from it. Returns
   * false if they would leave too little for large requests.
   */
  rest(account: Account, bytes: number): boolean {
    const { ownerBytesMax } = this.#limits;
    const fits =
      account.restingBytes + bytes <= restingPart * ownerBytesMax &&
      this.#restingBytes + bytes <= ownerBytesMax;
    account.restingBytes += fits ? bytes : 0;
    this.#restingBytes += fits ? bytes : 0;
    return fits;
  }

  /**
   * Counts a request in progress as a transfer, too: an upload or a download that lasts as long as
   * its client likes. Returns an error when a limit is reached. The limit is far below that of
   * requests, so slow transfers cannot crowd other requests out. One client may use half of it.
   */
  enterTransfer(account: Account): ServiceError | null {
    const { transfersMax } = this.#limits;
    const ownMax = Math.ceil(transfersMax / 2);
    if (account.transfers >= ownMax) {
      const detail = `this client is at its limit on this node: ${limitText("clientTransfers", ownMax)}`;
      return this.#refusal("client_limit", detail);
    }
    if (this.#transfers >= transfersMax) {
      const detail = `this node is at its limit: ${limitText("transfers", transfersMax)}`;
      return this.#refusal("overloaded", detail, { retryAfterMs, limit: "transfers" });
    }
    this.#transfers += 1;
    account.transfers += 1;
    return null;
  }

  leaveTransfer(account: Account): void {
    this.#transfers -= 1;
    account.transfers -= 1;
  }

  #refusal(
    code: ErrorCode,
    detail: string,
    options: ServiceErrorOptions = { retryAfterMs },
  ): ServiceError {
    this.#onRefused(code);
    return new ServiceError(code, detail, options);
  }
}
