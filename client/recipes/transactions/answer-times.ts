import { now } from "../../base/time.ts";

/**
 * A cluster counts as overloaded if a read and the write after it both take so long. The change of
 * a leader delays only one of them.
 */
const overloadMsMin = 500;

/** Measures how long the cluster takes for the requests of one call, to detect an overload. */
export class AnswerTimes {
  /** The longest time that a request has taken. */
  slowestMs = 0;
  /** The longest time of a read and its write on an overloaded cluster, or 0. */
  overloadMs = 0;
  #readMs = 0;

  ofRead<T>(request: Promise<T>): Promise<T> {
    return this.#measure(request, (tookMs) => (this.#readMs = tookMs));
  }

  ofWrite<T>(request: Promise<T>): Promise<T> {
    return this.#measure(request, (tookMs) => {
      if (Math.min(this.#readMs, tookMs) >= overloadMsMin) {
        this.overloadMs = Math.max(this.overloadMs, this.#readMs + tookMs);
      }
    });
  }

  #measure<T>(request: Promise<T>, note: (tookMs: number) => void): Promise<T> {
    const sentMs = now();
    return request.finally(() => {
      const tookMs = now() - sentMs;
      this.slowestMs = Math.max(this.slowestMs, tookMs);
      note(tookMs);
    });
  }
}
