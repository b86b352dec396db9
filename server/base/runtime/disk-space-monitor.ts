import type { SpaceState } from "../../../cluster/multiraft/interfaces/options.ts";
import type { DiskSize, DiskSpace } from "../../../storage/directory/disk-space.ts";
import type { Log } from "./log.ts";

interface DiskSpaceMonitorOptions {
  readonly space: DiskSpace;
  /** Removes deleted data from the disk. */
  readonly compact: () => Promise<void>;
  readonly log: Log;
  readonly clock: () => number;
}

/** Interval of the measurements while there is much free space. */
const measureMs = 1000;
/** Minimum pause between compactions. It is also at least `restRatio` times their duration. */
const compactMs = 5000;
const restRatio = 10;

/**
 * Measures the free space, and reports when the state of the disk changes. While the disk is nearly
 * full, compacts the store regularly, because LevelDB frees the space of deleted data only in a
 * compaction.
 */
export class DiskSpaceMonitor {
  readonly #options: DiskSpaceMonitorOptions;
  #reported: SpaceState = "ok";
  #nextLookMs = 0;
  #nextCompactionMs = 0;
  #isBusy = false;

  constructor(options: DiskSpaceMonitorOptions) {
    this.#options = options;
  }

  /** Call this at every tick. */
  tick(): void {
    const { clock, log } = this.#options;
    if (this.#isBusy || clock() < this.#nextLookMs) {
      return;
    }
    this.#isBusy = true;
    this.#look()
      .catch((error: unknown) => {
        this.#nextLookMs = clock() + measureMs;
        log.warn({ error }, "the free disk space could not be measured");
      })
      .finally(() => {
        this.#isBusy = false;
      });
  }

  async #look(): Promise<void> {
    const { space, clock, compact, log } = this.#options;
    const size = await space.measure();
    this.#report(size);
    // With little space left, measure at every tick: fast writes can fill it within a second.
    const hasMuch = size.freeBytes > 4 * space.limits.lowBytes;
    this.#nextLookMs = clock() + (hasMuch ? measureMs : 0);
    const startedMs = clock();
    const isDue = space.state !== "ok" && startedMs >= this.#nextCompactionMs;
    if (isDue && space.canCompact(size)) {
      // Do not wait: the disk must be measured while the compaction runs.
      this.#nextCompactionMs = Infinity;
      compact()
        .catch((error: unknown) => log.warn({ error }, "the store could not be compacted"))
        .finally(() => {
          const tookMs = clock() - startedMs;
          this.#nextCompactionMs = clock() + Math.max(compactMs, restRatio * tookMs);
        });
    }
  }

  #report({ freeBytes }: DiskSize): void {
    const { space, log } = this.#options;
    if (space.state === this.#reported) {
      return;
    }
    this.#reported = space.state;
    if (space.state === "ok") {
      log.info({ freeBytes }, "the disk has enough free space again");
    } else {
      log.warn(
        { freeBytes, neededBytes: space.neededBytes },
        `the disk is ${space.state === "low" ? "nearly full" : "full"}: delete keys, or enlarge the disk`,
      );
    }
  }
}
