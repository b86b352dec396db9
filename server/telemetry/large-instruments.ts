import type { Declarations } from "./declarations.ts";

/** Declares the metrics of large values. */
export function declareLargeValues(declare: Declarations) {
  return {
    largeBytes: declare.counter(
      "large_value_bytes_total",
      "Bytes of large values that clients have sent to this node (in) or read from it (out).",
      ["direction"],
    ),
    largeSteps: declare.counter(
      "large_value_steps_total",
      "Steps for uploads and chunks that this node has sent to shards, by result. They do not count as operations.",
      ["step", "result"],
    ),
    largeCollected: declare.plainCounter(
      "large_values_collected_total",
      "Replaced large values and abandoned uploads whose chunks this node has deleted.",
    ),
    largeSwept: declare.plainCounter(
      "large_value_stray_chunks_total",
      "Chunks that arrived after their upload was collected, and that this node has deleted.",
    ),
    largeLost: declare.plainCounter(
      "large_value_missing_chunks_total",
      "Reads of a stored large value that found a chunk missing. Only a recovery from a lost majority can lose chunks.",
    ),
  };
}
