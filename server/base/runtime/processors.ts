import { existsSync, readFileSync } from "node:fs";
import { cpus } from "node:os";
import { join } from "node:path";

/** The processors of this machine. */
export interface Processors {
  readonly count: number;
  /** Idle time of all processors together since the machine started. Zero if it is not known. */
  readonly idleMs: number;
}

/** The files in which versions 2 and 1 of cgroups have the quota and the period. */
const quotaFiles = [
  { line: /^0::(.*)$/m, folder: "sys/fs/cgroup", names: ["cpu.max"] },
  {
    line: /^\d+:(?:.*,)?cpu(?:,.*)?:(.*)$/m,
    folder: "sys/fs/cgroup/cpu",
    names: ["cpu.cfs_quota_us", "cpu.cfs_period_us"],
  },
];

function read(path: string): string {
  try {
    return existsSync(path) ? readFileSync(path, "utf8") : "";
  } catch {
    return "";
  }
}

/**
 * Returns the number of processors on which this process may run, if the machine has more. Linux
 * lists them in one place for cpusets of both versions of cgroups and for an affinity.
 */
function allowedProcessors(root: string): number {
  const list = /^Cpus_allowed_list:\s*(\S+)/m.exec(read(join(root, "proc/self/status")))?.[1];
  const allowed = (list?.split(",") ?? []).reduce((sum, range) => {
    const [first = 0, last = first] = range.split("-").map(Number);
    return sum + last - first + 1;
  }, 0);
  const all = read(join(root, "proc/stat")).match(/^cpu\d/gm)?.length ?? 0;
  return allowed < all ? allowed : Infinity;
}

/** Returns the processors to which quotas and cpusets limit this process, such as 0.5, or null. */
export function processorLimit(root = "/"): number | null {
  const groups = read(join(root, "proc/self/cgroup"));
  const limits = quotaFiles.flatMap(({ line, folder, names }) => {
    // Each outer group limits, too. A container may see its own group as the outermost one.
    const steps = line.exec(groups)?.[1]?.split("/") ?? [];
    return steps.map((_, at) => {
      const texts = names.map((name) => read(join(root, folder, ...steps.slice(0, at + 1), name)));
      const [quota, period] = texts.join(" ").split(/\s+/);
      return Number(quota) / Number(period);
    });
  });
  const limit = Math.min(...[...limits, allowedProcessors(root)].filter((each) => each > 0));
  return Number.isFinite(limit) ? limit : null;
}

/** Linux counts the time of processors in hundredths of a second. */
const msPerTick = 10;

/**
 * Measures the processors of this machine. On Linux, it avoids `os.cpus`, which also reads the
 * frequency of each processor and blocks the event loop for many milliseconds on some machines.
 */
export function measureProcessors(): Processors {
  try {
    const [total = "", ...others] = readFileSync("/proc/stat", "utf8").split("\n");
    return {
      count: others.filter((line) => line.startsWith("cpu")).length,
      idleMs: (Number(total.split(/\s+/)[4]) || 0) * msPerTick,
    };
  } catch {
    const all = cpus();
    return { count: all.length, idleMs: all.reduce((sum, { times }) => sum + times.idle, 0) };
  }
}
