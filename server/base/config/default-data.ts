import { existsSync, mkdirSync, readlinkSync, realpathSync, symlinkSync } from "node:fs";
import { dirname, resolve } from "node:path";

interface Settings {
  readonly data: string;
  readonly config: string | null;
  readonly given: ReadonlySet<string>;
}

/**
 * Returns the data directory of a node without `--data`, given its relative path. The path begins
 * at the working directory, unless only the folder of the settings file has such a directory or a
 * link to one. No new directory is put beside the file, which may be in /run or /tmp.
 */
export function defaultData(path: string, settingsFile: string | null): string {
  const beside = resolve(dirname(settingsFile ?? "."), path);
  const isElsewhere = !isPresent(path) && isPresent(beside) && targetOf(beside) !== resolve(path);
  return isElsewhere ? beside : path;
}

/**
 * Lets a start from another folder find the default data directory, by a link beside the settings
 * file. Returns a warning if that is not possible, and otherwise null.
 */
export function linkDefaultData({ data, config, given }: Settings): string | null {
  if (config === null || given.has("data")) {
    return null;
  }
  const [beside, used] = [resolve(dirname(config), data), resolve(data)];
  try {
    if (!isPresent(beside)) {
      mkdirSync(dirname(beside), { recursive: true });
      symlinkSync(used, beside);
    }
    if (realpathSync(beside) === realpathSync(used)) {
      return null;
    }
  } catch {
    // The folder of the file is closed to this user, or has a link that leads nowhere.
  }
  return `a start from another folder would not find the data directory: add FLOTILLA_DATA=${used} to ${config}`;
}

/** A link counts even if its disk is missing, so that no new directory takes its place. */
function isPresent(path: string): boolean {
  return existsSync(path) || targetOf(path) !== null;
}

function targetOf(path: string): string | null {
  try {
    return readlinkSync(path);
  } catch {
    return null;
  }
}
