import { statSync } from "node:fs";
import { performance } from "node:perf_hooks";
import type { Query } from "../../storage/commands/queries.ts";
import {
  loadBoundsMs,
  type NodeLoad,
  type NodeWork,
  type WorkCount,
  workWithout,
} from "../base/api/node-load.ts";
import type { Config } from "../base/config/config.ts";
import { ownMemoryBytes, processorLimit } from "../base/runtime/machine-limits.ts";
import { measureProcessors } from "../base/runtime/processors.ts";
import type { Instruments } from "./instruments.ts";
import type { DiskSnapshot } from "./observation.ts";
import type { MetricSample } from "./tally.ts";

/** Values of the label `op` for operations that read. All other operations write. */
const reads: ReadonlySet<string> = new Set<Query["type"]>([
  "get",
  "get_many",
  "scan",
  "lock",
  "locks",
]);

/**
 * Measures the load of this node, see `NodeLoad`. Each of the `processCount` processes of a
 * container gets an equal part of its limit.
 */
export function measureLoad(
  into: Instruments,
  disk: DiskSnapshot | null,
  processCount = 1,
): Omit<NodeLoad, "leaderships" | "version"> {
  const { active } = performance.eventLoopUtilization();
  const { user, system } = process.cpuUsage();
  const processors = measureProcessors();
  const limit = processorLimit();
  return {
    uptimeMs: performance.now(),
    loopBusyMs: active,
    processorMs: (user + system) / 1000,
    machineIdleMs: processors.idleMs,
    machineProcessors: processors.count,
    processorLimit: limit && limit / processCount,
    memoryBytes: ownMemoryBytes(),
    disk: disk?.sizeBytes
      ? {
          sizeBytes: disk.sizeBytes,
          freeBytes: disk.freeBytes,
          isLow: disk.isLow,
          neededBytes: disk.neededBytes,
        }
      : null,
    ...measureWork(into),
  };
}

/** Counts the operations that this node has answered since its start. */
export function measureWork(into: Instruments): NodeWork {
  const all = into.operationSeconds.samples();
  const failed = into.failedOperationSeconds.samples();
  const served = (selects: (op: string) => boolean): WorkCount =>
    workWithout(sumOf(all, selects), sumOf(failed, selects));
  return {
    reads: served((op) => reads.has(op)),
    writes: served((op) => !reads.has(op)),
    failed: sumOf(failed, () => true),
  };
}

/** Returns the `diskId` of a node whose data directory exists. It never equals the id of a node. */
export function diskIdOf({ processCount, machine, nodeId, data }: Config): string | undefined {
  return processCount > 1 ? `${machine ?? nodeId} ${statSync(data).dev}` : undefined;
}

/** Adds up the histograms of the selected operations. */
function sumOf(samples: readonly MetricSample[], selects: (op: string) => boolean): WorkCount {
  const buckets = new Array<number>(loadBoundsMs.length + 1).fill(0);
  let at = 0;
  for (const { suffix, bound, shared, value } of samples) {
    if (suffix === "_bucket") {
      // The buckets of a histogram are in ascending order, and the last one is "+Inf".
      if (selects(shared["op"] ?? "")) {
        buckets[at] = (buckets[at] ?? 0) + value;
      }
      at = bound === "+Inf" ? 0 : at + 1;
    }
  }
  return { buckets };
}
