import { ServiceError } from "../api/errors.ts";
import { limitText } from "../api/limits.ts";
import { Semaphore } from "../runtime/semaphore.ts";
import { WaitQueue } from "./wait-queue.ts";
import { ConnectionCounts, type FilePlan, planFiles } from "./open-files.ts";
import { Refusals } from "./refusals.ts";
import { Share } from "./share.ts";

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
 * refused. Watches and waits leave room for other requests; see `Share`.
 */
export class Budget {
  /** The refusals that the clients of all ports have got. */
  readonly refusals = new Refusals();
  readonly #limits: BudgetLimits;
  readonly #accounts = new Map<string, Account>();
  /** The accounts that wait because the node's limit is reached, not their own. */
  readonly #stalled = new Set<Account>();
  readonly #memory: Share;
  #connections: ConnectionCounts | null;

  constructor(limits: BudgetLimits, files?: FilePlan) {
    this.#limits = limits;
    this.#memory = new Share(limits.heldBytesMax);
    this.#connections = files === undefined ? null : new ConnectionCounts(files);
  }

  get heldBytes(): number {
    return this.#memory.used;
  }

  /** Whether a call waits for the memory of the node, and not for that of its owner. */
  get isAwaited(): boolean {
    return this.#stalled.size > 0;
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
        memory: this.#memory,
        freed: () => this.#advance(),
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

  #advance(): void {
    if (this.#stalled.size > 0) {
      // The first account goes to the end, so the accounts take turns at being first.
      const [first, ...others] = this.#stalled;
      this.#stalled.clear();
      others.forEach((account) => account.advance());
      first?.advance();
    }
  }
}

/** The parts of the budget that its accounts use. */
interface Pool {
  /** The memory of the whole node. */
  readonly memory: Share;
  /** Called when the node has got more room. */
  freed(): void;
  /** Asks for a call of `Account.advance` after the next `freed`. */
  stalled(account: Account): void;
  /** Called when nobody uses the account and it holds nothing. May be called again later. */
  unused(account: Account): void;
}

/** Numbers of requests in progress. Those that may go on to wait are counted separately. */
export interface RequestCounts {
  short: number;
  waiting: number;
}

