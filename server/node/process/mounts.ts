import { readFileSync, realpathSync } from "node:fs";
import { realpath } from "node:fs/promises";
import { basename, dirname, join, relative, resolve } from "node:path";

/** A line of /proc/self/mountinfo; see proc(5). */
interface Mount {
  readonly id: string;
  readonly parentId: string;
  readonly device: string;
  /** The folder of the file system that appears at `point`. */
  readonly root: string;
  readonly point: string;
  readonly options: string;
}

/** Returns whether a path belongs to a file system of `planned` that `mounted` lacks. */
export function isUnmounted(path: string, planned?: string, mounted?: string): boolean {
  return isBelowAny(realPathOf(resolve(path)), missingMounts(planned, mounted));
}

/** Does the same as `isUnmounted`, but does not block if the path is in a dead mount. */
export async function lookUpUnmounted(path: string): Promise<boolean> {
  const missing = missingMounts();
  return missing.length > 0 && isBelowAny(await lookUpRealPath(resolve(path)), missing);
}

function isBelowAny(path: string, points: readonly string[]): boolean {
  return points.some((point) => `${path}/`.startsWith(`${point}/`));
}

function missingMounts(planned = "/etc/fstab", mounted = "/proc/self/mountinfo"): string[] {
  const mounts = rowsOf(mounted).map((row): Mount => {
    const [id = "", parentId = "", device = "", root = "", point = ""] = row;
    return { id, parentId, device, root, point, options: row.at(-1) ?? "" };
  });
  const isAt = (point: string, source: string): boolean =>
    mounts.some(
      (mount) =>
        mount.point === point &&
        // A line of /etc/fstab may bind a folder onto itself on purpose, to change its options.
        (!isBoundOntoItself(mount, mounts) || (source[0] === "/" && realPathOf(source) === point)),
    );
  return rowsOf(planned).flatMap(([source = "", point = ""]) => {
    if (!point.startsWith("/") || isAt(resolve(point), source)) {
      return [];
    }
    const real = realPathOf(resolve(point));
    return isAt(real, source) ? [] : [real];
  });
}

/**
 * Returns whether a mount shows only the folder that it covers. systemd makes such a mount for each
 * path of `ReadWritePaths`, also where a disk is missing.
 */
function isBoundOntoItself(mount: Mount, all: readonly Mount[]): boolean {
  const parent = all.find(({ id }) => id === mount.parentId && id !== mount.id);
  if (parent?.device !== mount.device) {
    return false;
  }
  // A subvolume of Btrfs may be mounted at the place that it has in its parent.
  const isSubvolume = mount.options.split(",").includes(`subvol=${mount.root}`);
  return !isSubvolume && mount.root === join(parent.root, relative(parent.point, mount.point));
}

/** Returns the fields of each line that is no comment. A table that cannot be read is empty. */
function rowsOf(table: string): readonly (readonly string[])[] {
  try {
    const lines = readFileSync(table, "utf8").match(/^[ \t]*[^#\s].*/gm) ?? [];
    return lines.map((line) =>
      (line.match(/\S+/g) ?? []).map((field) => field.replaceAll("\\040", " ")),
    );
  } catch {
    return [];
  }
}

/** Follows the symbolic links in an absolute path, whose end need not exist. */
function realPathOf(path: string): string {
  try {
    return realpathSync(path);
  } catch {
    return path === dirname(path) ? path : join(realPathOf(dirname(path)), basename(path));
  }
}

function lookUpRealPath(path: string): Promise<string> {
  return realpath(path).catch(async () =>
    path === dirname(path) ? path : join(await lookUpRealPath(dirname(path)), basename(path)),
  );
}
