import { readdirSync, readFileSync } from "node:fs";
import { constants, getPriority, setPriority } from "node:os";
import { getHeapStatistics, setFlagsFromString } from "node:v8";

/** Range of the growth of the heap between two full collections, in percent. */
const growthMin = 20;
const growthMax = 120;
let growth = growthMax;

/**
 * Lets the fast compiler Maglev optimize early, and TurboFan only what stays hot. TurboFan would
 * take half of the processor time in a node's first seconds. Gain: 1.6 times the writes in those.
 * The price is that the next 100,000 or so writes take about a tenth more processor time.
 *
 * Maglev is on by default. Do not add `--maglev`: after `--jitless`, it crashes the process.
 */
const maglevFirst = ["--invocation-count-for-maglev=100", "--invocation-count-for-turbofan=10000"];

/**
 * The V8 options of a node. V8 prints an error for an option that it does not know. The gains were
 * measured in alternating rounds on two cores.
 *
 * `--max-semi-space-size=16` must be on the command line, because it takes effect before any code
 * runs. It saves about 100 MB; with 8, a node is no faster and hardly smaller.
 *
 * Do not add `--external-memory-accounted-in-global-limit`. It halves the number of full
 * collections, but the buffers of large answers then pile up beyond the memory budget.
 */
const engineFlags = [
  // Keeps the peak of memory predictable: by default, V8 lets the heap grow more on a busy
  // machine. A collection every half second would cost a sixth of the writes.
  `--heap-growing-percent=${growthMax}`,
  ...maglevFirst,
  // Most code stays with Maglev, so it should inline more than it does by default.
  "--max-maglev-inlined-bytecode-size=460",
  "--min-maglev-inlining-frequency=0.1",
  // Four compiler threads compete with the requests after a start. Gain: a p99 of 210 to 237 ms
  // instead of 238 to 344 ms during large transactions.
  "--concurrent-turbofan-max-threads=1",
  // After a burst, V8 would allocate the objects of every request in the old generation, where
  // they keep younger objects alive. Gain: 12 % more writes.
  "--no-allocation-site-pretenuring",
  // Shrinking the heap of an idle process discards optimized code, so it waits five minutes.
  // Gain: bursts of writes between pauses take a fifth less processor time.
  "--memory-reducer-delay-ms=300000",
  "--gc-memory-reducer-start-delay-ms=300000",
];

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
 * Modules of Node.js that every node uses. Node.js brings them compiled, but V8 refuses that code
 * once its options have changed.
 */
const builtins = "assert cluster crypto dns http http2 https perf_hooks worker_threads zlib";

/**
 * Sets the options of the engine. Must be called before the main modules are imported, because
 * libuv reads the number of threads when it starts them.
 */
export function tuneEngine(): void {
  builtins.split(" ").forEach((name) => process.getBuiltinModule(name));
  engineFlags.forEach(setUnlessGiven);
  process.env["UV_THREADPOOL_SIZE"] ??= threads;
  lowerBackgroundPriority();
}

/** Sets an option of V8, unless the command line of Node.js has chosen its value. */
function setUnlessGiven(flag: string): void {
  // V8 also accepts underscores, and `--nomaglev` for `--no-maglev`.
  const nameOf = (option: string): string => option.replace(/^--?(no)?|[-_]|=.*$/g, "");
  if (!process.execArgv.map(nameOf).includes(nameOf(flag))) {
    setFlagsFromString(flag);
  }
}

/**
 * Returns by how many percent a heap of `usedBytes` may grow until the next full collection, so
 * that it stays near half of the memory budget. The result changes in steps.
 */
export function heapGrowth(usedBytes: number, budgetBytes: number): number {
  const steps = Math.floor((100 * (budgetBytes / 2 / usedBytes - 1)) / growthMin);
  return Math.max(growthMin, Math.min(growthMax, steps * growthMin));
}

/**
 * Makes V8 collect earlier while the heap and the buffers are large. Call this periodically.
 * Without it, a heap of 210 MiB and its buffers can grow until the process exceeds 1 GiB.
 */
export function fitHeapInto(budgetBytes: number): void {
  const { used_heap_size: heapBytes, external_memory: bufferBytes } = getHeapStatistics();
  const wanted = heapGrowth(heapBytes + bufferBytes, budgetBytes);
  if (wanted !== growth) {
    growth = wanted;
    setUnlessGiven(`--heap-growing-percent=${growth}`);
  }
}

/**
 * Lets the main thread run before the threads on which V8 collects garbage and compiles code. On a
 * busy machine, requests would otherwise wait for them: on one core, the p99 of writes is 25
 * instead of 40 ms. This needs Linux, which names these threads.
 */
function lowerBackgroundPriority(): void {
  try {
    const priority = Math.min(constants.priority.PRIORITY_LOW, getPriority() + backgroundNiceness);
    for (const thread of readdirSync(threadsDirectory)) {
      if (readFileSync(`${threadsDirectory}/${thread}/comm`, "utf8").includes("V8Worker")) {
        setPriority(Number(thread), priority);
      }
    }
  } catch {
    // The system does not list threads or forbids the change. The node works without it, too.
  }
}
