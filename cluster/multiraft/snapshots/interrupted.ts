/** Time for which both nodes keep an interrupted transfer that makes no progress. */
export const resumeMs = 120_000;

/** One node's part of a transfer whose connection broke. */
interface Resumable {
  /** Returns whether the transfer cannot continue, or has waited too long. */
  isOver(): boolean;
  /** Frees everything that the transfer holds. */
  discard(): void;
}

/** Keeps interrupted transfers until they continue or are over. */
export class InterruptedTransfers<Key, Transfer extends Resumable> {
  readonly #transfers = new Map<Key, Transfer>();

  get all(): readonly Transfer[] {
    return [...this.#transfers.values()];
  }

  get(key: Key): Transfer | null {
    return this.#transfers.get(key) ?? null;
  }

  keep(key: Key, transfer: Transfer): void {
    this.take(key)?.discard();
    this.#transfers.set(key, transfer);
  }

  /** Removes a transfer and returns it. The caller must continue it or discard it. */
  take(key: Key): Transfer | null {
    const transfer = this.get(key);
    this.#transfers.delete(key);
    return transfer;
  }

  /** Discards the transfers that are over. Call this at every tick. */
  check(): void {
    for (const [key, transfer] of this.#transfers) {
      if (transfer.isOver()) {
        this.take(key)?.discard();
      }
    }
  }

  clear(): void {
    [...this.#transfers.keys()].forEach((key) => this.take(key)?.discard());
  }
}
