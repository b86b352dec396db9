import { execFile } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";

const run = promisify(execFile);

/** The hooks that give a cluster a file system of 64 MiB; see `DirectoryHooks`. */
export const onSmallDisk = {
  async prepare(directory: string): Promise<void> {
    await run("mount", ["-t", "tmpfs", "-o", "size=64m", "tmpfs", directory]);
  },
  async cleanUp(directory: string): Promise<void> {
    await run("umount", [directory]);
  },
};

/** Returns the reason why no file system can be mounted here, or null. */
export async function whyNoSmallDisk(): Promise<string | null> {
  const directory = await mkdtemp(join(tmpdir(), "flotilla-mount-"));
  try {
    await onSmallDisk.prepare(directory);
    await onSmallDisk.cleanUp(directory);
    return null;
  } catch (error) {
    return `no file system can be mounted here: ${String(error)}`;
  } finally {
    await rm(directory, { recursive: true });
  }
}
