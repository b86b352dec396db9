import { decodeJson, shape } from "./json-shape.ts";

/**
 * Work that a node has done since its process started, and what it uses now. All counts only grow,
 * so the work of a period is the difference between the counts at its end and at its start.
 */
export interface NodeLoad {
  /** Monotonic time since the process started. */
  readonly uptimeMs: number;
  /** Time for which the event loop was busy. On a saturated node it grows as fast as uptime. */
  readonly loopBusyMs: number;
  /** Processor time of all threads of the process. */
  readonly processorMs: number;
  /** Idle time of all processors of the machine together, since the machine started. */
  readonly machineIdleMs: number;
  readonly machineProcessors: number;
  /** The processors to which a container limits the node. */
  readonly processorLimit?: number | null;
  /** Without mapped files; see `ownMemoryBytes`. */
  readonly memoryBytes: number;
  /** Number of shards that the node leads. */
  readonly leaderships: number;
  /** The round trips to the reachable peers, by their ids. */
  readonly roundTripsMs?: Readonly<Record<string, number>>;
  /** Round trip to a majority, in the node's slowest shard. */
  readonly majorityMs?: number | null;
  /** Seconds of the last minute in which the process has stalled. */
  readonly stalledSeconds?: number;
  /** Size and free space of the disk with the data directory. Null until they are known. */
  readonly disk: {
    readonly sizeBytes: number;
    readonly freeBytes: number;
    /** Whether it is nearly full. */
    readonly isLow?: boolean;
    /** Free space at which it is no longer nearly full. */
    readonly neededBytes?: number | undefined;
  } | null;
  /** Equal for processes of one machine whose directories share a disk. Single nodes have none. */
  readonly diskId?: string | undefined;
  /** Operations on keys and locks that this node has answered to clients, except failed ones. */
  readonly reads: WorkCount;
  readonly writes: WorkCount;
  /** Operations that ended with a status of 5xx. */
  readonly failed: WorkCount;
  /** The addresses at which the node serves namespaces to clients of etcd, if it has any. */
  readonly etcd?: readonly { readonly namespace: string; readonly address: string }[];
  /** The report for GET /v1/health, if it was asked for. */
  readonly report?: unknown;
  /** The release that the node runs. */
  readonly version: string;
  /** The replicas whose keys are counted, if they were asked for. */
  readonly sizes?: readonly ShardSize[];
  /** The usage by user, if it was asked for. */
  readonly usage?: readonly UserUsage[];
}

/** The work of a user. `limited` counts the requests that its limit has refused or delayed. */
export type UsageCounts = Readonly<
  Record<"operations" | "inBytes" | "outBytes" | "limited", number>
>;

/** The work of a user on one node: since the start of the node, and during the last seconds. */
export interface UserUsage {
  readonly user: string;
  readonly total: UsageCounts;
  readonly perSecond: UsageCounts;
}

/** The keys of a replica, and the size of their rows. */
export interface ShardSize {
  readonly shard: number;
  readonly isLeader: boolean;
  readonly keys: number;
  readonly bytes: number;
}

/** Operations by their duration. */
export interface WorkCount {
  /**
   * For each bound in `loadBoundsMs`, the number of operations that took at most that long. The
   * last number counts all operations.
   */
  readonly buckets: readonly number[];
}

/** The operations of a node. */
export type NodeWork = Pick<NodeLoad, "reads" | "writes" | "failed">;

/** Returns the operations of `all` that are not among `part`. */
export function workWithout(all: WorkCount, part: WorkCount): WorkCount {
  return { buckets: all.buckets.map((count, at) => count - (part.buckets[at] ?? 0)) };
}

/** Bounds of `WorkCount.buckets` in milliseconds. */
export const loadBoundsMs = [0.5, 1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000] as const;

/** Encodes a load for another node. JSON, so that later releases can add fields. */
export function encodeLoad(load: NodeLoad): Uint8Array {
  return Buffer.from(JSON.stringify(load));
}

/** Decodes the load of another node. Returns null if the bytes are malformed. */
export function decodeLoad(bytes: Uint8Array): NodeLoad | null {
  const load = decodeJson(bytes);
  return isLoad(load) ? (load as NodeLoad) : null;
}

const { number, string, optional, nullable, nullish, list, record, object } = shape;

/** Returns whether a value from another node is a `WorkCount`. */
export const isWork = object({ buckets: list(number) });

const isUsage = object({ operations: number, inBytes: number, outBytes: number, limited: number });

const isLoad = object({
  uptimeMs: number,
  loopBusyMs: number,
  processorMs: number,
  machineIdleMs: number,
  machineProcessors: number,
  processorLimit: nullish((limit) => number(limit) && Number(limit) > 0),
  memoryBytes: number,
  leaderships: number,
  roundTripsMs: optional(record(number)),
  majorityMs: nullish(number),
  stalledSeconds: optional(number),
  disk: nullable(object({ sizeBytes: number, freeBytes: number })),
  reads: isWork,
  writes: isWork,
  failed: isWork,
  etcd: optional(list(object({ address: string }))),
  version: string,
  sizes: optional(list(object({ shard: number, keys: number, bytes: number }))),
  usage: optional(list(object({ user: string, total: isUsage, perSecond: isUsage }))),
});
