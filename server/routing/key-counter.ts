import type { ShardId } from "../../cluster/types.ts";
import type { KeyCount } from "../../storage/state/key-count.ts";
import type { ShardSize } from "../base/api/node-load.ts";
import { pause, type Timers } from "../base/runtime/timers.ts";

/** A replica of a shard with keys. */
export interface CountedReplica {
  readonly shard: ShardId;
  readonly isLeader: boolean;
  readonly count: KeyCount;
}

interface KeyCounterOptions {
  readonly replicas: () => readonly CountedReplica[];
  readonly clock: () => number;
  readonly timers: Timers;
}

/** The pause after a full step is this many times as long as the step, up to `pauseMsMax`. */
const pausePerStep = 50;
const pauseMsMax = 1000;
/** Counting pauses when nobody has asked for this time. */
const wantedForMs = 15_000;

/** Counts the keys of the shards that this node leads, slowly and only while somebody asks. */
export class KeyCounter {
  readonly #options: KeyCounterOptions;
  #askedMs = 0;
  #isCounting = false;

  constructor(options: KeyCounterOptions) {
    this.#options = options;
  }

  /** Returns the sizes of the replicas that are counted, and counts others in the background. */
  own(): readonly ShardSize[] {
    this.#askedMs = this.#options.clock();
    if (!this.#isCounting) {
      this.#isCounting = true;
      // A failed read stops the database, which reports the failure itself.
      void this.#count()
        .catch(() => {})
        .finally(() => (this.#isCounting = false));
    }
    return this.#options
      .replicas()
      .flatMap(({ shard, isLeader, count: { totals } }) =>
        totals === null ? [] : [{ shard, isLeader, ...totals }],
      );
  }

  async #count(): Promise<void> {
    const { replicas, clock, timers } = this.#options;
    while (clock() - this.#askedMs < wantedForMs) {
      const open = replicas().find(({ isLeader, count }) => isLeader && count.totals === null);
      if (open === undefined) {
        return;
      }
      const startedMs = clock();
      const hasMore = await open.count.step();
      const pauseMs = hasMore ? pausePerStep * (clock() - startedMs) : 0;
      await pause(timers, Math.min(pauseMsMax, pauseMs));
    }
  }
}
