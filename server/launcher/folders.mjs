// The folders for compiled code. A process runs what it finds there, so no other user may be able
// to write to them. The default folder of Node.js does not ensure that.
import { accessSync, closeSync, constants, existsSync, fstatSync, lstatSync } from "node:fs";
import { mkdirSync, openSync, readdirSync, readFileSync, renameSync, rmSync } from "node:fs";
import { statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

/** Whether this file is part of a clone of the repository, and not of dist/. */
export const isClone = existsSync(new URL("../main.ts", import.meta.url));

/** The address of the folder that contains server/. */
export const rootUrl = new URL("../../", import.meta.url).href;
export const root = fileURLToPath(rootUrl);

/** Number of files that a folder keeps. The largest ones have about 5 MiB. */
export const filesMax = 16;

const user = process.getuid?.();

function isPrivate({ uid, mode }) {
  // Windows has no user ids, and gives each user a temporary folder of their own.
  return user === undefined || (uid === user && (mode & 0o077) === 0);
}

/** Creates a folder if it is missing. Returns it if only this user has access, or else null. */
function privateFolder(path) {
  try {
    mkdirSync(path, { recursive: true, mode: 0o700 });
    // A read-only mount may already contain the folder.
    accessSync(path, constants.W_OK);
    return isPrivate(lstatSync(path)) ? path : null;
  } catch {
    return null;
  }
}

/** Returns a private folder below the temporary one. client/cli/flotilla.mjs has the same check. */
function temporaryFolder(name) {
  const parent = privateFolder(join(tmpdir(), `flotilla-cache-${user ?? "own"}`));
  return parent && privateFolder(join(parent, name));
}

/**
 * Returns a private folder in a clone or in a package that npm has installed, if that belongs to
 * this user. It outlasts a restart of the machine, and npm deletes it with the installation.
 */
function installedFolder() {
  const home = isClone ? root : dirname(root);
  try {
    if (!isClone && basename(dirname(home)) !== "node_modules") {
      return null;
    }
    const { uid, mode } = statSync(home);
    if ((user !== undefined && uid !== user) || (mode & 0o200) === 0) {
      return null;
    }
    const parent = join(home, "node_modules/.cache");
    mkdirSync(parent, { recursive: true });
    return privateFolder(join(parent, "flotilla"));
  } catch {
    return null;
  }
}

/** Returns the folder for the compile cache of Node.js, or null if there is no safe one. */
export function compileCacheFolder() {
  return temporaryFolder("node");
}

/** Returns the folder for bundles and their compiled code, or null if there is no safe one. */
export function bundleFolder() {
  return installedFolder() ?? temporaryFolder("bundles");
}

/** Returns the bytes of a file that only this user can change, or else null. */
export function readPrivate(path) {
  let file;
  try {
    // The check of the folder is not enough where others can rename one of its parents.
    file = openSync(path, "r");
    return isPrivate(fstatSync(file)) ? readFileSync(file) : null;
  } catch {
    return null;
  } finally {
    if (file !== undefined) {
      closeSync(file);
    }
  }
}

/** Replaces a file in one step, and deletes the oldest files beside it. Throws if it cannot. */
export function writePrivate(path, content) {
  const folder = dirname(path);
  const files = readdirSync(folder).map((name) => {
    const file = join(folder, name);
    return { file, writtenMs: lstatSync(file, { throwIfNoEntry: false })?.mtimeMs ?? 0 };
  });
  files.sort((a, b) => b.writtenMs - a.writtenMs);
  files.slice(filesMax - 1).forEach(({ file }) => rmSync(file, { force: true }));
  // Processes in several containers may have the same id.
  const draft = `${path}.${Math.random().toString(36).slice(2)}`;
  try {
    writeFileSync(draft, content, { mode: 0o600, flag: "wx" });
    renameSync(draft, path);
  } finally {
    rmSync(draft, { force: true });
  }
}
