/** Time without a further count after which a burst has ended. */
const quietMs = 2000;
/** Time after which a burst is reported although it continues. */
const burstMsMax = 30_000;
/** Maximum number of open bursts. A further one ends the oldest. */
const burstsMax = 100;

interface Burst {
  readonly startedMs: number;
  readonly report: (count: number) => void;
  lastMs: number;
  count: number;
}

/** Adds up counts that follow each other closely, so that many requests get one report. */
export class BurstCounter {
  readonly #clock: () => number;
  readonly #open = new Map<string, Burst>();

  constructor(clock: () => number) {
    this.#clock = clock;
  }

  /** Adds to the burst with this name. Its first `report` gets the sum. */
  add(name: string, count: number, report: Burst["report"]): void {
    const nowMs = this.#clock();
    const burst = this.#open.get(name) ?? { startedMs: nowMs, lastMs: nowMs, count: 0, report };
    burst.count += count;
    burst.lastMs = nowMs;
    this.#open.set(name, burst);
    if (this.#open.size > burstsMax) {
      this.tick();
    }
  }

  /** Reports the bursts that have ended. */
  tick(): void {
    for (const [name, { startedMs, lastMs, count, report }] of this.#open) {
      const nowMs = this.#clock();
      const hasEnded = nowMs - lastMs >= quietMs || nowMs - startedMs >= burstMsMax;
      if (hasEnded || this.#open.size > burstsMax) {
        this.#open.delete(name);
        report(count);
      }
    }
  }
}
