// Paths such as /dev/fd/4. Node.js opens descriptors of its own at the numbers that are free, so a
// path without its redirection would lead to one of those.
import { readdirSync, readFileSync, readlinkSync, realpathSync } from "node:fs";
import { basename, dirname, resolve } from "node:path";
import { clientVariables } from "../../../cluster/daemon/unknown-names.ts";

/** The most symbolic links that Linux follows in one path. */
const linksMax = 40;
/** O_CLOEXEC of Linux. */
const closeOnExec = 0o2000000;

/** Returns a path of the user. Throws if it leads to a descriptor that the caller did not open. */
export function checkedPath(path: string): string {
  const descriptor = descriptorAt(path);
  if (descriptor !== null && !isGiven(descriptor)) {
    throw new Error(`descriptor ${descriptor} was not opened for this command`);
  }
  return path;
}

/**
 * Throws if an argument or a node's variable in `env` leads to a descriptor that the program which
 * replaces this one would not get. Node.js closes most small numbers at that point.
 */
export function checkPassedPaths(args: readonly string[], env: NodeJS.ProcessEnv): void {
  const variables = Object.entries(env).filter(
    ([name]) => name.startsWith("FLOTILLA_") && !clientVariables.includes(name),
  );
  const paths = [
    ...args.map((arg) => arg.replace(/^--[^=]+=/, "")),
    ...variables.map(([, value]) => value ?? ""),
  ];
  for (const path of paths) {
    const descriptor = descriptorAt(checkedPath(path));
    if (descriptor !== null && descriptor > 2 && closesOnExec(descriptor)) {
      throw new Error(`Node.js does not pass ${path} on: use a file, or a number such as 100`);
    }
  }
}

function isGiven(descriptor: number): boolean {
  // The launcher lists them before any other code runs.
  const given: unknown = Reflect.get(globalThis, Symbol.for("flotilla.descriptors"));
  return !Array.isArray(given) || given.includes(descriptor) || isPipeOfParent(descriptor);
}

/** If the caller has passed both ends of a pipe, the launcher takes it for one of Node.js. */
function isPipeOfParent(descriptor: number): boolean {
  const folder = `/proc/${process.ppid}/fd`;
  try {
    const pipe = readlinkSync(`/proc/self/fd/${descriptor}`);
    return (
      pipe.startsWith("pipe:") &&
      readdirSync(folder).some((name) => readlinkSync(`${folder}/${name}`) === pipe)
    );
  } catch {
    return false;
  }
}

function closesOnExec(descriptor: number): boolean {
  const info = readFileSync(`/proc/self/fdinfo/${descriptor}`, "latin1");
  return (Number.parseInt(/^flags:\s*(\d+)/m.exec(info)?.[1] ?? "0", 8) & closeOnExec) !== 0;
}

function descriptorAt(path: string): number | null {
  try {
    const own = new RegExp(`^${realpathSync.native("/proc/self")}(/task/\\d+)?/fd$`);
    for (let links = 0; links < linksMax; links++) {
      const folder = realpathSync.native(dirname(path));
      if (own.test(folder) && /^\d+$/.test(basename(path))) {
        return Number(basename(path));
      }
      path = resolve(folder, readlinkSync(path));
    }
  } catch {
    // The path is no link, or the attempt to open it tells what is wrong.
  }
  return null;
}
