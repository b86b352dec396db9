import type { UserMeter } from "./usage.ts";

/** Delay of a free call's error during a flood of failures. Clients allow a renewal 250 ms. */
const failureDelayMs = 200;
/** A take that has waited this long without finding a job is free. The clients wait longer. */
const idleMsMin = 5000;

/**
 * How a call pays for its first operation:
 *
 * - `at_once`: before it runs.
 * - `free`: only if it fails by its client's fault. It is counted all the same.
 * - `unless_idle`: when it ends, unless it has waited for work in vain.
 */
export type Payment = "at_once" | "free" | "unless_idle";

/** The parts of a call that its meter uses. */
export interface MeteredCall {
  meter: CallMeter | null;
  readonly isOpen: boolean;
  readonly closing: AbortSignal;
  /** Releases the call's admission while it waits, so that other calls can use it. */
  stepAside(): void;
}

/**
 * Gives a call its meter, and charges its first operation. Call it once. Returns false if the call
 * exceeds the limit: it must fail, or wait in the user's line, where it pays.
 */
export function chargeCall(call: MeteredCall, user: UserMeter, payment: Payment): boolean {
  const isFirst = payment !== "free" && user.line.length === 0;
  const isAllowed =
    payment === "free" || (isFirst && (payment === "at_once" ? user.take() : user.isWithinLimit));
  call.meter = new CallMeter(call, user, isAllowed ? payment : "at_once");
  if (!isAllowed) {
    user.countLimited();
  } else if (payment !== "at_once") {
    user.add(1, 0, 0, true);
  }
  return isAllowed;
}

/** Charges the work of one call to its user, after its first operation. */
export class CallMeter {
  readonly #call: MeteredCall;
  readonly #user: UserMeter;
  readonly #isFree: boolean;
  /** The start of a call that has not paid for its first operation yet. */
  #unpaidSinceMs: number | null;
  /** Whether the call has asked `pace`. */
  #isStream = false;

  constructor(call: MeteredCall, user: UserMeter, payment: Payment) {
    this.#call = call;
    this.#user = user;
    this.#isFree = payment === "free";
    this.#unpaidSinceMs = payment === "unless_idle" ? user.nowMs : null;
  }

  /** The operations that the call can have now without debt, including its first one. */
  get operationsMax(): number {
    return Math.max(1, this.#user.spareOperations + Number(this.#unpaidSinceMs === null));
  }

  /** Charges further operations of the call. */
  countOperations(count: number): void {
    this.#user.add(count, 0, 0, this.#isFree);
  }

  /** Charges a transaction, which costs as many operations as its longest list has members. */
  countTransaction(
    lists: Readonly<Record<"compares" | "success" | "failure", readonly unknown[]>>,
  ): void {
    const { compares, success, failure } = lists;
    this.countOperations(Math.max(1, compares.length, success.length, failure.length) - 1);
  }

  /** Charges bytes that the client has sent. */
  countIn(bytes: number): void {
    this.#count(bytes, 0);
  }

  /** Charges bytes that the client gets. */
  countOut(bytes: number): void {
    this.#count(0, bytes);
  }

  #count(inBytes: number, outBytes: number): void {
    this.#user.add(0, inBytes, outBytes, this.#isFree);
    if (this.#isStream) {
      this.#user.addStreamed(inBytes + outBytes);
    }
  }

  /** Records that the call has found no work. After a long wait, it then costs nothing. */
  foundNothing(): void {
    if (this.#unpaidSinceMs !== null && this.#user.nowMs - this.#unpaidSinceMs >= idleMsMin) {
      this.#unpaidSinceMs = null;
    }
  }

  /**
   * Charges a free call that has failed by its client's fault, and so has renewed or ended nothing.
   * In a flood, returns the pause that must precede the error.
   */
  chargeFailure(): Promise<void> | null {
    const user = this.#user;
    if (!this.#isFree) {
      return null;
    }
    if (user.isWithinLimit) {
      user.spend();
      return null;
    }
    const { isFlooding } = user;
    user.countLimited();
    if (!isFlooding) {
      return null;
    }
    this.#call.stepAside();
    return user.pause(failureDelayMs);
  }

  /**
   * Slows a stream down to its user's limit. Must be awaited before its next bytes. Returns null if
   * they may follow at once. Ends early with the call, or `signal`.
   */
  pace(signal?: AbortSignal): Promise<void> | null {
    if (this.#isFree) {
      return null;
    }
    const call = this.#call;
    this.#isStream = true;
    const isOver = (): boolean => !call.isOpen || call.closing.aborted || signal?.aborted === true;
    const waiting = this.#user.streams.wait(isOver);
    if (waiting !== null) {
      this.#user.countPause();
    }
    return waiting;
  }

  /** Charges what the call still owes. */
  end(): void {
    if (this.#unpaidSinceMs !== null) {
      this.#unpaidSinceMs = null;
      this.#user.spend();
    }
  }
}
