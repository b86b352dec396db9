import { Slots } from "../../base/runtime/slots.ts";
import type { Timers } from "../../base/runtime/timers.ts";
import type { LargeLimits } from "./large-limits.ts";

/** The window stays narrow for so many times `quietMs` after a write has met a chunk. */
const cautionFactor = 10;

/** The dependencies of `ChunkWindow`. */
export interface ChunkWindowOptions {
  readonly limits: Pick<LargeLimits, "nodeChunksInFlight" | "quietFactor" | "quietMs" | "slotMs">;
  /** Returns a number that changes when keys are written. Chunks do not change it. */
  readonly writeMark: () => number;
  readonly clock: () => number;
  readonly timers: Timers;
}

/**
 * Limits the chunks that all uploads of a node have in flight. Small writes wait behind them, so
 * they are few while keys are written. Otherwise they are more, and share the cost of each turn.
 */
export class ChunkWindow {
  readonly #options: ChunkWindowOptions;
  readonly #slots: Slots;
  /** Number of chunks that have a slot or wait for one. */
  #chunks = 0;
  #mark: number | null = null;
  #quietAtMs = -Infinity;

  constructor(options: ChunkWindowOptions) {
    this.#options = options;
    this.#slots = new Slots(this.#quietChunks);
  }

  /** Whether no keys are written and there is room, so that an upload may exceed its own limit. */
  get hasSpareRoom(): boolean {
    return this.#chunks < this.#quietChunks && this.#isQuiet();
  }

  /**
   * Sends a chunk when there is room. A chunk without an answer gives its place up after `slotMs`,
   * so that a shard without a leader does not stop the uploads that need only other shards.
   */
  async send<T>(send: () => Promise<T>): Promise<T> {
    const { limits, timers } = this.#options;
    const inSlot = async (): Promise<{ answer: Promise<T> }> => {
      const answer = send();
      await new Promise<void>((free) => {
        const timer = timers.after(limits.slotMs, free);
        const answered = (): void => {
          timer.cancel();
          free();
        };
        answer.then(answered, answered);
      });
      return { answer };
    };
    const slots = this.#isQuiet() ? 1 : limits.quietFactor;
    this.#chunks += 1;
    const { answer } = await this.#slots.run(inSlot, slots).finally(() => (this.#chunks -= 1));
    return answer;
  }

  get #quietChunks(): number {
    const { nodeChunksInFlight, quietFactor } = this.#options.limits;
    return nodeChunksInFlight * quietFactor;
  }

  #isQuiet(): boolean {
    const { writeMark, clock, limits } = this.#options;
    const mark = writeMark();
    if (mark !== this.#mark) {
      this.#mark = mark;
      // A write beside a chunk shows a client that may come again, even if it comes rarely.
      this.#quietAtMs = clock() + limits.quietMs * (this.#chunks > 0 ? cautionFactor : 1);
    }
    return clock() >= this.#quietAtMs;
  }
}
