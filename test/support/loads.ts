import type { NodeLoad } from "../../server/base/api/node-load.ts";

/** The load of a node that has done nothing yet. */
export const idleLoad: NodeLoad = {
  uptimeMs: 1000,
  loopBusyMs: 0,
  processorMs: 0,
  machineIdleMs: 2000,
  machineProcessors: 2,
  memoryBytes: 100_000_000,
  leaderships: 0,
  disk: null,
  reads: { buckets: [0] },
  writes: { buckets: [0] },
  failed: { buckets: [0] },
  version: "1.0.0",
};
