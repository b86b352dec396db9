import { ServiceError } from "../api/errors.ts";
import { Slots } from "../runtime/slots.ts";
import { Line } from "./line.ts";
import { ConnectionCounts, planFiles } from "./open-files.ts";

/** Limits of the memory that a node holds for clients and other nodes; see `MemoryPlan`. */
export interface BudgetLimits {
  readonly heldBytesMax: number;
  /** Maximum for one owner: a client address or another node. */
  readonly ownerBytesMax: number;
}

/**
 * Amounts up to this size count as small. Larger amounts may fill only `largePart` of a limit. The
 * rest is reserved for small amounts.
 */
const smallBytesMax = 64 * 1024;
const largePart = 0.75;
/**
 * Part of a limit that finished answers may use. It is more than the whole, so that new requests
 * are refused before finished work is discarded.
 */
const answerPart = 1.25;
const retryAfterMs = 1000;
/** Maximum number of commands of one owner's batches that are executed at the same time. */
const batchWritesMax = 256;

/**
 * Counts the bytes that a node holds for its owners: client addresses and other nodes. Each owner
 * has a limit of its own, so one owner cannot use up the memory of all. Amounts above 64 KiB may
 * fill only three quarters of a limit, so small requests still succeed when large requests are
 * refused.
 */
export class Budget {
  readonly #limits: BudgetLimits;
  readonly #accounts = new Map<string, Account>();
  /** The accounts with a waiter for which the node, not the owner, has no room. */
  readonly #stalled = new Set<Account>();
  #heldBytes = 0;
  #connections: ConnectionCounts | null = null;

  constructor(limits: BudgetLimits) {
    this.#limits = limits;
  }

  get heldBytes(): number {
    return this.#heldBytes;
  }

  /** The connections of clients to all ports of the node. */
  get connections(): ConnectionCounts {
    this.#connections ??= new ConnectionCounts(planFiles());
    return this.#connections;
  }

  /** Returns the bytes held for the owner that uses the most. */
  get largestAccountBytes(): number {
    return Math.max(0, ...[...this.#accounts.values()].map((account) => account.heldBytes));
  }

  /**
   * Returns the account of an owner, and creates it if necessary. The caller must call
   * `Account.close` when it no longer needs the account. `bytesMax` is the limit of a new account.
   */
  open(owner: string, bytesMax = this.#limits.ownerBytesMax): Account {
    let account = this.#accounts.get(owner);
    if (account === undefined) {
      account = new Account(bytesMax, {
        hold: (bytes, share) => this.#hold(bytes, share),
        release: (bytes) => this.#release(bytes),
        stalled: (stalled) => this.#stalled.add(stalled),
        unused: (unused) => {
          if (this.#accounts.get(owner) === unused) {
            this.#accounts.delete(owner);
          }
        },
      });
      this.#accounts.set(owner, account);
    }
    account.opened();
    return account;
  }

  #hold(bytes: number, share: number): boolean {
    const fits = this.#heldBytes + bytes <= share * this.#limits.heldBytesMax;
    this.#heldBytes += fits ? bytes : 0;
    return fits;
  }

  #release(bytes: number): void {
    this.#heldBytes -= bytes;
    if (bytes > 0 && this.#stalled.size > 0) {
      // The first account goes to the end, so the accounts take turns at being first.
      const [first, ...others] = this.#stalled;
      this.#stalled.clear();
      others.forEach((account) => account.advance());
      first?.advance();
    }
  }
}

/** The functions of the budget that its accounts call. */
interface Pool {
  hold(bytes: number, share: number): boolean;
  release(bytes: number): void;
  /** Asks for a call of `Account.advance` after the next release. */
  stalled(account: Account): void;
  /** Called when nobody uses the account and it holds nothing. May be called again later. */
  unused(account: Account): void;
}

/** Counts the bytes that a node holds for one owner. */
export class Account {
  /**
   * Runs the writes of the owner's batches, a limited number at a time. A leader executes all
   * waiting small commands together. Without this limit, the writes of other clients would
   * therefore wait for thousands of batch writes.
   */
  readonly batchWrites = new Slots(batchWritesMax);
  /** Number of the owner's requests in progress. `CallLimits` counts them. */
  requests = 0;
  /** Number of those requests that are transfers; see `CallLimits.enterTransfer`. */
  transfers = 0;
  /** The owner's requests that wait for their admission; see `CallLimits.take`. */
  readonly arrivals = new Line();
  /** Memory of the owner's resting calls; see `CallLimits.rest`. */
  restingBytes = 0;
  readonly #bytesMax: number;
  readonly #pool: Pool;
  /** The waiters for small amounts, which do not stand behind those for large amounts. */
  readonly #smallLine = new Line();
  readonly #largeLine = new Line();
  #heldBytes = 0;
  #users = 0;
  /** When the owner last reached its limit. */
  #fullAtMs = -Infinity;

