import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import type { NodeId } from "../../../../cluster/types.ts";
import type { MapCommand, MetaOutcome } from "../../../../storage/commands/meta-commands.ts";
import type { Log } from "../../../base/runtime/log.ts";
import type { Timers } from "../../../base/runtime/timers.ts";
import type { NodeReport } from "./node-report.ts";

/** The dependencies of a loop that compares the cluster map with the actual groups. */
export interface LoopOptions {
  readonly log: Log;
  readonly clock: () => number;
  readonly map: () => ClusterMap | null;
  /** Asks all nodes for their groups. Nodes that do not answer in time are missing. */
  readonly ask: () => Promise<ReadonlyMap<NodeId, NodeReport>>;
}

/** The dependencies of a loop that also changes the map, on the leader of the meta shard. */
export interface LeaderLoopOptions extends LoopOptions {
  readonly timers: Timers;
  readonly leadsMeta: () => boolean;
  readonly propose: (command: MapCommand) => Promise<MetaOutcome>;
}

/** Runs one round of a background task at a time. A round that fails is only logged. */
export class BackgroundLoop {
  /** The time before which no round is due. */
  nextMs = -Infinity;
  readonly #options: LoopOptions;
  readonly #task: string;
  #isRunning = false;

  /** `task` completes the sentence "could not ...". */
  constructor(options: LoopOptions, task: string) {
    this.#options = options;
    this.#task = task;
  }

  get isDue(): boolean {
    return !this.#isRunning && this.#options.clock() >= this.nextMs;
  }

  /** Starts a round, which must be due. `onEnd` is also called after a failure. */
  run(round: () => Promise<void>, onEnd?: () => void): void {
    const { log } = this.#options;
    this.#isRunning = true;
    round()
      .catch((error: unknown) => log.debug({ error }, `could not ${this.#task}; will try again`))
      .finally(() => {
        this.#isRunning = false;
        onEnd?.();
      });
  }
}
