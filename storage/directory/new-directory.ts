import { mkdirSync, renameSync } from "node:fs";
import { chmod, constants, mkdir, open, readdir, stat } from "node:fs/promises";
import { dirname, join } from "node:path";
import { codeOf } from "../../cluster/errors.ts";
import { StoreFailure, storeFailure } from "../disk/failure.ts";

/**
 * Creates the directory and its parents if they do not exist. Rejects with a StoreFailure whose
 * message contains the path.
 *
 * Does not use Node's recursive `mkdir`, which can hang: some file systems, such as /proc, answer
 * ENOENT although the parent exists, and Node then tries again for ever.
 */
export async function makeDirectory(path: string): Promise<void> {
  try {
    if (await makeWithParents(path)) {
      await closeToGroup(path);
    }
  } catch (error) {
    throw storeFailure(`making the directory ${path}`, error);
  }
  if (!(await isDirectory(path))) {
    throw new StoreFailure("foreign", `${path} is a file: choose a directory for --data`);
  }
}

/**
 * Rejects with StoreFailure `foreign` if a directory without an identity contains files that are
 * not Flotilla's. Entries that the node may not read count as those of the file system, such as
 * its snapshots or quotas. Other files may also remain beside those that `setAside` has moved.
 */
export async function refuseForeignFiles(path: string): Promise<void> {
  const names = await readdir(path).catch((error: unknown) => {
    throw storeFailure(`reading ${path}`, error);
  });
  if (names.some((name) => /^removed-\d+$/.test(name))) {
    return;
  }
  const foreign: string[] = [];
  for (const name of names.filter((each) => !ownNames.test(each)).sort()) {
    if (!(await isForbidden(join(path, name)))) {
      foreign.push(name);
    }
  }
  if (foreign.length > 0) {
    const more = foreign.length > shownMax ? ` and ${foreign.length - shownMax} more` : "";
    throw new StoreFailure(
      "foreign",
      `${path} is not a data directory of Flotilla and holds other files ` +
        `(${foreign.slice(0, shownMax).join(", ")}${more}): choose an empty or a new directory for --data`,
    );
  }
}

/**
 * Moves the node's files of a closed directory into a new folder inside it, and returns that.
 * The directory then counts as empty. It may be a mount point, so it is not renamed itself.
 */
export async function setAside(path: string): Promise<string> {
  const names = (await readdir(path)).filter((name) => nodeNames.test(name));
  // These steps are synchronous, so that no signal ends the process halfway.
  const folder = join(path, `removed-${Date.now()}`);
  mkdirSync(folder);
  for (const name of [...names, "flotilla.json"]) {
    renameSync(join(path, name), join(folder, name));
  }
  return folder;
}

const shownMax = 3;

/** Names of all that a node writes into its directory, except its identity. */
const nodeNames =
  /^(flotilla\.json\..*new|(store|log)(\.garbage.*)?|payloads|witness|reserve|(peers|starts|terms|voters)(\.new)?|seen|damaged(\.keys.*)?)$/;

/**
 * Names of files that an interrupted first start leaves behind, of the folder of further processes,
 * and of the folder that file systems have in their root.
 */
const ownNames = /^(flotilla\.json\..*new|store|witness|reserve|processes|lost\+found)$/;

/**
 * Leaves a new directory to its owner, because a group such as `users` may contain everybody. The
 * group keeps its access below a directory that is made for it, as a volume with `fsGroup` is.
 */
async function closeToGroup(path: string): Promise<void> {
  const { mode } = await stat(dirname(path));
  const isForGroup = (mode & 0o2000) !== 0 || (mode & 0o022) === 0o020;
  if (!isForGroup) {
    // Some file systems have no modes.
    await chmod(path, 0o700).catch(() => {});
  }
}

/** Returns false if the path exists. Other processes may create the same parents meanwhile. */
async function makeWithParents(path: string, hasParent = false): Promise<boolean> {
  try {
    await mkdir(path);
    return true;
  } catch (error) {
    const code = codeOf(error);
    if (code === "EEXIST") {
      return false;
    }
    const parent = dirname(path);
    if (code !== "ENOENT" || parent === path || hasParent) {
      throw error;
    }
    await makeWithParents(parent);
    return makeWithParents(path, true);
  }
}

function isForbidden(path: string): Promise<boolean> {
  return open(path, constants.O_RDONLY | constants.O_NONBLOCK).then(
    (file) => file.close().then(() => false),
    (error: NodeJS.ErrnoException) => error.code === "EACCES",
  );
}

function isDirectory(path: string): Promise<boolean> {
  return stat(path).then(
    (entry) => entry.isDirectory(),
    () => false,
  );
}
