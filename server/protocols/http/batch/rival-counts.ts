import { crc32c } from "../../../../storage/disk/checksum.ts";

/** A connection counts for one or two of these periods after its failed comparison. */
const periodMs = 10_000;
/** Maximum number of pairs of a key and a connection in one period. Further ones do not count. */
const pairsMax = 16_384;
/** Fewer rivals get out of each other's way by their own pauses. */
export const rivalsMin = 16;

/**
 * Counts the connections whose transactions have recently failed on each key. A client cannot tell
 * ten rivals from a thousand by its own conflicts, but must pause a hundred times as long.
 */
export class RivalCounts {
  /** The connections, by the checksum of the key. */
  #current = new Map<number, Set<string>>();
  #previous = new Map<number, Set<string>>();
  #period = 0;
  #pairs = 0;

  /** Records a failed transaction. Returns the count of its key, or null below `rivalsMin`. */
  add(key: Uint8Array, connection: string, nowMs: number): number | null {
    const period = Math.floor(nowMs / periodMs);
    if (period !== this.#period) {
      this.#previous = period === this.#period + 1 ? this.#current : new Map();
      this.#current = new Map();
      this.#period = period;
      this.#pairs = 0;
    }
    const checksum = crc32c(key);
    const connections = this.#current.get(checksum) ?? new Set<string>();
    if (this.#pairs < pairsMax && !connections.has(connection)) {
      this.#current.set(checksum, connections.add(connection));
      this.#pairs += 1;
    }
    const count = Math.max(connections.size, this.#previous.get(checksum)?.size ?? 0);
    return count >= rivalsMin ? count : null;
  }
}
