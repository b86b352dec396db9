import { executionAsyncResource } from "node:async_hooks";
import { readdirSync, readFileSync } from "node:fs";
import { constants, getPriority, setPriority } from "node:os";
import { getHeapSpaceStatistics, getHeapStatistics, setFlagsFromString } from "node:v8";
import type { Timers } from "./timers.ts";

/** Range of the growth of the heap between two full collections, in percent. */
const growthMin = 20;
const growthMax = 120;
let growth = growthMax;

const earlyTurbofan = "--invocation-count-for-turbofan=500";

/**
 * V8 options of a node. package.json sets the size of the young generation on the command line,
 * because that option takes effect before any code runs.
 *
 * - Collect the old generation after 120 % growth. With a smaller value, collections run several
 *   times per second under load, and answers wait for them. By default, V8 lets the heap grow more
 *   when collections are slow, so the memory of a node would depend on how busy the machine is.
 *   `fitHeapInto` lowers the value for large heaps.
 * - Optimize a function with the compiler TurboFan after 500 calls instead of 3,000, and skip the
 *   compiler Maglev. Much code runs only once per turn. It would otherwise stay slow for minutes.
 * - Optimize on one thread instead of four. In the first seconds under load, four threads would
 *   take as much processor time as the requests do.
 * - Allocate no new objects in the old generation. V8 does this for code whose objects have once
 *   survived, for example while many batches arrived. Such objects keep the younger objects alive
 *   that they refer to, until the next collection of the old generation. Collections would then
 *   take up to a quarter of the processor time of a write.
 * - Collect the young generation on the main thread alone. Few objects survive there, so starting
 *   other threads and waiting for them takes longer than they save.
 * - Do not shrink the heap of an idle process, because that discards optimized code. `SpareMemory`
 *   decides when it is worthwhile.
 *
 * Do not add `--external-memory-accounted-in-global-limit`. It halves the number of full
 * collections, but the buffers of large answers then pile up beyond the memory budget.
 */
export const engineFlags = [
  `--heap-growing-percent=${growthMax}`,
  "--no-maglev",
  earlyTurbofan,
  "--concurrent-turbofan-max-threads=1",
  "--no-allocation-site-pretenuring",
  "--no-parallel-scavenge",
  "--no-memory-reducer-favors-memory",
] as const;

/**
 * Number of libuv's threads. LevelDB syncs and reads on them, and with libuv's default of four,
 * short reads would wait behind syncs. The environment can set another number.
 */
const threads = "16";

/**
 * How much lower the priority of V8's background threads is than that of the main thread. This is a
 * compromise for nodes with a single processor. With 3, the slowest answers take a quarter longer.
 * With 10, V8 compiles so slowly that the node begins with half of its speed.
 */
const backgroundNiceness = 6;
const threadsDirectory = "/proc/self/task";

/**
 * Sets the options of the engine. Must be called before the main modules are imported, because
 * libuv reads the number of threads when it starts them.
 */
export function tuneEngine(): void {
  engineFlags.forEach((flag) => setFlagsFromString(flag));
  process.env["UV_THREADPOOL_SIZE"] ??= threads;
  lowerBackgroundPriority();
  keepTickShape();
  removeGlobalGetters();
}

/**
 * Turns the global variables that every request uses into plain values. Node defines them with
 * getters, which V8 must look up and call at each use.
 */
function removeGlobalGetters(): void {
  for (const name of ["Buffer", "performance", "process"] as const) {
    Object.defineProperty(globalThis, name, { value: globalThis[name], writable: true });
  }
}

/** V8 options for `warmUpQuickly`. */
export const warmUpFlags = [
  "--maglev",
  "--invocation-count-for-maglev=100",
  "--invocation-count-for-turbofan=10000",
] as const;
const warmUpMs = 60_000;

/**
 * Prefers the fast compiler Maglev to TurboFan for a minute. This suits a node that joins a running
 * cluster: it gets its full load at once, and its slow first answers delay the other nodes, too.
 * The price is that the node reaches its highest speed later.
 *
 * Afterwards, TurboFan optimizes early again. Maglev stays on, because it may still have jobs.
 */
export function warmUpQuickly(timers: Timers): void {
  warmUpFlags.forEach((flag) => setFlagsFromString(flag));
  timers.after(warmUpMs, () => setFlagsFromString(earlyTurbofan));
}

const keptObjects: object[] = [];

/**
 * Keeps one of the objects that `process.nextTick` creates. If none of them exists during a full
 * collection, V8 forgets their shape, and from then on creates them several times more slowly.
 * Node's streams create about seven of them for each request.
 */
function keepTickShape(): void {
  process.nextTick(() => keptObjects.push(executionAsyncResource()));
}

/**
 * Returns by how many percent a heap of `usedBytes` may grow until the next full collection, so
 * that it stays near half of the memory budget. The result changes in steps.
 */
export function heapGrowth(usedBytes: number, budgetBytes: number): number {
  const steps = Math.floor((100 * (budgetBytes / 2 / usedBytes - 1)) / growthMin);
  return Math.max(growthMin, Math.min(growthMax, steps * growthMin));
}

/** Makes V8 collect earlier while the heap and the buffers are large. Call this periodically. */
export function fitHeapInto(budgetBytes: number): void {
  const { used_heap_size: heapBytes, external_memory: bufferBytes } = getHeapStatistics();
  const wanted = heapGrowth(heapBytes + bufferBytes, budgetBytes);
  if (wanted !== growth) {
    growth = wanted;
    setFlagsFromString(`--heap-growing-percent=${growth}`);
  }
}

/** V8 starts a full collection when the buffers have grown by 64 MiB. */
const collectionTriggerBytes = 80 * 1024 * 1024;

/** Starts a full collection. It frees unused buffers. */
export function collectGarbage(): void {
  // The function `gc` would stop the process for the whole collection, but a large buffer makes V8
  // collect in steps. The buffer needs no memory, because nothing is written to it.
  Buffer.allocUnsafeSlow(collectionTriggerBytes);
}

/**
 * Sets whether full collections return the heap's free memory to the operating system. V8 then
 * combines the remaining objects on fewer pages. Requests take up to a third longer while this is
 * set. V8 also discards much optimized code, and needs seconds under load to optimize it again.
 */
export function shrinkHeap(isWanted: boolean): void {
  setFlagsFromString(isWanted ? "--optimize-for-size" : "--no-optimize-for-size");
}

/** Returns the size of the heap without the young generation, in bytes. It includes free space. */
export function oldHeapBytes(): number {
  return getHeapSpaceStatistics()
    .filter(({ space_name: name }) => !name.startsWith("new_"))
    .reduce((sum, { space_size: bytes }) => sum + bytes, 0);
}

/**
 * Lets the main thread run before the threads on which V8 collects garbage and compiles code. On a
 * busy machine, requests would otherwise wait for them. Only Linux has priorities of threads, and
 * lists the threads of a process.
 */
function lowerBackgroundPriority(): void {
  try {
    const priority = Math.min(constants.priority.PRIORITY_LOW, getPriority() + backgroundNiceness);
    for (const thread of readdirSync(threadsDirectory)) {
      if (readFileSync(`${threadsDirectory}/${thread}/comm`, "utf8").trim() === "V8Worker") {
        setPriority(Number(thread), priority);
      }
    }
  } catch {
    // The system does not list threads or forbids the change. The node works without it, too.
  }
}
