import type { HeldPart } from "../../base/api/service.ts";

/**
 * Memory that all watches of a node share when their clients have no room. Thousands of idle
 * watches can fill the limit of a client, and its watches must still continue.
 */
export class WatchReserve {
  readonly #bytesMax: number;
  #usedBytes = 0;
  readonly #waiting = new Set<() => void>();

  /** @param bytesMax size of the reserve. One page or chunk may exceed it, so every size fits */
  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax;
  }

  /** Resolves when a watch has released memory and this one is next, or at `wakeAll`. */
  released(): Promise<void> {
    return new Promise((resolve) => this.#waiting.add(resolve));
  }

  /** Must be called periodically, because other requests release memory, too. */
  wakeAll(): void {
    this.#waiting.forEach((wake) => wake());
    this.#waiting.clear();
  }

  #wakeNext(): void {
    const [wake] = this.#waiting;
    if (wake !== undefined) {
      this.#waiting.delete(wake);
      wake();
    }
  }

  /** Returns a counter that uses the reserve for the bytes that `part` refuses. */
  extend(part: HeldPart): HeldPart {
    let ownBytes = 0;
    let isHolding = false;
    return {
      hold: (bytes) => {
        const refusal = part.hold(bytes);
        isHolding ||= refusal === null || this.#usedBytes < this.#bytesMax;
        if (refusal !== null && this.#usedBytes < this.#bytesMax) {
          ownBytes += bytes;
          this.#usedBytes += bytes;
          return null;
        }
        return refusal;
      },
      release: () => {
        part.release();
        this.#usedBytes -= ownBytes;
        ownBytes = 0;
        if (isHolding) {
          isHolding = false;
          this.#wakeNext();
        }
      },
    };
  }
}
