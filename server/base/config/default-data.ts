import { hash } from "node:crypto";
import { existsSync, lstatSync, mkdirSync, readlinkSync, realpathSync, symlinkSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { makeDirectory } from "../../../storage/directory/new-directory.ts";
import { WrongSetting } from "./paths.ts";

interface Settings {
  readonly data: string;
  readonly config: string | null;
  readonly given: ReadonlySet<string>;
}

/**
 * Returns the data directory of a node without `--data`, given its relative path. The path begins
 * at the working directory, unless only the folder of the settings file has such a directory, or
 * a link leads to one. No new directory is put beside the file, which may be in /run or /tmp.
 */
export function defaultData(path: string, settingsFile: string | null): string {
  if (settingsFile === null || isPresent(path)) {
    return path;
  }
  const places = linkLocations(path, settingsFile);
  const found = places.find((place) => isTrusted(place) && isPresent(place.path));
  if (found === undefined || targetOf(found.path) === resolve(path)) {
    return path;
  }
  // Somebody may clean the user's folders while the node runs.
  return found.ownFolder !== null && existsSync(found.path) ? realpathSync(found.path) : found.path;
}

/**
 * Lets a start from another folder find the default data directory, by a link. Throws if no lasting
 * link can be made, because such a start would begin with an empty store.
 */
export async function linkDefaultData({ data, config, given }: Settings): Promise<void> {
  if (config === null || given.has("data")) {
    return;
  }
  await makeDirectory(data);
  const used = resolve(data);
  const lasting = linkLocations(data, config).filter(({ isLasting }) => isLasting);
  const place = lasting.find((each) => isOrBecomesLink(each, used));
  if (place === undefined || !isSame(used, place.path)) {
    throw new WrongSetting(
      `a start from another folder would not find the data directory: add FLOTILLA_DATA=${used} to ${config}`,
    );
  }
}

/** A place for the link to a data directory. */
interface LinkLocation {
  readonly path: string;
  /** Its folder, if that is not beside the settings file, and so must belong to this user alone. */
  readonly ownFolder: string | null;
  /** False in a temporary folder, where only earlier releases have put links. */
  readonly isLasting: boolean;
}

/** Returns the place beside the settings file, and then those for a folder that is read-only. */
function linkLocations(path: string, settingsFile: string): readonly LinkLocation[] {
  const { XDG_STATE_HOME: state, HOME: home, TMPDIR: temporary } = process.env;
  const folder = dirname(settingsFile);
  const name = hash("sha256", resolve(existsSync(folder) ? realpathSync(folder) : folder, path));
  const own = (ownFolder: string, isLasting: boolean): LinkLocation => ({
    ...{ ownFolder, isLasting },
    path: resolve(ownFolder, name.slice(0, 32)),
  });
  const lasting = state || (home && join(home, ".local/state"));
  return [
    { path: resolve(folder, path), ownFolder: null, isLasting: true },
    ...(lasting ? [own(join(lasting, "flotilla/data-links"), true)] : []),
    own(join(temporary || "/var/tmp", `flotilla-data-links-${process.getuid?.() ?? "own"}`), false),
  ];
}

/** Another user's link could lead the node to that user's data. */
function isTrusted({ ownFolder }: LinkLocation): boolean {
  if (ownFolder === null || process.getuid === undefined) {
    return true;
  }
  const entry = existsSync(ownFolder) ? lstatSync(ownFolder) : null;
  return entry?.uid === process.getuid() && (entry.mode & 0o077) === 0;
}

/** Links a free place to a directory. Returns whether the place is taken afterwards. */
function isOrBecomesLink(place: LinkLocation, directory: string): boolean {
  try {
    mkdirSync(dirname(place.path), { recursive: true, mode: place.ownFolder ? 0o700 : 0o777 });
    if (isTrusted(place) && !isPresent(place.path)) {
      symlinkSync(directory, place.path);
    }
    return isTrusted(place);
  } catch {
    // The folder is closed to this user.
    return false;
  }
}

function isSame(path: string, other: string): boolean {
  return existsSync(other) && realpathSync(path) === realpathSync(other);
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
