import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import {
  type NamespaceShardRecord,
  namespacesOf,
} from "../../../../cluster/sharding/namespace-changes.ts";
import type { NodeId } from "../../../../cluster/types.ts";
import { type LeaderLoopOptions, BackgroundLoop } from "../replicas/background-loop.ts";
import { GroupReports } from "../replicas/group-reports.ts";
import { inSlices } from "../shards/time-slices.ts";
import { absenceMs, openingStep } from "./opening-steps.ts";

interface NamespaceOpenerOptions extends LeaderLoopOptions {
  readonly mayTake: (id: NodeId) => boolean;
}

/** Interval between two requests for reports while all new namespaces have waited for some time. */
const slowEveryMs = 500;

/**
 * Gives new namespaces their voters, and opens them. It runs on every node, and works only on the
 * leader of the meta shard. Each step follows from the map and the reports of the nodes, so any
 * leader continues.
 */
export class NamespaceOpener {
  readonly #options: NamespaceOpenerOptions;
  readonly #loop: BackgroundLoop;
  /** The time since which each closed namespace is unchanged, by `stageOf`. */
  #since: ReadonlyMap<string, number> = new Map();
  /** The last map in which all namespaces were open. */
  #settled: ClusterMap | null = null;
  #askedMs = -Infinity;

  constructor(options: NamespaceOpenerOptions) {
    this.#options = options;
    this.#loop = new BackgroundLoop(options, "open a namespace");
  }

  /** Makes the steps that are due. Must be called with each tick. */
  check(): void {
    const { clock, leadsMeta } = this.#options;
    const map = this.#options.map();
    if (map === null || map === this.#settled || !this.#loop.isDue) {
      return;
    }
    const closed = closedIn(map);
    this.#settled = closed.length === 0 ? map : null;
    const nowMs = clock();
    const stages = leadsMeta() ? closed.map(stageOf) : [];
    this.#since = new Map(stages.map((stage) => [stage, this.#since.get(stage) ?? nowMs]));
    const isFresh = [...this.#since.values()].some((sinceMs) => nowMs - sinceMs < absenceMs);
    if (stages.length === 0 || (!isFresh && nowMs - this.#askedMs < slowEveryMs)) {
      return;
    }
    this.#askedMs = nowMs;
    this.#loop.run(() => this.#step(map));
  }

  /** Makes one step for each namespace. A chain of epochs ensures that nothing else has changed. */
  async #step(map: ClusterMap): Promise<void> {
    const { ask, propose, mayTake, log } = this.#options;
    const reports = new GroupReports(map, await ask());
    let ifEpoch = map.epoch;
    for (const shard of closedIn(map)) {
      const waitedMs = this.#askedMs - (this.#since.get(stageOf(shard)) ?? this.#askedMs);
      const inputs = { map: this.#options.map() ?? map, reports, mayTake, waitedMs };
      const change = await inSlices(openingStep(inputs, shard), this.#options);
      if (change === null) {
        continue;
      }
      const outcome = await propose({ type: "change", change, ifEpoch });
      if (outcome.type !== "changed") {
        return;
      }
      ifEpoch = outcome.epoch;
      if (change.type === "addNamespace") {
        const fields = { shard: shard.id, namespace: change.name, on: change.node };
        log.warn(fields, "a new namespace did not start, and is created again");
      }
    }
  }
}

function closedIn(map: ClusterMap): readonly NamespaceShardRecord[] {
  return namespacesOf(map).filter(({ namespace }) => !namespace.isOpen);
}

function stageOf({ id, voters, bornOn }: NamespaceShardRecord): string {
  return [id, bornOn, ...voters].join();
}
