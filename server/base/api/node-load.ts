/**
 * Work that a node has done since its process started, and what it uses now. All counts only grow,
 * so the work of a period is the difference between the counts at its end and at its start.
 */
export interface NodeLoad {
  /** Monotonic time since the process started. */
  readonly uptimeMs: number;
  /**
   * Time during which the event loop was busy. When it grows as fast as `uptimeMs`, the node cannot
   * serve more requests.
   */
  readonly loopBusyMs: number;
  /** Processor time of all threads of the process. */
  readonly processorMs: number;
  /** Idle time of all processors of the machine together, since the machine started. */
  readonly machineIdleMs: number;
  /** Number of processors of the machine. */
  readonly machineProcessors: number;
  /** The processors to which a container limits the node. Earlier releases do not say. */
  readonly processorLimit?: number | null;
  /** Releases up to 0.5.0 include mapped files; see `ownMemoryBytes`. */
  readonly memoryBytes: number;
  /** Number of shards that the node leads. */
  readonly leaderships: number;
  /** The round trips to the reachable peers, by their ids. Earlier releases do not say. */
  readonly roundTripsMs?: Readonly<Record<string, number>>;
  /** Round trip to a majority, in the node's slowest shard. Earlier releases do not say. */
  readonly majorityMs?: number | null;
  /** Seconds of the last minute in which the process has stalled. Earlier releases do not say. */
  readonly stalledSeconds?: number;
  /** Size and free space of the disk with the data directory. Null until they are known. */
  readonly disk: {
    readonly sizeBytes: number;
    readonly freeBytes: number;
    /** Whether it is nearly full. Earlier releases do not say. */
    readonly isLow?: boolean;
    /** Free space at which it is no longer nearly full. */
    readonly neededBytes?: number | undefined;
  } | null;
  /** Equal for processes of one machine whose directories share a disk. Single nodes have none. */
  readonly diskId?: string | undefined;
  /** Operations on keys and locks that this node has answered to clients. */
  readonly reads: WorkCount;
  readonly writes: WorkCount;
  /** The addresses at which the node serves namespaces to clients of etcd, if it has any. */
  readonly etcd?: readonly { readonly namespace: string; readonly address: string }[];
  /** The report for GET /v1/health, if it was asked for. Earlier releases send none. */
  readonly report?: unknown;
  /** The release that the node runs. Earlier releases do not say. */
  readonly version?: string;
  /** The replicas whose keys are counted, if they were asked for. Earlier releases send none. */
  readonly sizes?: readonly ShardSize[];
  /** The usage by user, if it was asked for. Earlier releases send none. */
  readonly usage?: readonly UserUsage[];
}

const usageCounts = ["operations", "inBytes", "outBytes", "limited"] as const;

/** The work of a user. `limited` counts the requests that its limit has refused or delayed. */
export type UsageCounts = Readonly<Record<(typeof usageCounts)[number], number>>;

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

/** Bounds of `WorkCount.buckets` in milliseconds. */
export const loadBoundsMs = [0.5, 1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000] as const;

/** Encodes a load for another node. JSON, so that later releases can add fields. */
export function encodeLoad(load: NodeLoad): Uint8Array {
  return Buffer.from(JSON.stringify(load));
}

/** Decodes the load of another node. Returns null if the bytes are malformed. */
export function decodeLoad(bytes: Uint8Array): NodeLoad | null {
  try {
    const load: unknown = JSON.parse(Buffer.from(bytes).toString());
    return isLoad(load) ? load : null;
  } catch {
    return null;
  }
}

const numbers = [
  "uptimeMs",
  "loopBusyMs",
  "processorMs",
  "machineIdleMs",
  "machineProcessors",
  "memoryBytes",
  "leaderships",
] as const satisfies readonly (keyof NodeLoad)[];

function isLoad(value: unknown): value is NodeLoad {
  if (!isRecord(value)) {
    return false;
  }
  const { disk, reads, writes, etcd = [] } = value;
  if (
    !Array.isArray(etcd) ||
    !etcd.every((each) => isRecord(each) && typeof each["address"] === "string")
  ) {
    return false;
  }
  const { version = "", sizes = [], usage = [] } = value;
  if (
    typeof version !== "string" ||
    !Array.isArray(usage) ||
    !usage.every(isUsage) ||
    !Array.isArray(sizes) ||
    !sizes.every((each) => hasNumbers(each, ["shard", "keys", "bytes"]))
  ) {
    return false;
  }
  const isDisk = disk === null || hasNumbers(disk, ["sizeBytes", "freeBytes"]);
  const { roundTripsMs = {}, majorityMs, stalledSeconds = 0 } = value;
  if (
    !isRecord(roundTripsMs) ||
    ![majorityMs ?? 0, stalledSeconds, ...Object.values(roundTripsMs)].every(isNumber)
  ) {
    return false;
  }
  const limit = value["processorLimit"] ?? 1;
  const isLimit = isNumber(limit) && limit > 0;
  return isDisk && isLimit && hasNumbers(value, numbers) && isWork(reads) && isWork(writes);
}

function isUsage(value: unknown): boolean {
  return (
    isRecord(value) &&
    typeof value["user"] === "string" &&
    [value["total"], value["perSecond"]].every((each) => hasNumbers(each, usageCounts))
  );
}

/** Returns whether a value from another node is a `WorkCount`. */
export function isWork(value: unknown): value is WorkCount {
  return isRecord(value) && Array.isArray(value["buckets"]) && value["buckets"].every(isNumber);
}

function hasNumbers(value: unknown, names: readonly string[]): boolean {
  return isRecord(value) && names.every((name) => isNumber(value[name]));
}

function isRecord(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === "object" && value !== null;
}

function isNumber(value: unknown): value is number {
  return typeof value === "number" && Number.isFinite(value);
}
