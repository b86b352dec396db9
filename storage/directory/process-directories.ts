import { lstatSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { codeOf } from "../../cluster/errors.ts";

/** The folder of a data directory that holds the directories of further processes. */
export const processesFolder = "processes";

/** Maximum number of processes that one command runs. */
export const processesMax = 64;

/** Returns the path of the file that exists while process 1 is known to be removed. */
export function removalMarkOf(first: string): string {
  return join(first, processesFolder, "1-removed");
}

/** Returns the data directory of a process, given that of process 1. */
export function directoryOfProcess(first: string, number: number): string {
  return number === 1 ? first : join(first, processesFolder, String(number));
}

/**
 * Returns the numbers of the further processes whose directories may belong to members. Throws if
 * their folder exists but cannot be read, as a link to a missing disk does.
 */
export function furtherProcesses(first: string): readonly number[] {
  const folder = join(first, processesFolder);
  try {
    lstatSync(folder);
  } catch (error) {
    // Process 1 explains what is wrong with a data directory that it cannot enter.
    if (/^(ENOENT|ENOTDIR|EACCES|ELOOP)$/.test(codeOf(error))) {
      return [];
    }
    throw error;
  }
  return readdirSync(folder)
    .filter((name) => /^[1-9]\d*$/.test(name))
    .map(Number)
    .filter((number) => number > 1 && number <= processesMax)
    .filter((number) => !hasNeverJoined(directoryOfProcess(first, number)));
}

/** Only an identity that says so counts: a directory without one may be that of a missing disk. */
function hasNeverJoined(directory: string): boolean {
  try {
    return JSON.parse(readFileSync(join(directory, "flotilla.json"), "utf8")).clusterId === null;
  } catch {
    return false;
  }
}