/** Counts the bytes that a node holds for one owner. */
export class Account {
  /**
   * Runs the writes of the owner's batches, a limited number at a time. A leader executes all
   * waiting small commands together. Without this limit, the writes of other clients would
   * therefore wait for thousands of batch writes.
   */
  readonly batchWrites = new Semaphore(batchWritesMax);
  /** Number of the owner's requests in progress. `CallLimits` counts them. */
  readonly requests: RequestCounts = { short: 0, waiting: 0 };
  /** Number of those requests that are transfers; see `CallLimits.enterTransfer`. */
  transfers = 0;
  /** The owner's requests that wait for their admission; see `CallLimits.take`. */
  readonly arrivals = new WaitQueue();
  /** Memory of the owner's resting calls; see `CallLimits.rest`. */
  restingBytes = 0;
  readonly #memory: Share;
  readonly #pool: Pool;
  /** Each kind of waiter has its own queue, so none blocks another for which there is room. */
  readonly #lines = {
    passing: { small: new WaitQueue(), large: new WaitQueue() },
    lasting: { small: new WaitQueue(), large: new WaitQueue() },
  };
  #users = 0;
  /** When the owner last reached its limit. */
  #fullAtMs = -Infinity;

  constructor(bytesMax: number, pool: Pool) {
    this.#memory = new Share(bytesMax);
    this.#pool = pool;
  }

  get heldBytes(): number {
    return this.#memory.used;
  }

  /**
   * Returns whether a body of this size would probably be refused after it was read: it is large,
   * and the owner has just reached its limit and still uses more than half of it.
   */
  isTooBusyFor(bodyBytes: number): boolean {
    return (
      bodyBytes > smallBytesMax &&
      !this.#memory.fits(0, 0.5) &&
      performance.now() - this.#fullAtMs < retryAfterMs
    );
  }

  /**
   * Counts `bytes`. Returns an error, and counts nothing, if they exceed `part` of a limit and
   * `partOfHeadroom` of its headroom.
   */
  hold(bytes: number, part = partFor(bytes), partOfHeadroom = part): ServiceError | null {
    const largestBytes = (part > 1 ? part : largePart) * this.#memory.max;
    if (bytes > largestBytes) {
      return new ServiceError(
        "body_too_large",
        `the request needs ${bytes} bytes of memory, including the stored values that it rewrites; ${limitText("requestMemory", largestBytes)}`,
      );
    }
    if (!this.#memory.fits(bytes, part, partOfHeadroom)) {
      this.#fullAtMs = performance.now();
      return new ServiceError(
        "client_limit",
        `this client has reached its memory limit on this node: ${limitText("clientMemory", this.#memory.max)}; read the answers to earlier requests, and send fewer or smaller requests at a time`,
        { retryAfterMs },
      );
    }
    if (!this.#pool.memory.fits(bytes, part, partOfHeadroom)) {
      const detail = `this node has reached its memory limit: ${limitText("memory", this.#pool.memory.max)}`;
      return new ServiceError("overloaded", detail, { retryAfterMs, limit: "memory" });
    }
    this.#memory.used += bytes;
    this.#pool.memory.used += bytes;
    return null;
  }

  /** Returns an error if watches and waits, the "lasting" use, have filled a limit; see `Share`. */
  lastingRefusal(bytes: number): ServiceError | null {
    if (!this.#memory.mayLast(bytes)) {
      return new ServiceError(
        "client_limit",
        `the watches and waits of this client fill its memory limit on this node: ${limitText("clientMemory", this.#memory.max)}; watch a prefix or several keys at once`,
        { retryAfterMs },
      );
    }
    if (!this.#pool.memory.mayLast(bytes)) {
      const detail = `watches and waits fill the memory limit of this node: ${limitText("memory", this.#pool.memory.max)}; ask another node`;
      return new ServiceError("overloaded", detail, { retryAfterMs, limit: "watchers" });
    }
    return null;
  }

  /** Counts held bytes as lasting. A negative number undoes that. */
  addLasting(bytes: number): void {
    this.#memory.lasting += bytes;
    this.#pool.memory.lasting += bytes;
  }

  /** Returns the queue in which to wait for `bytes`. */
  queueFor(bytes: number, isLasting = false): WaitQueue {
    const { small, large } = isLasting ? this.#lines.lasting : this.#lines.passing;
    return bytes > smallBytesMax ? large : small;
  }

  /** Like `hold`, for a waiter. After false, its queue advances when there may be room. */
  take(bytes: number, isLasting = false): boolean {
    const part = partFor(bytes);
    const partOfHeadroom = isLasting ? 0 : part;
    if (!this.#memory.fits(bytes, part, partOfHeadroom)) {
      return false;
    }
    if (!this.#pool.memory.fits(bytes, part, partOfHeadroom)) {
      this.#pool.stalled(this);
      return false;
    }
    this.#memory.used += bytes;
    this.#pool.memory.used += bytes;
    return true;
  }

  /** The largest amount that the owner can ever hold at once. */
  get largestBytes(): number {
    return largePart * this.#memory.max;
  }

  /** Serves the waiters for which there is room. */
  advance(): void {
    const { passing, lasting } = this.#lines;
    passing.small.advance();
    lasting.small.advance();
    passing.large.advance();
    lasting.large.advance();
  }

  /** Serves the waiters of all owners, after this owner has made room. */
  freed(): void {
    this.#pool.freed();
    this.advance();
  }

  release(bytes: number): void {
    this.#memory.used -= bytes;
    this.#pool.memory.used -= bytes;
    if (bytes > 0) {
      this.freed();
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
    if (this.#users === 0 && this.#memory.used === 0) {
      this.#pool.unused(this);
    }
  }
}

function partFor(bytes: number): number {
  return bytes > smallBytesMax ? largePart : 1;
}

/** Counts the bytes that one request holds, and releases them together. */
export class Holding {
  readonly #account: Account;
  readonly #isLasting: boolean;
  #bytes = 0;
  #lastingBytes = 0;

  /** With `isLasting`, all bytes are lasting, and none comes from the headroom. */
  constructor(account: Account, isLasting = false) {
    this.#account = account;
    this.#isLasting = isLasting;
  }

  /** Counts `bytes`. Returns an error, and counts nothing, when a limit would be exceeded. */
  hold(bytes: number, part?: number, partOfHeadroom?: number): ServiceError | null {
    const refusal = this.#account.hold(bytes, part, this.#isLasting ? 0 : partOfHeadroom);
    if (refusal === null) {
      this.#add(bytes);
    }
    return refusal;
  }

  /** Like `hold`, for a waiter; see `Account.take`. */
  take(bytes: number): boolean {
    const isTaken = this.#account.take(bytes, this.#isLasting);
    if (isTaken) {
      this.#add(bytes);
    }
    return isTaken;
  }

  /** Returns the queue in which to wait for `take`. */
  queueFor(bytes: number): WaitQueue {
    return this.#account.queueFor(bytes, this.#isLasting);
  }

  #add(bytes: number): void {
    this.#bytes += bytes;
    if (this.#isLasting) {
      this.#setLasting(this.#bytes);
    }
  }

  /** Counts the bytes that are held now as lasting. Returns an error if there is no room. */
  last(): ServiceError | null {
    const refusal = this.#account.lastingRefusal(this.#bytes - this.#lastingBytes);
    if (refusal === null) {
      this.#setLasting(this.#bytes);
      this.#account.freed();
    }
    return refusal;
  }

  #setLasting(bytes: number): void {
    this.#account.addLasting(bytes - this.#lastingBytes);
    this.#lastingBytes = bytes;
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
    this.#setLasting(Math.min(this.#lastingBytes, this.#bytes));
    this.#account.release(bytes);
  }
}
