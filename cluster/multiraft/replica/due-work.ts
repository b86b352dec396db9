import { asError } from "../../errors.ts";
import type { Term } from "../../types.ts";
import type { DueFailure } from "../interfaces/events.ts";
import type { DueScope, StateMachine } from "../interfaces/state-machine.ts";
import { isConfinedDamage } from "./confined-damage.ts";
import { callsOf, isStoreFailure } from "./halted-entry.ts";

/** Time after which a failure has ended. The work is tried again several times within it. */
const failureLastsMs = 10_000;

/** The commands that a leader asks its state machine for. */
export interface DueRequest {
  readonly limit: number;
  readonly term: Term;
  readonly scope: DueScope;
  readonly nowMs: number;
}

/**
 * Asks a state machine for the commands that are due. That changes no state, so an exception does
 * not halt the replica. It is reported, and the work is tried again.
 */
export class DueWork {
  readonly #onFailed: (failure: DueFailure) => void;
  #failure: DueFailure | null = null;
  #failedMs = 0;

  /** `onFailed` is called once for a series of exceptions. */
  constructor(onFailed: (failure: DueFailure) => void) {
    this.#onFailed = onFailed;
  }

  /** The first exception of the present series, or null. */
  get failure(): DueFailure | null {
    return this.#failure;
  }

  /** Returns the due commands that could be found. Throws only a failure of the store. */
  take(machine: StateMachine, { limit, term, scope, nowMs }: DueRequest): readonly Uint8Array[] {
    try {
      return machine.dueCommands(limit, term, scope, (thrown) => this.#failed(thrown, nowMs));
    } catch (thrown) {
      this.#failed(thrown, nowMs);
      return [];
    }
  }

  /** Forgets a failure that has not occurred again. Call periodically. */
  tick(nowMs: number): void {
    if (nowMs - this.#failedMs > failureLastsMs) {
      this.#failure = null;
    }
  }

  #failed(thrown: unknown, nowMs: number): void {
    if (isConfinedDamage(thrown)) {
      return;
    }
    if (isStoreFailure(thrown)) {
      throw thrown;
    }
    this.#failedMs = nowMs;
    if (this.#failure === null) {
      const error = asError(asError(thrown).cause ?? thrown);
      this.#failure = { error: error.name, stack: callsOf(error) };
      this.#onFailed(this.#failure);
    }
  }
}
