import { crc32c } from "../../../../storage/disk/checksum.ts";

/** A client counts for one or two of these periods after its failed comparison. */
const periodMs = 10_000;
/** Maximum number of pairs of a key and a client in one period. Further ones do not count. */
const pairsMax = 16_384;
/** Fewer rivals get out of each other's way by their own pauses. */
export const rivalsMin = 16;

/**
 * Counts the clients whose transactions have recently failed on each key. A client cannot tell ten
 * rivals from a thousand by its own conflicts, but must pause a hundred times as long. Clients name
 * themselves, because behind a proxy neither addresses nor connections tell them apart.
 */
export class RivalCounts {
  /** The checksums of the clients' names, by the checksum of the key. */
  #current = new Map<number, Set<number>>();
  #previous = new Map<number, Set<number>>();
  #period = 0;
  #pairs = 0;

  /** Records a failed transaction. Returns the count of its key, or null below `rivalsMin`. */
  add(key: Uint8Array, client: string, nowMs: number): number | null {
    const period = Math.floor(nowMs / periodMs);
    if (period !== this.#period) {
      this.#previous = period === this.#period + 1 ? this.#current : new Map();
      this.#current = new Map();
      this.#period = period;
      this.#pairs = 0;
    }
    const keySum = crc32c(key);
    const clientSum = crc32c(Buffer.from(client));
    const clients = this.#current.get(keySum) ?? new Set<number>();
    if (this.#pairs < pairsMax && !clients.has(clientSum)) {
      this.#current.set(keySum, clients.add(clientSum));
      this.#pairs += 1;
    }
    const count = Math.max(clients.size, this.#previous.get(keySum)?.size ?? 0);
    return count >= rivalsMin ? count : null;
  }
}
