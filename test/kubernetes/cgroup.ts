import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmdirSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { limits } from "../support/limits.ts";

const top = "/sys/fs/cgroup";
/** The most nodes and jobs that run at once. */
const processCount = 8;

/** Returns the one hierarchy of cgroups version 2, or all hierarchies of version 1. */
function hierarchies(): readonly string[] {
  return existsSync(join(top, "cgroup.controllers")) ? [top] : foldersIn(top);
}

function foldersIn(folder: string): readonly string[] {
  return readdirSync(folder, { withFileTypes: true })
    .filter((entry) => entry.isDirectory())
    .map((entry) => join(folder, entry.name));
}

/** Creates the cgroup below which the kubelet keeps its pods, and returns its name. */
export function createCgroup(): string {
  const name = `/flotilla-kubernetes-${process.pid}`;
  for (const hierarchy of hierarchies()) {
    mkdirSync(join(hierarchy, name));
    // On a busy machine, all pods together would otherwise get the time of a single process.
    if (existsSync(join(hierarchy, name, "cpu.shares"))) {
      writeFileSync(join(hierarchy, name, "cpu.shares"), String(1024 * processCount));
    }
    // In version 1, a new set of processors is empty.
    for (const file of ["cpuset.cpus", "cpuset.mems"]) {
      if (existsSync(join(hierarchy, file))) {
        writeFileSync(join(hierarchy, name, file), readFileSync(join(hierarchy, file)));
      }
    }
  }
  return name;
}

/** Removes a cgroup. Blocks until its processes are gone, so it works in an `exit` listener. */
export function removeCgroup(name: string): void {
  const deadlineMs = performance.now() + limits.settleMs;
  const remove = (folder: string): void => {
    foldersIn(folder).forEach(remove);
    while (!tryRemoval(folder, deadlineMs)) {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 100);
    }
  };
  hierarchies().forEach((hierarchy) => remove(join(hierarchy, name)));
}

function tryRemoval(folder: string, deadlineMs: number): boolean {
  try {
    rmdirSync(folder);
    return true;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "EBUSY" || performance.now() > deadlineMs) {
      throw error;
    }
    return false;
  }
}
