import type { NodeId } from "../../../cluster/types.ts";
import type { ClusterEvent } from "../../base/api/events.ts";
import type { WorkObserver } from "../../base/api/work-observer.ts";
import type { Log } from "../../base/runtime/log.ts";

/** The dependencies of `ResolutionReporter`. */
export interface ResolutionReporterOptions {
  readonly nodeId: NodeId;
  readonly onEvent: (event: ClusterEvent) => void;
  readonly work: Pick<WorkObserver, "onResolved"> | null;
  readonly log: Pick<Log, "info">;
  readonly clock: () => number;
}

/** Time for which a report waits for further resolutions with the same cause. */
const gatherMs = 1000;
/** Minimum time between two reports, so that they do not displace all other events. */
const restMs = 10_000;
/** Number of ids that are remembered, because each shard of a transaction can resolve it. */
const knownMax = 4096;

/** Reports the transactions that this node has ended in place of their coordinators. */
export class ResolutionReporter {
  readonly #options: ResolutionReporterOptions;
  readonly #known = new Set<string>();
  #counts = { committed: 0, aborted: 0 };
  #dueMs = Infinity;
  #reportedMs = -Infinity;

  constructor(options: ResolutionReporterOptions) {
    this.#options = options;
  }

  add(id: string, outcome: "committed" | "aborted"): void {
    if (this.#known.has(id)) {
      return;
    }
    const [oldest = ""] = this.#known.add(id);
    if (this.#known.size > knownMax) {
      this.#known.delete(oldest);
    }
    const { clock, work } = this.#options;
    work?.onResolved(outcome);
    this.#counts[outcome] += 1;
    this.#dueMs = Math.min(this.#dueMs, Math.max(clock() + gatherMs, this.#reportedMs + restMs));
  }

  /** Sums up the latest resolutions in the log and in an event, if a report is due. */
  tick(): void {
    const { nodeId, clock, log, onEvent } = this.#options;
    if (clock() < this.#dueMs) {
      return;
    }
    const { committed, aborted } = this.#counts;
    this.#counts = { committed: 0, aborted: 0 };
    this.#dueMs = Infinity;
    this.#reportedMs = clock();
    const detail = `${nodeId} has resolved transactions that were left open: ${committed} committed, ${aborted} aborted`;
    log.info({ committed, aborted }, detail);
    onEvent({ kind: "transactions_resolved", detail, nodeId });
  }
}
