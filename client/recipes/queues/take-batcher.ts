import { hasCode } from "../../base/errors.ts";
import { now, onAbort, soon } from "../../base/time.ts";
import type { AcquireRequest } from "../locks/lock-requests.ts";

/** The functions through which a `TakeBatcher` reaches the cluster, and its limits. */
export interface TakeBatcherOptions<Job> {
  /** Asks for 1 to `count` jobs. Resolves to none if the request must be sent again. */
  readonly send: (
    count: number,
    ask: Pick<AcquireRequest, "waitMs" | "call">,
  ) => Promise<readonly Job[]>;
  /** Releases a job whose taker has left. Never rejects. */
  readonly giveBack: (job: Job) => Promise<unknown>;
  /** Returns the most jobs that one request may ask for now. */
  readonly countMax: () => number;
  /** Longest wait of one request. */
  readonly waitMsMax: number;
  /** Receives each request, with all that follows from it. */
  readonly onRequest: (work: Promise<void>) => unknown;
  /** Called when there are neither takers nor requests. */
  readonly onEmpty: () => void;
}

/** One call that wants a job. */
interface Taker<Job> {
  readonly ask: AcquireRequest;
  /** From this time on, an empty queue is a final answer for this call. */
  readonly emptyAfterMs: number;
  /** The time by which a request for it must stop waiting. */
  readonly endMs: number;
  readonly resolve: (job: Job) => void;
  readonly reject: (error: unknown) => void;
  request: TakeRequest<Job> | null;
}

/** A request in progress. */
interface TakeRequest<Job> {
  readonly takers: Set<Taker<Job>>;
  readonly abort: AbortController;
  /** The time by which it has ended in any case. */
  readonly deadlineMs: number;
}

/**
 * Combines the takes from one queue with the same options. A request asks for one job for each of
 * its takers, so no job waits in the client. Takers that arrive meanwhile share the next request,
 * unless their wait may end first. They lose no time, because a node answers as soon as it has a
 * job.
 */
export class TakeBatcher<Job> {
  readonly #options: TakeBatcherOptions<Job>;
  /** The takers without a request, in the order of their arrival. */
  #waiting = new Set<Taker<Job>>();
  readonly #requests = new Set<TakeRequest<Job>>();
  #isScheduled = false;

  constructor(options: TakeBatcherOptions<Job>) {
    this.#options = options;
  }

  /** Resolves to a job. Rejects like `send`, or with the reason of the signal. */
  take(ask: AcquireRequest): Promise<Job> {
    const { promise, resolve, reject } = withResolvers<Job>();
    const emptyAfterMs = now() + ask.waitMs;
    const endMs = ask.waitMs === 0 ? emptyAfterMs : ask.endMs;
    const taker: Taker<Job> = {
      ask,
      emptyAfterMs,
      endMs,
      resolve,
      reject,
      request: null,
    };
    const { signal } = ask.call;
    this.#waiting.add(taker);
    this.#schedule();
    if (signal.aborted) {
      this.#leave(taker);
    }
    return promise.finally(onAbort(signal, () => this.#leave(taker)));
  }

  #leave(taker: Taker<Job>): void {
    const { reason } = taker.ask.call.signal;
    if (taker.request?.takers.size === 1) {
      // The last taker waits until the request has given back what it may have got.
      taker.request.abort.abort(reason);
    } else {
      (taker.request?.takers ?? this.#waiting).delete(taker);
      taker.reject(reason);
    }
  }

  #schedule(): void {
    if (!this.#isScheduled) {
      this.#isScheduled = true;
      soon(() => this.#sendAll());
    }
  }

  #sendAll(): void {
    this.#isScheduled = false;
    const countMax = this.#options.countMax();
    for (let due = this.#due(countMax); due.length > 0; due = this.#due(countMax)) {
      this.#options.onRequest(this.#send(due));
    }
    if (this.#requests.size === 0) {
      this.#options.onEmpty();
    }
  }

  /** Returns the takers for another request. */
  #due(countMax: number): readonly Taker<Job>[] {
    const freeMs = Math.min(...[...this.#requests].map(({ deadlineMs }) => deadlineMs));
    const mayWait = this.#requests.size > 0 && countMax > 1;
    return [...this.#waiting].filter(({ endMs }) => !mayWait || endMs < freeMs).slice(0, countMax);
  }

  async #send(takers: readonly Taker<Job>[]): Promise<void> {
    const { send, giveBack, waitMsMax } = this.#options;
    const sentMs = now();
    const leftMs = Math.min(waitMsMax, ...takers.map(({ endMs }) => endMs - sentMs));
    const waitMs = Math.max(0, Math.ceil(leftMs));
    const timeout = Math.min(...takers.map(({ ask }) => ask.call.timeout));
    const abort = new AbortController();
    const request = { takers: new Set(takers), abort, deadlineMs: sentMs + waitMs + timeout };
    this.#requests.add(request);
    for (const taker of takers) {
      this.#waiting.delete(taker);
      taker.request = request;
    }
    let jobs: readonly Job[] = [];
    let served: readonly Taker<Job>[];
    try {
      jobs = await send(takers.length, { waitMs, call: { timeout, signal: abort.signal } });
      served = [...request.takers].slice(0, jobs.length);
      jobs.forEach((job, at) => served[at]?.resolve(job));
    } catch (error) {
      // A node at its limit of waiting requests answers at once. The takers then make a pause.
      const hasWaited = hasCode(error, "queue_empty") && now() - sentMs >= waitMs / 2;
      const untilMs = hasWaited ? Math.max(now(), sentMs + waitMs) : Infinity;
      served = [...request.takers].filter(({ emptyAfterMs }) => emptyAfterMs <= untilMs);
      served.forEach(({ reject }) => reject(error));
    }
    this.#end(request, served);
    await Promise.all(jobs.slice(served.length).map(giveBack));
  }

  /** Puts the takers that a request has not served back, ahead of those that arrived later. */
  #end(request: TakeRequest<Job>, served: readonly Taker<Job>[]): void {
    this.#requests.delete(request);
    request.takers.forEach((taker) => (taker.request = null));
    served.forEach((taker) => request.takers.delete(taker));
    this.#waiting = new Set([...request.takers, ...this.#waiting]);
    if (request.abort.signal.aborted) {
      request.takers.forEach((taker) => this.#leave(taker));
    }
    this.#schedule();
  }
}

function withResolvers<T>() {
  let resolve: (value: T) => void = () => {};
  let reject: (error: unknown) => void = () => {};
  const promise = new Promise<T>((onValue, onError) => {
    resolve = onValue;
    reject = onError;
  });
  return { promise, resolve, reject };
}
