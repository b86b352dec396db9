import { clientOf } from "../../base/api/client-name.ts";
import { type Account, Budget, type BudgetLimits, Holding } from "../../base/budget/budget.ts";
import type { FairScheduler } from "../shared/fair-scheduler.ts";
import { Call, type CallOrigin, type ListenerParts } from "../../data/keyspace/call.ts";

/**
 * Counts the memory of requests before they run. It is separate from the node's budget, so waiting
 * requests cannot take the memory that running ones need to finish.
 */
export class PendingCalls {
  /** Calls that wait, and the bytes that their clients have sent ahead. */
  readonly waiting: Budget;
  /** Large messages, from before they are read until they have been served. */
  readonly intake: Budget;

  constructor({ heldBytesMax, ownerBytesMax }: BudgetLimits) {
    this.waiting = new Budget({ heldBytesMax: heldBytesMax / 3, ownerBytesMax: ownerBytesMax / 2 });
    // A write needs five times its size in the node's budget.
    this.intake = new Budget({ heldBytesMax: heldBytesMax / 7, ownerBytesMax: ownerBytesMax / 9 });
  }
}

/** The parts of a port that all its calls use. */
export interface PortCallOptions extends ListenerParts {
  readonly pendingCalls: PendingCalls;
  readonly scheduler: FairScheduler;
}

/** Estimated memory of a stream that waits for the next renewal. */
const restingBytes = 6 * 1024;
/** A client whose pending calls hold this much memory counts as a heavy user of it. */
const crowdingBytes = 1024 * 1024;

/** A call on an etcd port. It takes turns with other clients, and can wait before it runs. */
export class PortCall extends Call {
  /** Whether the call waits so cheaply that only memory limits the number of such calls. */
  isLight = false;
  /** Tells the connection that the call has become long-lived, or has ceased to be so. */
  readonly countLasting: (change: 1 | -1) => void;
  readonly #options: PortCallOptions;
  readonly #account: Account;
  #waiting: Share | null = null;
  #intake: Share | null = null;

  constructor(
    caller: CallOrigin,
    options: PortCallOptions,
    countLasting: (change: 1 | -1) => void,
  ) {
    super(caller, options);
    this.#options = options;
    this.#account = caller.account;
    this.countLasting = countLasting;
  }

  override nextSlice(isShort = false): Promise<void> | null {
    return this.#options.scheduler.next(this.#account, isShort);
  }

  override becomeWatcher(): void {
    if (this.isLasting) {
      return;
    }
    if (this.isLight) {
      this.rest(restingBytes);
    } else {
      super.becomeWatcher();
    }
    this.isLasting = true;
    this.countLasting(1);
  }

  /** Sets the bytes that the call holds while it waits. Returns false at the limit. */
  countWaiting(bytes: number): boolean {
    this.#waiting?.holding.release();
    if (bytes === 0) {
      return true;
    }
    this.#waiting ??= this.#shareOf(this.#options.pendingCalls.waiting);
    return this.#waiting.holding.hold(bytes, 1) === null;
  }

  /** Whether many other calls of the same client wait. */
  get isCrowding(): boolean {
    return (this.#waiting?.account.heldBytes ?? 0) >= crowdingBytes;
  }

  /** Reserves room for a message before it is read. Waits like `WaitingPart.wait`. */
  reserve(bytes: number, waitMs: number): Promise<void> | null {
    const { account, holding } = (this.#intake ??= this.#shareOf(
      this.#options.pendingCalls.intake,
    ));
    // A message that is larger than the whole room is read alone.
    const counted = Math.min(bytes, account.largestBytes);
    return this.waitIn(account.queueFor(counted), () => holding.take(counted), waitMs);
  }

  /** Releases the reserved room, except for `keptBytes`. */
  unreserve(keptBytes = 0): void {
    this.#intake?.holding.release(keptBytes);
  }

  override end(): void {
    super.end();
    for (const share of [this.#waiting, this.#intake]) {
      share?.holding.release();
      share?.account.close();
    }
  }

  #shareOf(budget: Budget): Share {
    const account = budget.open(clientOf({ remoteAddress: this.client }));
    return { account, holding: new Holding(account) };
  }
}

interface Share {
  readonly account: Account;
  readonly holding: Holding;
}
