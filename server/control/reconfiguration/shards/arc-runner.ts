import { messageOf } from "../../../../cluster/errors.ts";
import type { ArcMove } from "../../../../cluster/sharding/arcs.ts";
import { isActive, type Reconfiguration } from "../../../../cluster/sharding/reconfiguration.ts";
import { isPublished } from "../../../../cluster/sharding/shard-changes.ts";
import type { Alignment } from "../arcs/alignment.ts";
import type { ArcMoveControl, ArcMoveEnd, ArcMoveProgress } from "../arcs/arc-mover.ts";
import type { LeaderLoopOptions } from "../replicas/background-loop.ts";

/** The dependencies of `ArcRunner`. */
export interface ArcRunnerOptions extends Pick<
  LeaderLoopOptions,
  "log" | "clock" | "map" | "propose"
> {
  readonly alignment: Pick<Alignment, "allows" | "signal">;
  readonly reconfigurations: () => readonly Reconfiguration[];
  /** Moves the rows and the ownership of arcs. May be repeated at any stage, from any node. */
  readonly runArcMove: (move: ArcMove, control: ArcMoveControl) => Promise<ArcMoveEnd>;
}

interface AttemptProgress {
  readonly stage: string;
  readonly isReleased: boolean;
  readonly keys: number;
  readonly bytes: number;
  readonly waiting: string | null;
}

/** The state of an attempt on this node. `outcome` is null until it has ended. */
export interface AttemptStatus {
  readonly progress: AttemptProgress | null;
  readonly outcome:
    | { readonly type: "done" }
    | { readonly type: "failed"; readonly reason: string | null }
    | null;
}

interface Run {
  readonly id: number;
  readonly ending: AbortController;
  latest: AttemptProgress | null;
  /** The progress to show, and the time at which it may change again. */
  shown: AttemptProgress | null;
  showMs: number;
  outcome: AttemptStatus["outcome"];
  /** Time at which the move starts again after an error. Infinity while it runs. */
  startMs: number;
}

/** Shortest time between two changes of the progress, because each is a write of the meta shard. */
const showEveryMs = 250;
const repeatMs = 500;
/** The pause after a refused attempt doubles from the first of these times to the second. */
const [pauseMinMs, pauseMaxMs] = [2000, 60_000];

/** Drives the arc move that a reconfiguration has begun, while this node leads the meta shard. */
export class ArcRunner {
  readonly #options: ArcRunnerOptions;
  readonly #onEnd: () => void;
  #run: Run | null = null;
  #refused = { reconfiguration: 0, pauseMs: 0, untilMs: 0 };

  /** `onEnd` is called when an attempt has an outcome. */
  constructor(options: ArcRunnerOptions, onEnd: () => void) {
    this.#options = options;
    this.#onEnd = onEnd;
  }

  get isBusy(): boolean {
    return this.#run?.outcome === null;
  }

  /** Returns whether a reconfiguration may begin an attempt, or has to pause after a refusal. */
  mayAttempt({ id }: Reconfiguration): boolean {
    return this.#refused.reconfiguration !== id || this.#options.clock() >= this.#refused.untilMs;
  }

  statusOf(id: number): AttemptStatus {
    const run = this.#run;
    if (run?.id !== id) {
      return { progress: null, outcome: null };
    }
    const nowMs = this.#options.clock();
    if (run.outcome !== null || nowMs >= run.showMs) {
      run.shown = run.latest;
      run.showMs = nowMs + showEveryMs;
    }
    return { progress: run.shown, outcome: run.outcome };
  }

  /** Starts the attempt that the reconfigurations name, and stops any other. */
  follow(): void {
    const { reconfigurations, alignment, clock } = this.#options;
    const reconfiguration = reconfigurations().find((it) => isActive(it) && it.ring?.attempt);
    const move = reconfiguration?.ring?.attempt?.move;
    const isHeld = !alignment.allows(move?.id ?? null);
    if (this.#run?.id !== move?.id || isHeld) {
      this.stop();
    }
    if (reconfiguration === undefined || move === undefined || isHeld) {
      return;
    }
    const run = (this.#run ??= {
      id: move.id,
      ending: new AbortController(),
      latest: null,
      shown: null,
      showMs: clock() + showEveryMs,
      outcome: null,
      startMs: -Infinity,
    });
    if (clock() >= run.startMs) {
      run.startMs = Infinity;
      this.#drive(reconfiguration.id, move, run).catch((error: unknown) =>
        this.#failed(run, error),
      );
    }
  }

  /** Stops driving. The next leader of the meta shard continues the move. */
  stop(): void {
    this.#run?.ending.abort();
    this.#run = null;
  }

  async #drive(reconfiguration: number, move: ArcMove, run: Run): Promise<void> {
    const { runArcMove, reconfigurations, alignment, clock } = this.#options;
    const signal = AbortSignal.any([run.ending.signal, alignment.signal]);
    const outcome = await runArcMove(move, {
      publish: () => this.#publish(move, signal),
      onProgress: (progress) => (run.latest = progressOf(progress)),
      isCancelled: () =>
        reconfigurations().some(
          ({ id, state }) => id === reconfiguration && state === "cancelling",
        ),
      signal,
    });
    const reason = outcome.type === "refused" ? outcome.reason : null;
    const before = this.#refused.reconfiguration === reconfiguration ? this.#refused.pauseMs : 0;
    const pauseMs = reason === null ? 0 : Math.min(pauseMaxMs, Math.max(pauseMinMs, 2 * before));
    this.#refused = { reconfiguration, pauseMs, untilMs: clock() + pauseMs };
    run.outcome = outcome.type === "done" ? { type: "done" } : { type: "failed", reason };
    this.#onEnd();
  }

  /**
   * Writes pause until routers have this map. So it is not a step of the reconfiguration, which
   * could wait. It names the epoch, so that it cannot take effect after a recovery.
   */
  async #publish(move: ArcMove, signal: AbortSignal): Promise<void> {
    const { map, propose } = this.#options;
    const change = { type: "moveArcs", move } as const;
    for (let known = map(); known !== null && !isPublished(known, move); known = map()) {
      signal.throwIfAborted();
      const outcome = await propose({ type: "change", change, ifEpoch: known.epoch });
      if (outcome.type === "refused") {
        throw new Error(outcome.reason);
      }
    }
  }

  #failed(run: Run, error: unknown): void {
    const { log, clock } = this.#options;
    if (!run.ending.signal.aborted) {
      log.debug({ error, move: run.id }, "an arc move was interrupted; will continue");
      const waiting = messageOf(error);
      const before = run.latest ?? { stage: "starting", isReleased: false, keys: 0, bytes: 0 };
      run.latest = { ...before, waiting };
      run.startMs = clock() + repeatMs;
    }
  }
}

function progressOf({ stage, rows, bytes, waiting }: ArcMoveProgress): AttemptProgress {
  const isReleased = stage === "released" || stage === "purging";
  return { stage, isReleased, keys: rows, bytes, waiting };
}
