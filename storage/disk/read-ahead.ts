import { readFileSync } from "node:fs";

/** Time above which a read counts as slow. A read from the system's cache takes microseconds. */
const slowMs = 0.3;
/**
 * Maximum time that one slow read adds to the stalled time, and the time that a fast read
 * subtracts.
 */
const slowCountedMs = 4;
const fastCreditMs = 0.02;
/** Time of slow reads after which the disk counts as cold. */
const stalledMs = 10;
/** Time for which the disk counts as cold. Reading ahead hides whether it still is. */
const coldMs = 10_000;
/** Number of reads at a time. The other threads of the pool stay free for writes and scans. */
const readersMax = 8;
const keysPerRead = 4;
const waitingKeysMax = 65_536;
/** Time after which keys are given up if none of them has been read. */
const waitMsMax = 1000;

interface ReadAheadOptions {
  /** Reads keys on another thread. */
  readonly read: (keys: Uint8Array[]) => Promise<unknown>;
  /** Returns monotonic milliseconds. */
  readonly clock: () => number;
  /** Returns the number of pages that the process has read from a disk, not from a cache. */
  readonly diskReads: () => number;
}

/**
 * Returns the number of pages for which the event loop has waited. Other threads, such as those of
 * the collector of payloads, count only where the system cannot tell them apart.
 */
export function blockingDiskReads(): number {
  try {
    const [, bytes] =
      /^read_bytes: (\d+)/m.exec(readFileSync("/proc/thread-self/io", "utf8")) ?? [];
    return Number(bytes) / 4096;
  } catch {
    const { majorPageFault, fsRead } = process.resourceUsage();
    // `fsRead` counts blocks of 512 bytes.
    return Math.max(majorPageFault, fsRead / 8);
  }
}

interface PendingRead {
  readonly keys: Uint8Array[];
  readonly done: (isLoaded: boolean) => void;
  reading: number;
  servedMs: number;
}

/**
 * Keeps a cold disk from blocking the event loop. It reads keys on other threads, which brings them
 * into the system's cache, so that a following `getSync` is fast. The values are dropped, because
 * they could be out of date by then.
 *
 * Reading twice costs processor time, so callers read ahead only while `isCold` is true.
 */
export class ReadAhead {
  readonly #options: ReadAheadOptions;
  /** Reads with keys that are not being read yet. They take turns, so large ones delay nobody. */
  readonly #waiting = new Set<PendingRead>();
  #waitingKeys = 0;
  #readers = 0;
  #stalledMs = 0;
  /** The slow reads that `#stalledMs` counts, and `diskReads` after the first of them. */
  #slowReads = 0;
  #diskReads = 0;
  #coldUntilMs: number | null = null;

  constructor(options: ReadAheadOptions) {
    this.#options = options;
  }

  /** Whether reads have recently blocked the event loop while they waited for the disk. */
  get isCold(): boolean {
    if (this.#coldUntilMs !== null && this.#options.clock() > this.#coldUntilMs) {
      this.#coldUntilMs = null;
    }
    return this.#coldUntilMs !== null;
  }

  /** Records for how long a read has blocked the event loop. */
  blocked(tookMs: number): void {
    if (tookMs <= slowMs) {
      this.#stalledMs = Math.max(0, this.#stalledMs - fastCreditMs);
      return;
    }
    if (this.#stalledMs === 0) {
      this.#slowReads = 0;
      this.#diskReads = this.#options.diskReads();
    }
    this.#slowReads += 1;
    this.#stalledMs += Math.min(tookMs, slowCountedMs);
    if (this.#stalledMs >= stalledMs) {
      // Large values and a busy processor also make reads slow, but reading ahead would not help.
      if (this.#options.diskReads() - this.#diskReads >= this.#slowReads / 2) {
        this.#coldUntilMs = this.#options.clock() + coldMs;
      }
      this.#stalledMs = 0;
    }
  }

  /** Reads at least one key. Resolves to false if the disk is too busy for that. Never rejects. */
  load(keys: readonly Uint8Array[]): Promise<boolean> {
    if (this.#waitingKeys >= waitingKeysMax) {
      return Promise.resolve(false);
    }
    return new Promise((done) => {
      this.#waiting.add({ keys: [...keys], done, reading: 0, servedMs: this.#options.clock() });
      this.#waitingKeys += keys.length;
      this.#serve();
    });
  }

  #serve(): void {
    for (const pending of this.#waiting) {
      if (this.#readers >= readersMax) {
        return;
      }
      this.#waiting.delete(pending);
      const nowMs = this.#options.clock();
      if (nowMs - pending.servedMs > waitMsMax) {
        this.#waitingKeys -= pending.keys.length;
        pending.done(false);
        continue;
      }
      pending.servedMs = nowMs;
      void this.#read(pending, pending.keys.splice(-keysPerRead));
      if (pending.keys.length > 0) {
        this.#waiting.add(pending);
      }
    }
  }

  async #read(pending: PendingRead, keys: Uint8Array[]): Promise<void> {
    this.#waitingKeys -= keys.length;
    this.#readers += 1;
    pending.reading += 1;
    // The read that follows meets the same error, and reports it.
    await this.#options.read(keys).catch(() => {});
    this.#readers -= 1;
    pending.reading -= 1;
    if (pending.reading === 0 && pending.keys.length === 0) {
      pending.done(true);
    }
    this.#serve();
  }
}
