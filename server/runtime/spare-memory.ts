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
/** A burst is large if the node holds this much for clients. 256 small requests need half of it. */
const largeHeldBytes = 16 * 1024 * 1024;
/** A burst is also large if the heap grows by this much. Small requests add about half of it. */
const largeHeapGrowthBytes = 64 * 1024 * 1024;
/** Minimum time between two returns. The allocator passes freed memory on only after 5 s. */
const pauseMs = 7000;
/**
 * Time after the heap was shrunk in which a second return follows if the node is still large. One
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
 * Every return frees unused buffers. It also shrinks the heap after a large burst, and after
 * `repeatMs` without a return. After an ordinary burst, shrinking would return only about 40 MiB,
 * and the first seconds of the next burst would run at a fifth of the usual speed.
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
  /** Least size of the heap since it was last shrunk. */
  #settledHeapBytes: number;
  /** Whether a large burst has occurred since the last return. */
  #hadLargeBurst = false;
  #isShrinking = false;
  /** Until when a second return may follow the last one. */
  #secondUntilMs = 0;

  constructor(options: SpareMemoryOptions) {
    this.#options = options;
    this.#lookedMs = options.clock();
    this.#busyMs = options.busyMs();
    this.#idleMs = options.idleMs();
    this.#returnedMs = this.#lookedMs;
    this.#firstBytes = options.residentBytes();
    this.#settledBytes = this.#firstBytes;
    this.#settledHeapBytes = options.heapBytes();
  }

  /** Call this at every tick. */
  tick(): void {
    const { clock, residentBytes, shrinkHeap } = this.#options;
    const nowMs = clock();
    if (nowMs - this.#lookedMs < lookMs) {
      return;
    }
    this.#measureCalm(nowMs);
    this.#measureBurst();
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
    const isSecond = nowMs < this.#secondUntilMs;
    this.#isShrinking = this.#hadLargeBurst || isSecond || nowMs - this.#returnedMs > repeatMs;
    this.#secondUntilMs = this.#isShrinking && !isSecond ? nowMs + secondReturnMs : 0;
    this.#hadLargeBurst = false;
    this.#returnedMs = nowMs;
    this.#settledBytes = residentBytes;
    this.#heldBytes = heldBytes();
    if (this.#isShrinking) {
      this.#settledHeapBytes = heapBytes();
      shrinkHeap(true);
    }
    collectGarbage();
  }

  #measureBurst(): void {
    const heapBytes = this.#options.heapBytes();
    this.#settledHeapBytes = Math.min(this.#settledHeapBytes, heapBytes);
    this.#hadLargeBurst ||=
      this.#options.heldBytes() >= largeHeldBytes ||
      heapBytes - this.#settledHeapBytes >= largeHeapGrowthBytes;
  }

  #measureCalm(nowMs: number): void {
    const elapsedMs = nowMs - this.#lookedMs;
    const busyMs = this.#options.busyMs();
    const idleMs = this.#options.idleMs();
    const isCalm =
      busyMs - this.#busyMs < busyShareMax * elapsedMs &&
      idleMs - this.#idleMs > idleShareMin * elapsedMs;
    this.#lookedMs = nowMs;
    this.#busyMs = busyMs;
    this.#idleMs = idleMs;
    const gainedMs = isCalm ? elapsedMs : -busyFactor * elapsedMs;
    this.#calmMs = Math.max(0, Math.min(calmMinMs, this.#calmMs + gainedMs));
  }

  #isWorthwhile(nowMs: number, residentBytes: number): boolean {
    const sinceMs = nowMs - this.#returnedMs;
    const isReleased = this.#heldBytes - this.#options.heldBytes() >= releasedMinBytes;
    const mayFreeMore = isReleased || nowMs < this.#secondUntilMs || sinceMs > repeatMs;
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
