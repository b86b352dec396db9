import type { DueScope } from "../../../cluster/multiraft/interfaces/state-machine.ts";
import type { Checkpoint } from "../../commands/time-commands.ts";
import {
  type Deadline,
  type DeadlineCosts,
  type DeadlineObserver,
  type DeadlineOptions,
  dueBytesMax,
  idOf,
  type Readings,
  remainingOf,
} from "./deadlines.ts";

/** Maximum number of checkpoints at a tick, and in a piece of bulk work. */
const recordsMax: Readonly<Record<DueScope, number>> = { prompt: 16, all: 256 };

/** The checkpoints that the leader asks for. */
export interface CheckpointRequest {
  readonly scope: DueScope;
  readonly costs: DeadlineCosts;
  readonly now: Readings;
  /** Whether the log entry will have a time, so that a checkpoint moves a key to the index. */
  readonly converts: boolean;
  /** Whether the time of keys and locks stands still. Their rows then have the true rest. */
  readonly isStopped: boolean;
}

/**
 * The deadlines from log entries without a time. Each needs one checkpoint to follow the expiry
 * clock. Those of keys and delays need one in an entry with a time, which moves them to the index.
 */
export class Checkpoints implements DeadlineObserver {
  /** Whether `take` has left checkpoints that it returns only with the scope `all`. */
  hasBacklog = false;
  readonly #options: DeadlineOptions;
  /** The deadlines that do not follow the clock, by the monotonic time since which they wait. */
  readonly #offClock = new Map<Deadline, number>();
  /** The same for the other deadlines of keys and delays. */
  readonly #unindexed = new Map<Deadline, number>();

  constructor(options: DeadlineOptions) {
    this.#options = options;
  }

  added(deadline: Deadline): void {
    this.#queueOf(deadline)?.set(deadline, Math.ceil(this.#options.clock()));
  }

  removed(deadline: Deadline): void {
    this.#queueOf(deadline)?.delete(deadline);
  }

  /** Returns the next checkpoints. One that has no effect is returned again later. */
  take({ scope, costs, now, converts, isStopped }: CheckpointRequest): readonly Checkpoint[] {
    const taken: Checkpoint[] = [];
    if (scope === "prompt" && this.hasBacklog) {
      return taken;
    }
    // Many records are renewed or deleted meanwhile. `startOf` relies on the wait of level 8.
    const waitMs = this.#options.idleMs / (converts ? 4 : 1);
    let records = 0;
    let bytes = 0;
    for (const queue of converts ? [this.#offClock, this.#unindexed] : [this.#offClock]) {
      for (const [deadline, sinceMs] of queue) {
        if (sinceMs + waitMs > now.own) {
          break;
        }
        if (records++ === recordsMax[scope] || bytes >= dueBytesMax) {
          this.hasBacklog = true;
          return taken;
        }
        this.removed(deadline);
        this.added(deadline);
        const of = idOf(deadline);
        const cost = costs.isMoving?.(of.key) === true ? null : costs.bytesOf(of);
        if (cost !== null) {
          const hasStopped = isStopped && of.kind !== "delay";
          const remainingMs = hasStopped ? deadline.ttlMs : remainingOf(deadline, now);
          taken.push({ ...of, deadlineRevision: deadline.revision, remainingMs });
          bytes += cost;
        }
      }
    }
    this.hasBacklog = false;
    return taken;
  }

  #queueOf({ kind, clock }: Deadline): Map<Deadline, number> | null {
    if (clock === "own") {
      return this.#offClock;
    }
    return kind === "key" || kind === "delay" ? this.#unindexed : null;
  }
}
