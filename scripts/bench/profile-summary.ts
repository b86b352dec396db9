import type { SourceMap, SourceMapping } from "node:module";

/** The parts of a V8 CPU profile that the summary needs. */
export interface CpuProfile {
  readonly nodes: readonly ProfileNode[];
  /** For each sample, the id of the running function's entry in `nodes`. */
  readonly samples: readonly number[];
  /** Time between consecutive samples, in microseconds. */
  readonly timeDeltas: readonly number[];
}

interface ProfileNode {
  readonly id: number;
  readonly callFrame: {
    readonly functionName: string;
    readonly url: string;
    /** Number of the line, counted from 0. */
    readonly lineNumber: number;
    readonly columnNumber?: number;
  };
}

/** Time of one module or function. */
export interface Share {
  readonly name: string;
  readonly selfMs: number;
  /** Percentage of the time in which the main thread was busy. */
  readonly percent: number;
}

/**
 * Time that the main thread has spent in each module and function, without idle time. The largest
 * values come first. Time in called functions counts for those functions only.
 */
export interface ProfileSummary {
  readonly totalMs: number;
  readonly idleMs: number;
  readonly modules: readonly Share[];
  readonly functions: readonly Share[];
}

/**
 * Returns the summary of a profile. `root` is the URL of the repository, with a slash at its end.
 */
export function summarize(profile: CpuProfile, root: string): ProfileSummary {
  const nodes = new Map(profile.nodes.map((node) => [node.id, node]));
  const modules = new Map<string, number>();
  const functions = new Map<string, number>();
  let [totalMs, idleMs] = [0, 0];
  for (const [at, id] of profile.samples.entries()) {
    const node = nodes.get(id);
    const spentMs = (profile.timeDeltas[at] ?? 0) / 1000;
    totalMs += spentMs;
    if (node === undefined || node.callFrame.functionName === "(idle)") {
      idleMs += spentMs;
      continue;
    }
    add(modules, moduleOf(node, root), spentMs);
    add(functions, functionOf(node, root), spentMs);
  }
  const busyMs = totalMs - idleMs;
  return {
    totalMs,
    idleMs,
    modules: shares(modules, busyMs),
    functions: shares(functions, busyMs),
  };
}

/** Returns the profile with places in the sources below `root`, instead of those in a bundle. */
export function inSources(profile: CpuProfile, map: SourceMap, root: string): CpuProfile {
  const nodes = profile.nodes.map((node) => {
    const { url, lineNumber, columnNumber = 0 } = node.callFrame;
    const isBundled = /\/server(-\w+)?\.cjs$/.test(url);
    const place: Partial<SourceMapping> = isBundled ? map.findEntry(lineNumber, columnNumber) : {};
    const { originalSource, originalLine = 0, originalColumn = 0 } = place;
    if (originalSource === undefined) {
      return node;
    }
    const own = { lineNumber: originalLine, columnNumber: originalColumn };
    return { ...node, callFrame: { ...node.callFrame, ...own, url: root + originalSource } };
  });
  return { ...profile, nodes };
}

function add(sums: Map<string, number>, name: string, spentMs: number): void {
  sums.set(name, (sums.get(name) ?? 0) + spentMs);
}

function shares(sums: ReadonlyMap<string, number>, busyMs: number): Share[] {
  return [...sums]
    .map(([name, selfMs]) => ({ name, selfMs, percent: (100 * selfMs) / busyMs }))
    .sort((a, b) => b.selfMs - a.selfMs);
}

/**
 * Returns the module of a profile node: a folder of this repository, an npm package, Node.js, the
 * garbage collector or native code.
 */
function moduleOf({ callFrame: { functionName, url } }: ProfileNode, root: string): string {
  const dependency = /.*\/node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(url)?.[1];
  if (dependency !== undefined) {
    return `npm: ${dependency}`;
  }
  if (url.startsWith(root)) {
    const path = url.slice(root.length);
    return path.slice(0, path.lastIndexOf("/") + 1);
  }
  if (url.startsWith("node:")) {
    return "Node.js";
  }
  switch (functionName) {
    case "(garbage collector)":
      return "garbage collector";
    case "(program)":
      return "native, outside JavaScript (system calls, libuv, V8)";
    default:
      return "native functions called from JavaScript";
  }
}

function functionOf({ callFrame }: ProfileNode, root: string): string {
  const { functionName, url, lineNumber } = callFrame;
  const name = functionName === "" ? "(anonymous)" : functionName;
  if (url === "") {
    return name;
  }
  const path = url.startsWith(root) ? url.slice(root.length) : url;
  return `${name}  ${path.replace(/^.*node_modules\//, "")}:${lineNumber + 1}`;
}
