import type { ShardId } from "../../../../cluster/types.ts";
import type { Recovery } from "../../../../storage/commands/recovery.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { LastingFailures } from "../../../base/runtime/lasting-failures.ts";
import type { Log } from "../../../base/runtime/log.ts";
import { pause } from "../../../base/runtime/timers.ts";
import { AlignmentRound, type RoundOptions } from "./alignment-round.ts";

interface AlignmentOptions extends RoundOptions {
  readonly recovery: () => Recovery | null;
  readonly log: Log;
}

/** What this node knows of the time since the latest recovery. */
interface SinceRecovery {
  readonly recovery: string | null;
  /** An epoch of the map after the recovery. Moves with a lower id may have begun before it. */
  readonly epoch: number;
  readonly ending: AbortController;
  state: "waiting" | "aligning" | "aligned";
}

const [pauseMinMs, pauseMaxMs] = [10, 1000];

/**
 * Makes the shards agree with the map after a recovery, and says whether arcs may move. It stores
 * nothing, so a node that has restarted looks at all shards once more before it moves arcs.
 */
export class Alignment {
  readonly #options: AlignmentOptions;
  readonly #failures: LastingFailures;
  #era: SinceRecovery = {
    recovery: null,
    epoch: 0,
    ending: new AbortController(),
    state: "aligned",
  };
  #isStopped = false;

  constructor(options: AlignmentOptions) {
    this.#options = options;
    this.#failures = new LastingFailures(options);
  }

  /** Aborted by the next recovery. No step of a move may be sent after that. */
  get signal(): AbortSignal {
    return this.#era.ending.signal;
  }

  /** Returns whether the attempt with this id may run. Null asks for a new one. */
  allows(attempt: number | null): boolean {
    const { state, epoch } = this.#era;
    return state === "aligned" || (attempt ?? -1) >= epoch;
  }

  /** Returns whether a revived shard may have keys that the map does not know of. */
  awaits(shard: ShardId): boolean {
    const revivals = this.#era.state === "aligned" ? [] : (this.#options.recovery()?.shards ?? []);
    return revivals.some((revival) => revival.shard === shard && revival.lastIndex > 0);
  }

  /** Notices a new recovery. Must be called with the epoch of each map that this node applies. */
  follow(epoch: number): void {
    const recovery = this.#options.recovery()?.id ?? null;
    if (recovery !== this.#era.recovery && recovery !== null) {
      this.#era.ending.abort();
      this.#era = { recovery, epoch, ending: new AbortController(), state: "waiting" };
    }
  }

  /** Begins the alignment, unless it runs or has ended. Returns whether it has ended. */
  ensureStarted(): boolean {
    const era = this.#era;
    if (era.state === "waiting" && !this.#isStopped) {
      era.state = "aligning";
      void this.#align(era);
    }
    return era.state === "aligned";
  }

  stop(): void {
    this.#isStopped = true;
    this.#era.ending.abort();
  }

  async #align(era: SinceRecovery): Promise<void> {
    const { signal } = era.ending;
    for (let ms = pauseMinMs; !signal.aborted; ms = Math.min(pauseMaxMs, 1.5 * ms)) {
      try {
        if (await new AlignmentRound(this.#options, signal).run(era.epoch)) {
          era.state = "aligned";
          return this.#failures.succeeded("round");
        }
      } catch (error) {
        if (!(error instanceof ServiceError) && !signal.aborted) {
          throw error;
        }
        this.#failures.failed(
          "round",
          { error },
          "the shards could not be aligned after a recovery",
        );
      }
      await pause(this.#options.timers, ms);
    }
  }
}
