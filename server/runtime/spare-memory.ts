import { readFileSync } from "node:fs";
import { measureProcessors } from "./processors.ts";

/** The dependencies of `SpareMemory`. */
export interface SpareMemoryOptions {
  readonly clock: () => number;
  /** Returns for how many milliseconds the event loop has been busy since the process started. */
  readonly busyMs: () => number;
  /** Returns for how many milliseconds the machine's processors have been idle, on average. */
  readonly idleMs: () => number;
  /** Returns the resident memory of the process, without mapped files, in bytes. */
  readonly residentBytes: () => number;
  /** Returns the bytes that the node holds for clients and other nodes. */
  readonly heldBytes: () => number;
  /** Returns the size of the old generation of the heap, in bytes. */
  readonly heapBytes: () => number;
  /** Starts a full collection. */
  readonly collectGarbage: () => void;
  /** Sets whether full collections also return the free memory of the heap. */
  readonly shrinkHeap: (isWanted: boolean) => void;
}

/** Interval of the measurements. */
const lookMs = 1000;
/**
 * The node has time to return memory while its event loop is busy for less than the first share,
 * and the processors of the machine are idle for more than the second. On a machine with several
 * busy nodes, the event loop of each node often waits.
 */
const busyShareMax = 0.5;
const idleShareMin = 0.3;
/** A node without requests keeps its event loop busy for less than this share. */
const unusedShareMax = 0.03;
/**
 * The node must have had time for this long. A return is not worthwhile between two bursts, because
 * the second one needs the memory again.
 */
const calmMinMs = 5000;
/** Busy time cancels this many times as much calm time, so a short disturbance cancels little. */
const busyFactor = 2;
/**
 * Growth since the last return that makes another one worthwhile. It is more than the garbage that
 * accumulates between two ordinary collections.
 */
const growthMinBytes = 80 * 1024 * 1024;
/** Decrease of the held bytes since the last return that makes another one worthwhile. */
const releasedMinBytes = 8 * 1024 * 1024;
/** A burst is large if the node holds this much for clients. 256 small requests need 8 MiB. */
const largeHeldBytes = 16 * 1024 * 1024;
/** A burst is also large if the heap grows by this much. Small requests add about 30 MiB. */
const largeHeapGrowthBytes = 64 * 1024 * 1024;
/** Minimum time between two returns. The allocator passes freed memory on only after 5 s. */
const pauseMs = 7000;
/**
 * Time after a return in which a second one follows if the node is still large. One
 * collection combines only a part of the pages that are nearly empty.
 */
const secondReturnMs = 20_000;
/**
 * After this time without a return, memory that the last return could not free counts as growth,
 * too. Clients may have released it in the meantime.
 */
const repeatMs = 15 * 60 * 1000;

/**
 * Returns memory to the operating system after a burst of requests, as soon as the node has less to
 * do. By default, V8 returns memory only if the program allocates almost nothing, and a node that
 * serves clients is never that quiet.
 *
 * Every return frees unused buffers. Shrinking the heap also discards optimized code, and a burst
 * that meets such a node runs at a fifth of the usual speed for two seconds. After a burst of small
 * requests, it frees only about 40 MiB. So the node shrinks the heap in these cases alone:
 *
 * - After a large burst.
 * - In a second return, if requests have arrived all the time. They make V8 optimize again.
 * - After `repeatMs` without any burst.
 */
export class SpareMemory {
  readonly #options: SpareMemoryOptions;
  #lookedMs: number;
  #busyMs: number;
  #idleMs: number;
  /** Least resident memory since the last return. */
  #settledBytes: number;
  /** Time of the last return, or of the start. */
  #returnedMs: number;
  /** Bytes that the node held for clients at the last return. */
  #heldBytes = 0;
  readonly #firstBytes: number;
  /** Recent calm time, up to `calmMinMs`. */
  #calmMs = 0;
  /** Last time at which no calm time was left. */
  #burstMs: number;
  /** Smallest size of the heap since it was last shrunk. */
  #settledHeapBytes: number;
  /** Whether a large burst has occurred since the last return. */
  #hadLargeBurst = false;
  /** End of the last second in which the node had hardly any requests. */
  #unusedMs = 0;
  #isShrinking = false;
  /** Whether the last return has shrunk the heap. */
  #hasShrunk = false;
  /** Until when a second return may follow the last one. */
  #secondUntilMs = 0;

  constructor(options: SpareMemoryOptions) {
    this.#options = options;
    this.#lookedMs = options.clock();
    this.#busyMs = options.busyMs();
    this.#idleMs = options.idleMs();
    this.#returnedMs = this.#lookedMs;
    this.#burstMs = this.#lookedMs;
    this.#firstBytes = options.residentBytes();
    this.#settledBytes = this.#firstBytes;
    this.#settledHeapBytes = options.heapBytes();
  }

