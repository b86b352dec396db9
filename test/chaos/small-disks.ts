import { execFileSync } from "node:child_process";
import { appendFileSync, mkdirSync, mkdtempSync, rmSync, statfsSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

const ballastStep = Buffer.alloc(64 * 1024, 1);
/** Filling more would pause this program for too long, so a larger disk first shrinks. */
const ballastMiBMax = 512;
const shrunkFreeMiB = 64;

/**
 * Creates a small file system for the data of each node, so that a test can fill it. This needs the
 * permission to mount.
 */
export class SmallDisks {
  readonly #directory: string;
  readonly #sizeMiB: number;
  readonly #mounted: string[] = [];
  readonly #shrunk = new Set<string>();

  constructor(directory: string, sizeMiB = 64) {
    this.#directory = directory;
    this.#sizeMiB = sizeMiB;
  }

  /** Returns whether this process has the permission to mount. */
  static arePossible(): boolean {
    const directory = mkdtempSync(join(tmpdir(), "flotilla-mount-"));
    const disks = new SmallDisks(directory);
    try {
      disks.mount("trial");
      return true;
    } catch {
      return false;
    } finally {
      disks.unmountAll();
      rmSync(directory, { recursive: true });
    }
  }

  mount(id: string): void {
    const path = join(this.#directory, id);
    mkdirSync(path, { recursive: true });
    const options = ["-t", "tmpfs", "-o", `size=${this.#sizeMiB}m`, "tmpfs", path];
    execFileSync("mount", options, { stdio: "pipe" });
    this.#mounted.push(path);
  }

  /** Uses all free space of a node's disk. */
  fill(id: string): void {
    const { blocks, bfree, bsize } = statfsSync(join(this.#directory, id));
    if ((bfree * bsize) / 2 ** 20 > ballastMiBMax) {
      this.#resize(id, Math.ceil(((blocks - bfree) * bsize) / 2 ** 20) + shrunkFreeMiB);
      this.#shrunk.add(id);
    }
    const ballast = this.#ballast(id);
    for (let step = ballastStep; step.length > 0;) {
      try {
        appendFileSync(ballast, step);
        // The node may have freed space meanwhile, which small steps would take minutes to fill.
        step = ballastStep;
      } catch {
        step = step.subarray(0, Math.floor(step.length / 2));
      }
    }
  }

  free(id: string): void {
    rmSync(this.#ballast(id), { force: true });
    if (this.#shrunk.delete(id)) {
      this.#resize(id, this.#sizeMiB);
    }
  }

  unmountAll(): void {
    for (const path of this.#mounted.splice(0)) {
      execFileSync("umount", ["-l", path], { stdio: "pipe" });
    }
  }

  #resize(id: string, sizeMiB: number): void {
    const options = ["-o", `remount,size=${sizeMiB}m`, join(this.#directory, id)];
    execFileSync("mount", options, { stdio: "pipe" });
  }

  #ballast(id: string): string {
    return join(this.#directory, id, "ballast");
  }
}
