import type { HeapProfiler } from "node:inspector";
import { Session } from "node:inspector/promises";
import { promiseHooks, setFlagsFromString } from "node:v8";

/*
 * Import this file before the code that it measures. Optimized code leaves out calls and objects,
 * and V8 optimizes at another moment in each run.
 */
["--no-opt", "--no-maglev", "--no-flush-bytecode"].forEach((flag) => setFlagsFromString(flag));
const session = new Session();
session.connect();
await session.post("Profiler.enable");
await session.post("Profiler.startPreciseCoverage", { callCount: true });

const root = new URL("../../", import.meta.url).href;

/** The work of a run. Calls and bytes leave out the code of tests, and are listed by file. */
export interface Work {
  readonly calls: ReadonlyMap<string, number>;
  readonly bytes: ReadonlyMap<string, number>;
  readonly promises: number;
}

/** Counts the calls of functions, the allocated bytes of the heap, and the promises of `run`. */
export async function measure(run: () => Promise<unknown>): Promise<Work> {
  let promises = 0;
  await session.post("Profiler.takePreciseCoverage");
  await session.post("HeapProfiler.startSampling", {
    samplingInterval: 512,
    includeObjectsCollectedByMajorGC: true,
    includeObjectsCollectedByMinorGC: true,
  });
  const stop = promiseHooks.onInit(() => void (promises += 1));
  await run().finally(() => stop());
  const { profile } = await session.post("HeapProfiler.stopSampling");
  const { result } = await session.post("Profiler.takePreciseCoverage");
  const calls = new Map<string, number>();
  for (const { url, functions } of result) {
    functions.forEach(({ ranges }) => add(calls, fileOf(url), ranges[0]?.count ?? 0));
  }
  const bytes = new Map<string, number>();
  const visit = (node: HeapProfiler.SamplingHeapProfileNode, caller: string | null): void => {
    // The bytes of Node's own functions belong to their caller.
    const { url } = node.callFrame;
    const file = url.startsWith(root) ? fileOf(url) : caller;
    add(bytes, file, node.selfSize);
    node.children.forEach((child) => visit(child, file));
  };
  visit(profile.head, null);
  return { calls, bytes, promises };
}

/** Returns the path of a source file or of a library. Null for tests, and for Node itself. */
function fileOf(url: string): string | null {
  return url.startsWith(root) && !url.startsWith(`${root}test/`) ? url.slice(root.length) : null;
}

function add(sums: Map<string, number>, file: string | null, count: number): void {
  if (file !== null) {
    sums.set(file, (sums.get(file) ?? 0) + count);
  }
}