  constructor(bytesMax: number, pool: Pool) {
    this.#bytesMax = bytesMax;
    this.#pool = pool;
  }

  get heldBytes(): number {
    return this.#heldBytes;
  }

  /**
   * Returns whether a body of this size would probably be refused after it was read: it is large,
   * and the owner has just reached its limit and still uses more than half of it.
   */
  isTooBusyFor(bodyBytes: number): boolean {
    return (
      bodyBytes > smallBytesMax &&
      2 * this.#heldBytes > this.#bytesMax &&
      performance.now() - this.#fullAtMs < retryAfterMs
    );
  }

  /**
   * Counts `bytes`. Returns an error, and counts nothing, if `share` of a limit would be exceeded.
   */
  hold(bytes: number, share = bytes > smallBytesMax ? largePart : 1): ServiceError | null {
    const largestBytes = (share > 1 ? share : largePart) * this.#bytesMax;
    if (bytes > largestBytes) {
      return new ServiceError(
        "body_too_large",
        `the request needs ${bytes} bytes of memory, including the stored values that it rewrites; one request may use ${largestBytes}`,
      );
    }
    if (this.#heldBytes + bytes > share * this.#bytesMax) {
      this.#fullAtMs = performance.now();
      return new ServiceError(
        "client_limit",
        "this client has reached its memory limit on this node: read the answers to earlier requests, and send fewer or smaller requests at a time",
        { retryAfterMs },
      );
    }
    if (!this.#pool.hold(bytes, share)) {
      return new ServiceError("overloaded", "this node has reached its memory limit for requests", {
        retryAfterMs,
      });
    }
    this.#heldBytes += bytes;
    return null;
  }

  /** Returns the line in which to wait for `bytes`. */
  lineFor(bytes: number): Line {
    return bytes > smallBytesMax ? this.#largeLine : this.#smallLine;
  }

  /** Like `hold`, for a waiter. After false, its line advances when there may be room. */
  take(bytes: number): boolean {
    const share = bytes > smallBytesMax ? largePart : 1;
    if (this.#heldBytes + bytes > share * this.#bytesMax) {
      return false;
    }
    if (!this.#pool.hold(bytes, share)) {
      this.#pool.stalled(this);
      return false;
    }
    this.#heldBytes += bytes;
    return true;
  }

  /** The largest amount that the owner can ever hold at once. */
  get largestBytes(): number {
    return largePart * this.#bytesMax;
  }

  /** Serves the waiters for which there is room. */
  advance(): void {
    this.#smallLine.advance();
    this.#largeLine.advance();
  }

  release(bytes: number): void {
    this.#heldBytes -= bytes;
    this.#pool.release(bytes);
    if (this.#smallLine.length + this.#largeLine.length > 0) {
      this.advance();
    }
    this.#reportIfUnused();
  }

  opened(): void {
    this.#users += 1;
  }

  /**
   * Must be called once for each `Budget.open`. After the last call, the account remains until it
   * holds nothing. Otherwise a client could avoid its limits by disconnecting before its requests
   * have ended.
   */
  close(): void {
    this.#users -= 1;
    this.#reportIfUnused();
  }

  #reportIfUnused(): void {
    if (this.#users === 0 && this.#heldBytes === 0) {
      this.#pool.unused(this);
    }
  }
}

/** Counts the bytes that one request holds, and releases them together. */
export class Holding {
  readonly #account: Account;
  #bytes = 0;

  constructor(account: Account) {
    this.#account = account;
  }

  /** Counts `bytes`. Returns an error, and counts nothing, when a limit would be exceeded. */
  hold(bytes: number, share?: number): ServiceError | null {
    const refusal = this.#account.hold(bytes, share);
    this.#bytes += refusal === null ? bytes : 0;
    return refusal;
  }

  /** Like `hold`, for a waiter; see `Account.take`. */
  take(bytes: number): boolean {
    const isTaken = this.#account.take(bytes);
    this.#bytes += isTaken ? bytes : 0;
    return isTaken;
  }

  /**
   * Raises the count to the size of a finished answer, which replaces what the request has held so
   * far. Returns an error if even `answerPart` of a limit would be exceeded.
   */
  holdAnswer(bytes: number): ServiceError | null {
    return this.hold(Math.max(0, bytes - this.#bytes), answerPart);
  }

  /** Releases all but `keptBytes`. */
  release(keptBytes = 0): void {
    // A waiter of this holding may be served during the release.
    const bytes = Math.max(0, this.#bytes - keptBytes);
    this.#bytes -= bytes;
    this.#account.release(bytes);
  }
}
