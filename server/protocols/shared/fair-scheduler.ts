import { performance } from "node:perf_hooks";
import type { Account, Budget } from "../../base/budget/budget.ts";
import { soon } from "../../base/runtime/timers.ts";

/** Work of a client that waits for its slice, such as the requests of a connection. */
interface Waiting {
  readonly account: Account;
  /** Whether the next piece of work is so short that others can begin together with it. */
  readonly isShort: boolean;
  /** Whether the next piece of work cannot wait, and overtakes the same client's other work. */
  readonly isUrgent?: boolean;
  /** Begins the next piece of work. Returns whether another piece can begin, too. */
  beginNext(): boolean;
}

/** Time that each iteration of the event loop may spend on requests before others have to wait. */
const roundMs = 5;
/** Maximum number of requests that begin together. */
const togetherMax = 64;
/** Number of waiting pieces of one client from which its urgent work passes the rest. */
const crowdMin = 16;

const schedulers = new WeakMap<Budget, FairScheduler>();

/** Returns the scheduler that all ports share whose clients have their accounts in `budget`. */
export function schedulerOf(budget: Budget): FairScheduler {
  const scheduler = schedulers.get(budget) ?? new FairScheduler();
  schedulers.set(budget, scheduler);
  return scheduler;
}

/**
 * Decides when requests begin, and when streams continue. If there is much to do, each iteration of
 * the event loop does only a part of it, so messages of other nodes are handled in time. Each
 * client gets a slice of that time, one after another, so a client with many connections does not
 * delay the others.
 *
 * Many requests begin together, after the event loop has read all its sockets. Each step then runs
 * for all of them while its code is in the processor's caches. This saves a fifth of the processor
 * time of a write.
 */
export class FairScheduler {
  /** Work that can begin. The client whose slice is next comes first. */
  readonly #waiting = new Map<Account, Set<Waiting>>();
  /** The urgent part of that work, for clients with much waiting work. No set is empty. */
  readonly #urgent = new Map<Account, Set<Waiting>>();
  /** Whether a round is planned or running. */
  #hasRound = false;
  #roundEndMs = 0;
  /** Whether a connection has arrived since the last attempt to start a round. */
  #hasAccepted = false;
  /** When the first stream has continued without waiting in this iteration of the event loop. */
  #streamsStartMs: number | null = null;

  /**
   * Returns null if a stream may continue at once. Otherwise returns a promise that resolves when
   * its client has the next slice. Short pieces of work begin together.
   */
  next(account: Account, isShort = false): Promise<void> | null {
    return this.#waiting.size === 0 && this.#haveStreamsTime()
      ? null
      : new Promise((resolve) => this.inSlice(account, 0, resolve, isShort));
  }

  /**
   * Calls `run` in a later slice of the client.
   *
   * @param laterMs estimated time of the work that `run` causes in the next iteration of the event
   *   loop, such as reading from a socket
   */
  inSlice(account: Account, laterMs: number, run: () => void, isShort = false): void {
    const beginNext = (): boolean => {
      this.#roundEndMs -= laterMs;
      run();
      return false;
    };
    this.add({ account, isShort, beginNext });
  }

  #haveStreamsTime(): boolean {
    const nowMs = performance.now();
    if (this.#streamsStartMs === null) {
      this.#streamsStartMs = nowMs;
      soon(() => (this.#streamsStartMs = null));
    }
    return nowMs - this.#streamsStartMs < roundMs;
  }

  /**
   * Must be called for each new connection. Node accepts only one connection per iteration of the
   * event loop. So if a round has left work undone, the next one waits while further connections
   * arrive, but at most for `roundMs`.
   * Otherwise, a new client would wait a whole round for each connection that came before its own.
   */
  accepted(): void {
    this.#hasAccepted = true;
  }

  /** Adds work that can begin. Its `beginNext` is called later. */
  add(work: Waiting): void {
    const ofClient = this.#waiting.get(work.account);
    if (ofClient === undefined) {
      this.#waiting.set(work.account, new Set([work]));
    } else {
      ofClient.add(work);
      if (ofClient.size > crowdMin && work.isUrgent === true) {
        const urgent = this.#urgent.get(work.account) ?? new Set();
        this.#urgent.set(work.account, urgent.add(work));
      }
    }
    this.#planRound();
  }

  /** Removes work, for example of a connection that has closed. */
  delete(work: Waiting): void {
    deleteFrom(this.#waiting, work);
    deleteFrom(this.#urgent, work);
  }

  /** @param acceptMs how long the round may wait for new connections; see `accepted` */
  #planRound(acceptMs = 0): void {
    if (!this.#hasRound && this.#waiting.size > 0) {
      this.#hasRound = true;
      soon(() => this.#startRound(performance.now() + acceptMs));
    }
  }

  #startRound(latestMs: number): void {
    const waits = this.#hasAccepted && performance.now() < latestMs;
    this.#hasAccepted = false;
    if (waits) {
      soon(() => this.#startRound(latestMs));
    } else {
      void this.#runRound();
    }
  }

  async #runRound(): Promise<void> {
    this.#roundEndMs = performance.now() + roundMs;
    this.#beginTogether();
    while (this.#mayContinue) {
      // Let these requests do their asynchronous work first, so that it counts for this round.
      await new Promise((resolve) => process.nextTick(resolve));
      if (this.#mayContinue) {
        this.#beginTogether();
      }
    }
    this.#hasRound = false;
    this.#planRound(roundMs);
  }

  get #mayContinue(): boolean {
    return this.#waiting.size > 0 && performance.now() < this.#roundEndMs;
  }

  /** Begins short pieces of work, and at most one long piece. */
  #beginTogether(): void {
    for (let count = 0; count < togetherMax; count += 1) {
      const work = this.#takeNext();
      if (work === undefined) {
        return;
      }
      const { isShort } = work;
      if (work.beginNext()) {
        this.add(work);
      }
      if (!isShort || !this.#mayContinue) {
        return;
      }
    }
  }

  /** Removes and returns the next work of the next client, and moves that client to the end. */
  #takeNext(): Waiting | undefined {
    const ofClient = this.#waiting.values().next().value;
    const oldest = ofClient?.values().next().value;
    if (ofClient === undefined || oldest === undefined) {
      return undefined;
    }
    const { account } = oldest;
    const work = this.#urgent.get(account)?.values().next().value ?? oldest;
    if (this.#waiting.size > 1) {
      this.#waiting.delete(account);
      this.#waiting.set(account, ofClient);
    }
    this.delete(work);
    return work;
  }
}

function deleteFrom(byClient: Map<Account, Set<Waiting>>, work: Waiting): void {
  const ofClient = byClient.get(work.account);
  ofClient?.delete(work);
  if (ofClient?.size === 0) {
    byClient.delete(work.account);
  }
}
