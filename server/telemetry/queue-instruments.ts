import type { QueueCensus } from "../data/queues/queue-census.ts";
import type { MetricDeclarations } from "./declarations.ts";

/** The parts of a node that the metrics of queues read. */
export interface QueueParts {
  readonly queueCensus: Pick<QueueCensus, "figures">;
}

/** Declares the metrics of queues. */
export function declareQueues(declare: MetricDeclarations<{ readonly parts: QueueParts }>) {
  return {
    queueEvents: declare.counter(
      "queue_events_total",
      "Jobs that this node has handed out (taken), whose failure it was told (failed), or that it has moved after their last attempt (dead_letter).",
      ["event"],
    ),
    queueJobs: declare.computed(
      "queue_jobs",
      "Jobs of a queue in --queue-metrics: waiting, delayed or taken. The accuracy is exact or at_least. Only one node reports them; see docs/queues.md.",
      ["queue", "state", "accuracy"],
      ({ parts }) =>
        parts.queueCensus.figures.flatMap(({ prefix, jobs }) =>
          Object.entries(jobs).map(
            ([state, it]) => [prefix, state, it.accuracy, it.value] as const,
          ),
        ),
    ),
    queueOldest: declare.computed(
      "queue_oldest_waiting_seconds",
      "Time for which the oldest waiting job of such a queue has been free to take. 0 without one.",
      ["queue", "accuracy"],
      ({ parts }) =>
        parts.queueCensus.figures.map(
          ({ prefix, oldestMs }) => [prefix, oldestMs.accuracy, oldestMs.value / 1000] as const,
        ),
    ),
  };
}
