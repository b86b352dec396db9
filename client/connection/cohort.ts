import { isEdge } from "../base/runtime.ts";
import { limit, soon, unlessAborted } from "../base/time.ts";
import { Combiner } from "./combining/combiner.ts";
import { NodeLimiters } from "./combining/limiter.ts";
import type { Transport } from "./transport/transport.ts";

/** Times for which `close` waits in an edge runtime, where changes and other work may vanish. */
const edgeDrainMsMin = 10_000;
const edgeCloseMsMax = 5000;
/** Number of awaits after which a library such as Keyv has passed a change on to the client. */
const libraryAwaitsMax = 100;
/** Number of new cohorts after which the references to collected ones are dropped. */
const sweepInterval = 256;

/** Keeps a cohort alive as long as a call holds its signal. */
const cohortsBySignal = new WeakMap<AbortSignal, Cohort>();

/**
 * The calls that may depend on each other, for a shared request or a permit. Whatever a call must
 * finish or free belongs to its cohort, unless it lapses by itself.
 */
export class Cohort {
  readonly limiters = new NodeLimiters();
  readonly combiner: Combiner;
  /** The changes in progress. `close` lets them end before it ends anything else. */
  readonly changes = new Set<Promise<unknown>>();
  /** Work that `close` waits for after it has ended the calls. */
  readonly unfinished = new Set<Promise<unknown>>();
  readonly #draining = new AbortController();
  readonly #closing = new AbortController();

  constructor(transport: Transport) {
    this.combiner = new Combiner(transport, this.closing);
    cohortsBySignal.set(this.closing, this);
  }

  /** Aborted when the client is closed. */
  get closing(): AbortSignal {
    return this.#closing.signal;
  }

  /** Aborted when `close` begins to wait for the changes. */
  get draining(): AbortSignal {
    return this.#draining.signal;
  }

  /** Resolves when the changes that are in progress now have ended. */
  async drain(): Promise<void> {
    this.#draining.abort();
    await Promise.allSettled(this.changes);
  }

  /** Ends the calls, and resolves when their unfinished work has ended. */
  async close(reason: Error): Promise<void> {
    this.#closing.abort(reason);
    await Promise.allSettled(this.unfinished);
  }
}

/**
 * The cohorts of a client. Usually it has one. In an edge runtime, a call may vanish with its
 * request, and would never free what it holds. So only the calls that begin together share a cohort
 * there, because they belong to the same request.
 */
export class Cohorts {
  readonly #transport: Transport;
  #earlier = new Set<Pick<WeakRef<Cohort>, "deref">>();
  #current: Cohort | null = null;
  #count = 0;
  #closeReason: Error | null = null;

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** The cohort of a call that begins now. */
  get current(): Cohort {
    return (this.#current ??= this.#open());
  }

  /**
   * Lets the changes of all cohorts end. Then ends all calls, and those that begin later.
   *
   * @param timeoutMs the client's time limit for a call
   */
  async close(reason: Error, timeoutMs: number): Promise<void> {
    // At the edge and under fake timers, `soon` lets only one await pass. A timer may never fire.
    for (let turn = 0; turn < libraryAwaitsMax; turn++) {
      await Promise.resolve();
    }
    await new Promise<void>(soon);
    await this.#forAll((cohort) => cohort.drain(), Math.max(timeoutMs, edgeDrainMsMin));
    this.#closeReason ??= reason;
    await this.#forAll((cohort) => cohort.close(reason), edgeCloseMsMax);
  }

  async #forAll(step: (cohort: Cohort) => Promise<void>, edgeMsMax: number): Promise<void> {
    const cohorts = [this.current, ...[...this.#earlier].flatMap((each) => each.deref() ?? [])];
    const time = limit(isEdge ? edgeMsMax : Infinity, []);
    await unlessAborted(Promise.all(cohorts.map(step)), [time.signal]).catch(() => {});
    time.end();
  }

  #open(): Cohort {
    const cohort = new Cohort(this.#transport);
    if (this.#closeReason !== null) {
      void cohort.close(this.#closeReason);
    }
    if (isEdge) {
      queueMicrotask(() => this.#retire(cohort));
    }
    return cohort;
  }

  #retire(cohort: Cohort): void {
    this.#current = null;
    // Workers with a compatibility date before May 2025 have no weak references.
    const isWeak = typeof WeakRef === "function";
    this.#earlier.add(isWeak ? new WeakRef(cohort) : { deref: () => cohort });
    if (++this.#count % sweepInterval === 0) {
      const alive = [...this.#earlier].filter((each) => each.deref() !== undefined);
      this.#earlier = new Set(isWeak ? alive : alive.slice(-sweepInterval));
    }
  }
}

/** Returns a function that gives each cohort its own instance of some state. */
export function perCohort<State, Owner extends { readonly cohort: Cohort }>(
  create: (owner: Owner) => State,
): (owner: Owner) => State {
  const states = new WeakMap<Cohort, State>();
  return (owner) => {
    const state = states.get(owner.cohort) ?? create(owner);
    states.set(owner.cohort, state);
    return state;
  };
}