  /** Call this at every tick. */
  tick(): void {
    const { clock, residentBytes, heldBytes, shrinkHeap } = this.#options;
    const nowMs = clock();
    this.#hadLargeBurst ||= heldBytes() >= largeHeldBytes;
    if (nowMs - this.#lookedMs < lookMs) {
      return;
    }
    this.#measureCalm(nowMs);
    this.#measureHeap();
    const resident = residentBytes();
    this.#settledBytes = Math.min(this.#settledBytes, resident);
    if (this.#isShrinking) {
      // The collection has begun. Requests would be much slower if V8 went on saving memory.
      this.#isShrinking = false;
      shrinkHeap(false);
    } else if (this.#isWorthwhile(nowMs, resident)) {
      this.#return(nowMs, resident);
    }
  }

  #return(nowMs: number, residentBytes: number): void {
    const { heldBytes, heapBytes, collectGarbage, shrinkHeap } = this.#options;
    const isSecond = this.#isSecondDue(nowMs);
    this.#isShrinking = this.#hadLargeBurst || isSecond || nowMs - this.#burstMs > repeatMs;
    this.#hasShrunk = this.#isShrinking;
    this.#secondUntilMs = isSecond ? 0 : nowMs + secondReturnMs;
    this.#returnedMs = nowMs;
    this.#settledBytes = residentBytes;
    this.#heldBytes = heldBytes();
    this.#hadLargeBurst = this.#heldBytes >= largeHeldBytes;
    if (this.#isShrinking) {
      this.#settledHeapBytes = heapBytes();
      shrinkHeap(true);
    }
    collectGarbage();
  }

  #isSecondDue(nowMs: number): boolean {
    const hasLightLoad = Math.max(this.#unusedMs, this.#burstMs) < this.#returnedMs;
    return nowMs < this.#secondUntilMs && (this.#hasShrunk || hasLightLoad);
  }

  #measureHeap(): void {
    const heapBytes = this.#options.heapBytes();
    this.#settledHeapBytes = Math.min(this.#settledHeapBytes, heapBytes);
    this.#hadLargeBurst ||= heapBytes - this.#settledHeapBytes >= largeHeapGrowthBytes;
  }

  #measureCalm(nowMs: number): void {
    const elapsedMs = nowMs - this.#lookedMs;
    const busyMs = this.#options.busyMs();
    const idleMs = this.#options.idleMs();
    const isCalm =
      busyMs - this.#busyMs < busyShareMax * elapsedMs &&
      idleMs - this.#idleMs > idleShareMin * elapsedMs;
    if (busyMs - this.#busyMs < unusedShareMax * elapsedMs) {
      this.#unusedMs = nowMs;
    }
    this.#lookedMs = nowMs;
    this.#busyMs = busyMs;
    this.#idleMs = idleMs;
    const gainedMs = isCalm ? elapsedMs : -busyFactor * elapsedMs;
    this.#calmMs = Math.max(0, Math.min(calmMinMs, this.#calmMs + gainedMs));
    if (this.#calmMs === 0) {
      this.#burstMs = nowMs;
    }
  }

  #isWorthwhile(nowMs: number, residentBytes: number): boolean {
    const sinceMs = nowMs - this.#returnedMs;
    const isReleased = this.#heldBytes - this.#options.heldBytes() >= releasedMinBytes;
    const mayFreeMore = isReleased || this.#isSecondDue(nowMs) || sinceMs > repeatMs;
    const base = mayFreeMore ? this.#firstBytes : this.#settledBytes;
    return this.#calmMs >= calmMinMs && sinceMs >= pauseMs && residentBytes > base + growthMinBytes;
  }
}

/**
 * Returns the resident memory of this process without mapped files, which the system can remove at
 * any time. Only Linux tells both numbers; elsewhere, mapped files are included.
 */
export function unsharedBytes(): number {
  const resident = process.memoryUsage.rss();
  try {
    const [, pages = 1, shared = 0] = readFileSync("/proc/self/statm", "utf8")
      .split(" ")
      .map(Number);
    return resident * (1 - shared / pages);
  } catch {
    return resident;
  }
}

/**
 * Returns for how many milliseconds the processors of this machine have been idle, on average.
 * Without this information, they count as idle all the time.
 */
export function idleMsOfProcessors(): number {
  const { idleMs, count } = measureProcessors();
  return idleMs > 0 ? idleMs / count : performance.now();
}
