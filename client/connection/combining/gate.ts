import { after, now, onAbort } from "../../base/time.ts";
import type { Endpoint } from "../nodes/endpoint.ts";

/** An amount of work in progress on a node. */
interface Load {
  readonly calls: number;
  /** Size of the bodies of the calls. */
  readonly bytes: number;
  /** Number of requests. Each needs a connection. */
  readonly requests: number;
}

/**
 * The limits for one node. Repeated attempts have their own, so that the calls for a shard without
 * a leader leave room for other calls. The sums are below the defaults of a node for one client.
 */
const limits = {
  first: { calls: 1280, bytes: 4 * 2 ** 20, requests: 128 },
  repeated: { calls: 512, bytes: 2 * 2 ** 20, requests: 64 },
  // The watches that a node has not accepted yet. Thousands at once would overflow its backlog.
  opening: { calls: 32, bytes: Infinity, requests: Infinity },
  urgent: { calls: Infinity, bytes: Infinity, requests: Infinity },
} as const satisfies Record<string, Load>;
/** Further connections for combined requests, because one free connection admits many calls. */
const spareRequests = 16;

/** An attempt that asks for room on a node. */
export interface Applicant {
  readonly kind: keyof typeof limits;
  readonly bytes: number;
  /** Whether the attempt needs a request of its own. Otherwise it calls `openRequest`. */
  readonly isAlone: boolean;
  /** Returns the time after which it must not start, if the node answers in `answerMs`. */
  readonly lastStartMs: (answerMs: number) => number;
  /** Each of these signals ends the wait. */
  readonly signals: readonly AbortSignal[];
}

/** The room that an attempt has got. It must call `leave` once. */
export interface Place {
  readonly endpoint: Endpoint;
  readonly gate: CombiningGate;
  readonly leave: () => void;
}

/** An entry of a queue. `end` is null after the wait has ended. */
interface Waiter {
  readonly applicant: Applicant;
  end: ((isAdmitted: boolean) => void) | null;
  next: Waiter | null;
}

/** Limits the work that a client has in progress on each node. */
export class Gates {
  readonly #gates = new Map<string, CombiningGate>();

  /**
   * Waits for room on the node that `choose` returns. Resolves to null if the time or a signal has
   * ended the wait.
   */
  async enter(choose: () => Endpoint, applicant: Applicant): Promise<Place | null> {
    for (;;) {
      const endpoint = choose();
      const name = `${applicant.kind} ${endpoint.url}`;
      const gate = this.#gates.get(name) ?? new CombiningGate(applicant.kind);
      this.#gates.set(name, gate);
      const hasRoom = gate.tryEnter(applicant);
      if (!hasRoom && !(await gate.wait(applicant))) {
        return null;
      }
      // During a wait, the node may have failed or lost its leadership.
      if (hasRoom || choose() === endpoint) {
        const startMs = now();
        return { endpoint, gate, leave: () => gate.leave(applicant, now() - startMs) };
      }
      gate.leave(applicant);
    }
  }
}

/**
 * Counts one kind of attempts on one node, and admits those that wait in their order. The deadlines
 * of the calls limit the queue.
 */
export class CombiningGate {
  readonly #kind: Applicant["kind"];
  readonly #max: Load;
  readonly #load = { calls: 0, bytes: 0, requests: 0 };
  #first: Waiter | null = null;
  #last: Waiter | null = null;
  /** Duration of the latest attempt. */
  #answerMs = 0;

  constructor(kind: Applicant["kind"]) {
    this.#kind = kind;
    this.#max = limits[kind];
  }

  /** Whether there are too many first attempts to give each a request of its own. */
  get isCrowded(): boolean {
    const isFull = this.#first !== null || this.#load.calls > this.#max.requests;
    return this.#kind === "first" && isFull;
  }

  /** Admits an attempt if it has room and no other waits. */
  tryEnter(applicant: Applicant): boolean {
    return this.#first === null && this.#take(applicant);
  }

  /** Resolves to true when the attempt is admitted, or to false when it must not start any more. */
  wait(applicant: Applicant): Promise<boolean> {
    if (applicant.signals.some(({ aborted }) => aborted)) {
      return Promise.resolve(false);
    }
    return new Promise((resolve) => {
      const giveUp = (): void => {
        waiter.end?.(false);
        this.#admit();
      };
      const timer = after(Math.ceil(applicant.lastStartMs(0) - now()), giveUp);
      const listeners = applicant.signals.map((signal) => onAbort(signal, giveUp));
      const end = (isAdmitted: boolean): void => {
        waiter.end = null;
        timer.cancel();
        listeners.forEach((remove) => remove());
        resolve(isAdmitted);
      };
      const waiter: Waiter = { applicant, end, next: null };
      if (this.#last !== null) {
        this.#last.next = waiter;
      }
      this.#first ??= waiter;
      this.#last = waiter;
    });
  }

  /** Frees the room of an admitted attempt. */
  leave({ bytes, isAlone }: Applicant, answerMs = this.#answerMs): void {
    this.#answerMs = answerMs;
    this.#load.calls -= 1;
    this.#load.bytes -= bytes;
    this.#load.requests -= Number(isAlone);
    this.#admit();
  }

  /** Counts a request for admitted attempts. Returns false if no connection is free. */
  openRequest(isCombined: boolean): boolean {
    const isFree = this.#load.requests < this.#max.requests + (isCombined ? spareRequests : 0);
    this.#load.requests += Number(isFree);
    return isFree;
  }

  /** Ends a request of `openRequest`. */
  closeRequest(): void {
    this.#load.requests -= 1;
    this.#admit();
  }

  #admit(): void {
    for (; this.#first !== null; this.#first = this.#first.next) {
      const { applicant, end } = this.#first;
      const mayStart = end !== null && now() < applicant.lastStartMs(this.#answerMs);
      if (mayStart && !this.#take(applicant)) {
        return;
      }
      end?.(mayStart);
    }
    this.#last = null;
  }

  /** The last body may exceed the limit, so that a body of any size gets its turn. */
  #take({ bytes, isAlone }: Applicant): boolean {
    const [load, max] = [this.#load, this.#max];
    if (load.calls >= max.calls || load.bytes >= max.bytes || load.requests >= max.requests) {
      return false;
    }
    load.calls += 1;
    load.bytes += bytes;
    load.requests += Number(isAlone);
    return true;
  }
}
