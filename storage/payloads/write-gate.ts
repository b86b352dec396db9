/** Lets many ordinary writes run together, or one exclusive write alone. */
export class WriteGate {
  readonly #running = new Set<Promise<void>>();
  /** Resolves when the exclusive write has ended. Null if there is none. */
  #closed: Promise<unknown> | null = null;

  /** Runs `write` at once, or after the exclusive write that waits or runs. */
  async shared(write: () => Promise<void>): Promise<void> {
    while (this.#closed !== null) {
      await this.#closed;
    }
    const running = write();
    this.#running.add(running);
    try {
      await running;
    } finally {
      this.#running.delete(running);
    }
  }

  /** Runs `write` when all other writes have ended. New writes wait for it. */
  async exclusive(write: () => Promise<void>): Promise<void> {
    while (this.#closed !== null) {
      await this.#closed;
    }
    const running = Promise.allSettled(this.#running).then(write);
    this.#closed = Promise.allSettled([running]).then(() => (this.#closed = null));
    await running;
  }
}
