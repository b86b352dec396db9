import { existsSync, readFileSync } from "node:fs";
import { totalmem } from "node:os";
import { join } from "node:path";

/** Returns the processors to which quotas and cpusets limit this process, such as 0.5, or null. */
export function processorLimit(root = "/"): number | null {
  const quotas = [
    ...groupsOf(root, null).map((group) => read(join(group, "cpu.max"))),
    ...groupsOf(root, "cpu").map((group) =>
      ["cpu.cfs_quota_us", "cpu.cfs_period_us"].map((name) => read(join(group, name))).join(" "),
    ),
  ].map((text) => {
    const [quota, period] = text.split(/\s+/);
    return Number(quota) / Number(period);
  });
  const all = read(join(root, "proc/stat")).match(/^cpu\d/gm)?.length ?? 0;
  const allowed = allowedProcessors(root);
  const limit = lowest([...quotas, allowed < all ? allowed : Infinity]);
  // A quota may promise more processors than the machine has.
  return Number.isFinite(limit) ? lowest([limit, all]) : null;
}

/** Returns the bytes of memory to which the machine and all cgroups limit this process. */
export function memoryLimit(root = "/"): number {
  const texts = [
    ...groupsOf(root, null).flatMap((group) =>
      ["memory.max", "memory.high"].map((name) => read(join(group, name))),
    ),
    ...groupsOf(root, "memory").flatMap((group) => [
      read(join(group, "memory.limit_in_bytes")),
      // This one includes the outer groups that a container cannot see.
      /^hierarchical_memory_limit (\d+)/m.exec(read(join(group, "memory.stat")))?.[1],
    ]),
  ];
  return lowest([totalmem(), process.constrainedMemory(), ...texts.map(Number)]);
}

/**
 * Returns the memory of this process that its budget limits. On Linux, that leaves out mapped
 * files, such as the tables of LevelDB, which belong to the system's file cache.
 */
export function ownMemoryBytes(root = "/"): number {
  const kiB = /^RssAnon:\s*(\d+) kB/m.exec(read(join(root, "proc/self/status")))?.[1];
  return kiB === undefined ? process.memoryUsage.rss() : 1024 * Number(kiB);
}

/** Returns the lowest limit. Zero, a negative number and NaN stand for none. */
function lowest(limits: readonly number[]): number {
  return Math.min(...limits.filter((each) => each > 0));
}

/**
 * Returns the folders of the cgroup of this process and of all outer ones, because each of them
 * limits it. `controller` names a hierarchy of version 1, and null that of version 2.
 */
function groupsOf(root: string, controller: string | null): readonly string[] {
  // The path after the second colon may have further ones.
  const start = controller === null ? "0:" : `\\d+:(?:[^:]*,)?${controller}(?:,[^:]*)?`;
  const line = new RegExp(`^${start}:(.*)$`, "m").exec(read(join(root, "proc/self/cgroup")));
  // A container may see its own group as the outermost one.
  const steps = line?.[1]?.split("/") ?? [];
  const top = join(root, "sys/fs/cgroup", controller ?? "");
  return steps.map((_, at) => join(top, ...steps.slice(0, at + 1)));
}

/**
 * Returns the number of processors on which this process may run. Linux lists them in one place for
 * cpusets of both versions of cgroups and for an affinity.
 */
function allowedProcessors(root: string): number {
  const list = /^Cpus_allowed_list:\s*(\S+)/m.exec(read(join(root, "proc/self/status")))?.[1];
  return (list?.split(",") ?? []).reduce((sum, range) => {
    const [first = 0, last = first] = range.split("-").map(Number);
    return sum + last - first + 1;
  }, 0);
}

function read(path: string): string {
  try {
    return existsSync(path) ? readFileSync(path, "utf8") : "";
  } catch {
    return "";
  }
}
