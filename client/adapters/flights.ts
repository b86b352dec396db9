/**
 * Keeps the order of calls that are not awaited, as a store in memory does. A flight is a batch of
 * calls for one key that are answered together.
 */
import { keepOpenFor } from "../base/cancellation.ts";
import { FlotillaError, NotDoneError } from "../base/errors.ts";
import { now } from "../base/time.ts";

/** A call that waits for its result. Only the first outcome counts. */
export interface PendingCall<Call, Result> {
  readonly call: Call;
  resolve(result: Result): void;
  reject(error: unknown): void;
}

/** Answers the calls of one flight, in their order. If it fails, those without an answer fail. */
export type FlightHandler<Call, Result> = (
  key: string,
  calls: readonly PendingCall<Call, Result>[],
) => Promise<void>;

interface Flight<Call, Result> {
  /** Null once the flight has begun. */
  calls: PendingCall<Call, Result>[] | null;
  end: Promise<unknown>;
}

/** During an outage, a flight that has waited this long fails without a request. */
const waitMsMax = 5000;

/**
 * Runs one flight at a time for each key. The calls that arrive during a flight form the next one,
 * and can share its requests, so a busy key builds up no queue.
 */
export class Flights<Call, Result> {
  readonly #client: object;
  readonly #run: FlightHandler<Call, Result>;
  /** The last flight of each key since the last call of `alone`. */
  readonly #last = new Map<string, Flight<Call, Result>>();
  /** The flights that wait for one of the slots. */
  readonly #ready = new Set<() => void>();
  #freeSlots: number;
  #barrier: Promise<unknown> = Promise.resolve();
  #failure: FlotillaError | null = null;

  /** At most `slots` flights run at the same time. `close` of the client waits for them. */
  constructor(client: object, run: FlightHandler<Call, Result>, slots = Infinity) {
    this.#client = client;
    this.#run = run;
    this.#freeSlots = slots;
  }

  /** Runs a call after the earlier ones of its key. */
  add(key: string, call: Call): Promise<Result> {
    return new Promise((resolve, reject) => {
      const last = this.#last.get(key);
      const calls = last?.calls ?? this.#open(key, last?.end ?? this.#barrier);
      calls.push({ call, resolve, reject });
    });
  }

  /** Resolves when all earlier calls have ended. */
  async settled(): Promise<void> {
    await Promise.all([this.#barrier, ...[...this.#last.values()].map(({ end }) => end)]);
  }

  /** Runs `work` after all earlier calls, and before all later ones. */
  alone(work: () => Promise<unknown>): Promise<void> {
    const result = this.#after(this.settled(), work);
    this.#last.clear();
    this.#barrier = result.catch(() => {});
    return keepOpenFor(this.#client, result);
  }

  #open(key: string, before: Promise<unknown>): PendingCall<Call, Result>[] {
    const calls: PendingCall<Call, Result>[] = [];
    const flight: Flight<Call, Result> = { calls, end: before };
    const close = (): void => {
      flight.calls = null;
      if (this.#last.get(key) === flight) {
        this.#last.delete(key);
      }
    };
    flight.end = this.#after(before, () => {
      flight.calls = null;
      return this.#run(key, calls);
    }).then(close, (error: unknown) => {
      close();
      calls.forEach((each) => each.reject(error));
    });
    void keepOpenFor(this.#client, flight.end);
    this.#last.set(key, flight);
    return calls;
  }

  async #after(before: Promise<unknown>, work: () => Promise<unknown>): Promise<void> {
    const startMs = now();
    await before;
    if (--this.#freeSlots < 0) {
      await new Promise<void>((resolve) => this.#ready.add(resolve));
    }
    try {
      if (this.#failure !== null && now() - startMs > waitMsMax) {
        const { code, message } = this.#failure;
        throw new NotDoneError({ code, message, cause: this.#failure });
      }
      await work().catch((error: unknown) => {
        this.#failure = error instanceof FlotillaError && isOutage(error) ? error : null;
        throw error;
      });
      this.#failure = null;
    } finally {
      this.#freeSlots++;
      const [next] = this.#ready;
      if (next !== undefined) {
        this.#ready.delete(next);
        next();
      }
    }
  }
}

/** Returns whether an error says that the cluster cannot serve calls now. */
export function isOutage({ code, status = 0 }: FlotillaError): boolean {
  return code === "unreachable" || code === "timeout" || (status >= 502 && status <= 504);
}
