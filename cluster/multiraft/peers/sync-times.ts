/** The two databases. Each has at most one write in flight. */
type Database = "log" | "state";

/** A write that has ended is remembered for one to two periods. */
const periodMs = 5000;
/**
 * A disk hangs while a write has waited for longer. A write that has ended counts with at most this
 * time, because a long hang says little about the next write.
 */
export const hangMs = 10_000;
/** A write in flight counts with at most a day, so that its time fits into a frame. */
const waitingMsMax = 86_400_000;

/**
 * Measures how long the synced writes of this node take. It counts whole ticks, and a pause of the
 * process as one, because a pause says nothing about the disk. So a fast disk has the time 0.
 */
export class SyncTimes {
  readonly #tickMs: number;
  readonly #startedMs: Record<Database, number> = { log: Infinity, state: Infinity };
  #nowMs = 0;
  #latestMs = 0;
  /** The slowest writes that have ended in the present period, and in the one before. */
  #presentMs = 0;
  #lastMs = 0;
  #periodEndMs = 0;

  constructor(tickMs: number) {
    this.#tickMs = tickMs;
  }

  /** Time for which the oldest write in flight has been waiting. */
  get waitingMs(): number {
    const { log, state } = this.#startedMs;
    return Math.min(waitingMsMax, this.#since(Math.min(log, state)));
  }

  /**
   * Time that the next write may take: that of the slowest recent write, including those in flight.
   * The latest write always counts, because an idle disk has not shown that it is faster now.
   */
  get expectedMs(): number {
    return Math.max(this.waitingMs, this.#latestMs, this.#presentMs, this.#lastMs);
  }

  begin(database: Database): void {
    this.#startedMs[database] = this.#nowMs;
  }

  end(database: Database): void {
    this.#latestMs = Math.min(hangMs, this.#since(this.#startedMs[database]));
    this.#presentMs = Math.max(this.#presentMs, this.#latestMs);
    this.#startedMs[database] = Infinity;
  }

  /** Advances time. More than 2 ticks mean a pause of the process. */
  tick(elapsedTicks: number): void {
    this.#nowMs += this.#tickMs * (elapsedTicks > 2 ? 1 : elapsedTicks);
    if (this.#nowMs >= this.#periodEndMs) {
      this.#periodEndMs = this.#nowMs + periodMs;
      this.#lastMs = this.#presentMs;
      this.#presentMs = 0;
    }
  }

  /** The first tick may come straight after the start, so it does not count. */
  #since(startedMs: number): number {
    return Math.max(0, this.#nowMs - startedMs - this.#tickMs);
  }
}
