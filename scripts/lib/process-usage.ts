import { readdirSync, readFileSync } from "node:fs";

/** Resources that one process uses. */
export interface Usage {
  /** Processor time since the start of the process. */
  readonly cpuSeconds: number;
  /** Resident memory. */
  readonly rssMiB: number;
  /**
   * Resident memory without mapped files. The kernel can free the memory of mapped files at any
   * time.
   */
  readonly ownMiB: number;
  /** Number of open file descriptors. Sockets and the event loop also need some. */
  readonly openFiles: number;
}

/** Linux counts processor time in units of 1/100 s. */
const ticksPerSecond = 100;

/** Returns the bytes that a process has sent to disks. */
export function writtenBytesOf(pid: number): number {
  return Number(/^write_bytes: (\d+)/m.exec(readFileSync(`/proc/${pid}/io`, "utf8"))?.[1]);
}

/** Returns the bytes that a process has passed to `write` and its like, for files and sockets. */
export function outputBytesOf(pid: number): number {
  return Number(/^wchar: (\d+)/m.exec(readFileSync(`/proc/${pid}/io`, "utf8"))?.[1]);
}

/** Returns the bytes that a process has read from disks, and not from the page cache. */
export function readBytesOf(pid: number): number {
  return Number(/^read_bytes: (\d+)/m.exec(readFileSync(`/proc/${pid}/io`, "utf8"))?.[1]);
}

/** Reads the resources of a process from /proc. Throws if the process has ended. */
export function usageOf(pid: number): Usage {
  const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
  // The process name may contain spaces. It is in parentheses, so the fields are counted from the
  // last parenthesis.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  const status = readFileSync(`/proc/${pid}/status`, "utf8");
  const mib = (name: string): number =>
    Number(new RegExp(`${name}:\\s+(\\d+) kB`).exec(status)?.[1] ?? 0) / 1024;
  return {
    cpuSeconds: (Number(fields[11]) + Number(fields[12])) / ticksPerSecond,
    rssMiB: mib("VmRSS"),
    ownMiB: mib("RssAnon"),
    openFiles: readdirSync(`/proc/${pid}/fd`).length,
  };
}
