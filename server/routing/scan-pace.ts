import { pause, type Timers } from "../base/runtime/timers.ts";

/** Number of keys whose scans may begin together. Reading them takes about 2 ms. */
const waveKeys = 200;
/** Shorter scans never wait. */
const shortKeys = 32;

/**
 * Lets long scans begin in waves. The scans of a list would otherwise end in one iteration of the
 * event loop, and other requests would wait for all of them. A scan never waits for the end of
 * another one, which may be slow.
 */
export class ScanPace {
  readonly #timers: Timers;
  /** Number of keys that the last scan has found. A limit says little: ranges can be empty. */
  #foundKeys = 0;
  #begunKeys = 0;
  /** Resolves when the next wave may begin. Null if it may begin now. */
  #wave: Promise<void> | null = null;

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  /** Resolves when a scan of at most `limit` keys may begin. */
  async begin(limit: number): Promise<void> {
    for (let keys; (keys = Math.min(limit, this.#foundKeys)) >= shortKeys; await this.#wave) {
      if (this.#wave === null || this.#begunKeys + keys <= waveKeys) {
        this.#begunKeys += keys;
        this.#wave ??= pause(this.#timers, 1).then(() => {
          this.#wave = null;
          this.#begunKeys = 0;
        });
        return;
      }
    }
  }

  /** Must be called with the number of keys that a scan has returned. */
  ended(keys: number): void {
    this.#foundKeys = keys;
  }
}
