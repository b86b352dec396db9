import { existsSync, mkdirSync, rmdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";

/** A short period, so that a node is slow throughout, instead of fast and then frozen. */
const periodUs = 20_000;
const isVersion2 = existsSync("/sys/fs/cgroup/cgroup.controllers");
const root = isVersion2 ? "/sys/fs/cgroup" : "/sys/fs/cgroup/cpu";
/** Number of cgroups that this process has created. */
let created = 0;

/** Gives processes a share of a core each, by a cgroup for each of them. Needs Linux and root. */
export class SmallMachines {
  readonly #folders: string[] = [];
  readonly #quotaUs: number;

  /** Throws if cgroups cannot be created. */
  constructor(count: number, cores: number) {
    this.#quotaUs = Math.round(cores * periodUs);
    // The processes have ended by then, also after Ctrl-C.
    process.once("exit", () => this.#remove());
    try {
      for (let at = 0; at < count; at += 1) {
        this.#create(join(root, `flotilla-bench-${process.pid}-${++created}`));
      }
    } catch (cause) {
      throw new Error(`cannot limit processor time in ${root}: run this suite as root`, { cause });
    }
  }

  /** Moves each process to a machine of its own. */
  take(pids: readonly number[]): void {
    pids.forEach((pid, at) =>
      writeFileSync(join(this.#folders[at] ?? "", "cgroup.procs"), `${pid}`),
    );
  }

  #create(folder: string): void {
    mkdirSync(folder);
    this.#folders.push(folder);
    const settings = isVersion2
      ? { "cpu.max": `${this.#quotaUs} ${periodUs}` }
      : { "cpu.cfs_period_us": `${periodUs}`, "cpu.cfs_quota_us": `${this.#quotaUs}` };
    Object.entries(settings).forEach(([name, text]) => writeFileSync(join(folder, name), text));
  }

  #remove(): void {
    for (const folder of this.#folders) {
      try {
        rmdirSync(folder);
      } catch {
        console.error(`a process is still ending: remove the empty cgroup with rmdir ${folder}`);
      }
    }
  }
}
