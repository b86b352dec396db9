import { readFileSync } from "node:fs";
import { cpus } from "node:os";

interface Processors {
  readonly count: number;
  /** Idle time of all processors together since the machine started. Zero if it is not known. */
  readonly idleMs: number;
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
