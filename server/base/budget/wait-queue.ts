/** A place in a `WaitQueue`. */
export interface Waiter {
  /** Takes what the waiter needs, and returns true. Returns false if that is not possible yet. */
  take(): boolean;
}

/** Serves waiters in the order of their arrival. Its owner calls `advance` when room is free. */
export class WaitQueue {
  readonly #waiters = new Set<Waiter>();

  get length(): number {
    return this.#waiters.size;
  }

  /** Adds a waiter at the end. It is served at once if it is the first and there is room. */
  join(waiter: Waiter): void {
    if (this.#waiters.size > 0 || !waiter.take()) {
      this.#waiters.add(waiter);
    }
  }

  /** Removes a waiter that gives up. Does nothing if it has been served. */
  leave(waiter: Waiter): void {
    if (this.#waiters.delete(waiter)) {
      this.advance();
    }
  }

  advance(): void {
    if (this.#waiters.size === 0) {
      return;
    }
    for (const waiter of this.#waiters) {
      if (!waiter.take()) {
        return;
      }
      this.#waiters.delete(waiter);
    }
  }
}
