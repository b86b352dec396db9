import { readFileSync } from "node:fs";
import type { LocalNode } from "../../scripts/lib/local-cluster.ts";

const lookMs = 100;

/** Kills every node process whose memory exceeds a limit, as a container engine does. */
export class MemoryGuard {
  readonly #nodes: readonly LocalNode[];
  readonly #limitMiB: number;
  readonly #timer: NodeJS.Timeout;
  readonly killed: string[] = [];
  readonly #peaks = new Map<string, number>();

  constructor(nodes: readonly LocalNode[], limitMiB: number) {
    this.#nodes = nodes;
    this.#limitMiB = limitMiB;
    this.#timer = setInterval(() => this.#look(), lookMs);
  }

  /** Maximum resident memory that any node has ever had. */
  get peakMiB(): number {
    this.#look();
    return Math.max(...this.#peaks.values());
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  #look(): void {
    for (const { id, pid } of this.#nodes) {
      if (pid === null) {
        continue;
      }
      this.#peaks.set(id, Math.max(this.#peaks.get(id) ?? 0, residentMiB(pid, "VmHWM")));
      if (residentMiB(pid, "VmRSS") > this.#limitMiB) {
        this.killed.push(id);
        process.kill(pid, "SIGKILL");
      }
    }
  }
}

/**
 * Returns the current (`VmRSS`) or maximum (`VmHWM`) resident memory of a process, or 0 if the
 * process has ended. The kernel records the maximum, so short peaks are included.
 */
function residentMiB(pid: number, name: "VmRSS" | "VmHWM"): number {
  try {
    const status = readFileSync(`/proc/${pid}/status`, "utf8");
    return Number(new RegExp(`${name}:\\s+(\\d+) kB`).exec(status)?.[1] ?? 0) / 1024;
  } catch {
    return 0;
  }
}
