/** Advances the expiry clock while a cluster is upgraded, and its log entries have no time yet. */
import { ruleChanges } from "../../../cluster/feature-level.ts";
import { encodeOwnCommand } from "../../commands/command-codec.ts";
import type { ExpiryClockCommand } from "../../commands/time-commands.ts";
import type { CheckpointRequest, Checkpoints } from "./checkpoints.ts";
import type { DeadlineOptions } from "./deadlines.ts";
import type { ExpiryClock } from "./expiry-clock.ts";

/** The commands `expiry_clock` that a leader proposes. Only one can be under way. */
export class ClockOffers {
  readonly #options: DeadlineOptions;
  readonly #clock: ExpiryClock;
  readonly #checkpoints: Checkpoints;
  #last: { readonly bytes: Uint8Array; readonly fromMs: number; readonly atMs: number } | null =
    null;

  constructor(options: DeadlineOptions, clock: ExpiryClock, checkpoints: Checkpoints) {
    this.#options = options;
    this.#clock = clock;
    this.#checkpoints = checkpoints;
  }

  /** Returns the encoded command if checkpoints are due, or if the stored time is old. */
  take(request: CheckpointRequest): readonly Uint8Array[] {
    const { idleMs, reofferMs } = this.#options;
    const { now } = request;
    const fromMs = this.#clock.stored.lifeMs;
    const toMs = Math.floor(now.life);
    if (
      toMs <= fromMs ||
      (this.#last?.fromMs === fromMs && now.own - this.#last.atMs < reofferMs)
    ) {
      return [];
    }
    const remaining = this.#checkpoints.take(request);
    if (remaining.length === 0 && toMs - fromMs < idleMs) {
      return [];
    }
    const command = { type: "expiry_clock", fromMs, toMs, remaining } as const;
    const bytes = encodeOwnCommand(command, ruleChanges.expiry_clock);
    this.#last = { bytes, fromMs, atMs: now.own };
    return [bytes];
  }

  /** Returns whether this replica has proposed a command. */
  isOwn(command: ExpiryClockCommand): boolean {
    const own = this.#last?.bytes;
    return (
      own !== undefined &&
      Buffer.compare(own, encodeOwnCommand(command, ruleChanges.expiry_clock)) === 0
    );
  }
}
