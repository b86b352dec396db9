// Paths such as /dev/fd/4. Node.js opens descriptors of its own at the numbers that are free, so a
// path without its redirection would lead to one of those.
import { readlinkSync, realpathSync } from "node:fs";
import { basename, dirname, resolve } from "node:path";

/** The limit of Linux. */
const linksMax = 40;

/** Returns a path of the user. Throws if it leads to a descriptor that the caller did not open. */
export function userPath(path: string): string {
  // The launcher lists them before any other code runs.
  const given: unknown = Reflect.get(globalThis, Symbol.for("flotilla.descriptors"));
  const descriptor = descriptorAt(path);
  if (descriptor !== null && Array.isArray(given) && !given.includes(descriptor)) {
    throw new Error(`descriptor ${descriptor} was not opened for this command`);
  }
  return path;
}

function descriptorAt(path: string): number | null {
  try {
    const own = new RegExp(`^${realpathSync.native("/proc/self")}(/task/\\d+)?/fd$`);
    for (let links = 0; links < linksMax; links++) {
      const folder = realpathSync.native(dirname(path));
      if (own.test(folder)) {
        return Number(basename(path));
      }
      path = resolve(folder, readlinkSync(path));
    }
  } catch {
    // The path is no link, or the attempt to open it tells what is wrong.
  }
  return null;
}
