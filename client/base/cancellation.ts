/** Ends iterators and pauses as soon as the program no longer wants them. */
import { limit, onAbort, sleep } from "./time.ts";

/**
 * Makes `return`, `throw` and `using` call `interrupt` first. A generator by itself would handle
 * them only after a waiting `next`, and not at all before its first. That `next` reports the end.
 */
export function interruptible<T>(
  items: AsyncGenerator<T>,
  interrupt: () => void,
): AsyncGenerator<T> {
  const next = items.next.bind(items);
  const end = items.return.bind(items);
  const fail = items.throw.bind(items);
  let isLeft = false;
  const leave = (): void => {
    isLeft = true;
    interrupt();
  };
  const endIfLeft = (error: unknown): IteratorResult<T> => {
    if (!isLeft) {
      throw error;
    }
    return { done: true, value: undefined };
  };
  return Object.assign(items, {
    next: () => next().catch(endIfLeft),
    return: (value: unknown) => {
      leave();
      return end(value);
    },
    throw: (error: unknown) => {
      leave();
      return fail(error);
    },
    [Symbol.asyncDispose]: async () => void (await items.return(undefined)),
  });
}

/** Runs a generator with a signal that is aborted with `signals`, and when it ends or is left. */
export function stoppable<T>(
  signals: readonly AbortSignal[],
  start: (signal: AbortSignal) => AsyncIterable<T>,
): AsyncGenerator<T> {
  return stoppableBatches(signals, async function* (signal) {
    for await (const item of start(signal)) {
      yield [item];
    }
  });
}

/**
 * Like `stoppable`, for a generator that yields arrays. The program gets their items one by one.
 * After an abort, `onAborted` is called in place of the next item, and the iteration ends.
 */
export function stoppableBatches<T>(
  signals: readonly AbortSignal[],
  start: (signal: AbortSignal) => AsyncIterable<Iterable<T>>,
  onAborted?: (signal: AbortSignal) => void,
): AsyncGenerator<T> {
  const stop = new AbortController();
  async function* run(): AsyncGenerator<T> {
    const listeners = signals.map((signal) => onAbort(signal, () => stop.abort(signal.reason)));
    // After an abort, the program may never ask for another item.
    stop.signal.addEventListener("abort", () => listeners.forEach((remove) => remove()));
    signals.filter(({ aborted }) => aborted).forEach(({ reason }) => stop.abort(reason));
    try {
      for await (const items of start(stop.signal)) {
        for (const item of items) {
          if (onAborted !== undefined && stop.signal.aborted) {
            return onAborted(stop.signal);
          }
          yield item;
        }
      }
    } finally {
      stop.abort();
    }
  }
  return interruptible(run(), () => stop.abort());
}

/** Resolves after `ms`, or as soon as one of the signals is aborted. */
export async function pause(ms: number, signals: readonly AbortSignal[]): Promise<void> {
  const time = limit(Infinity, signals);
  await sleep(ms, time.signal);
  time.end();
}

/** The part of a client that makes `close` wait for a change; see `Caller.keepOpenFor`. */
interface KeepsOpen {
  keepOpenFor<Result>(change: Promise<Result>): Promise<Result>;
}

/** A hidden member of clients and views. All copies of the package can read it. */
const keeperMember = Symbol.for("flotilla.keepsOpen");

/** Lets the adapters of a client or a view call `keepOpenFor`. */
export function lendKeepOpen(client: object, keeper: KeepsOpen): void {
  Object.defineProperty(client, keeperMember, { value: keeper });
}

/** Makes `close` of a client wait for work that has not called the client yet. */
export function keepOpenFor<Result>(client: object, work: Promise<Result>): Promise<Result> {
  return (Reflect.get(client, keeperMember) as KeepsOpen | undefined)?.keepOpenFor(work) ?? work;
}
