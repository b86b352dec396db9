import { createHash } from "node:crypto";
import { codeOf } from "../../../cluster/errors.ts";
import {
  BackupError,
  damaged,
  hasCode,
  isRefusedFile,
  refusedFileOrThrow,
} from "../targets/backup-error.ts";
import { readPast } from "../targets/chunk-queue.ts";
import { pathOf, type Target } from "../targets/target.ts";
import {
  dataFileName,
  decodeManifest,
  manifestBytesMax,
  manifestFile,
  type Manifest,
} from "./manifest.ts";

/** A folder with the files of a backup. */
export interface ListedBackup {
  /** The name of the folder. */
  readonly name: string;
  readonly target: Target;
  /** Null only if `problem` is set. The manifest is not authenticated. */
  readonly manifest: Manifest | null;
  /** Has the code `missing` if the backup is still being written, or was interrupted. */
  readonly problem: BackupError | null;
}

/** Returns whether this is the name of a file that a writer stores before the manifest. */
export function isLeftover(name: string): boolean {
  return dataFileName.test(name) || /^manifest\.json\.[0-9a-f]{16}\.draft$/.test(name);
}

/** Reads and checks the manifest of a backup. It needs no key, and reads no data file. */
export async function readManifest(
  target: Target,
  signal?: AbortSignal,
  file = manifestFile,
): Promise<{ readonly manifest: Manifest; readonly content: Buffer }> {
  const path = pathOf(target, file);
  const content = await readPast(target.read(file, signal), manifestBytesMax).catch(
    (error: Error) => {
      throw isBelowFile(error) ? new BackupError("missing", error.message, error.cause) : error;
    },
  );
  if (content.length > manifestBytesMax) {
    throw damaged(path, `a manifest has at most ${manifestBytesMax} bytes`);
  }
  return { manifest: decodeManifest(path, content), content };
}

/** Checks a backup's data files against its manifest, without a key. Null means intact. */
export async function checkFiles(
  target: Target,
  { files }: Manifest,
  depth: "sizes" | "bytes",
  signal?: AbortSignal,
  onProgress?: () => void,
): Promise<BackupError | null> {
  for (const { name, bytes, sha256 } of files) {
    const [path, hash] = [pathOf(target, name), createHash("sha256")];
    try {
      const size = await target.sizeOf(name, signal);
      if (size !== bytes) {
        return damaged(path, `it has ${size} bytes instead of ${bytes}`);
      }
      if (depth === "bytes") {
        for await (const chunk of target.read(name, signal)) {
          hash.update(chunk);
          onProgress?.();
        }
      }
    } catch (error) {
      if (!(error instanceof BackupError)) {
        throw error;
      }
      return hasCode(error, "missing")
        ? new BackupError("damaged", `${path} is missing, but the manifest lists it`)
        : error;
    }
    if (depth === "bytes" && hash.digest("hex") !== sha256) {
      return damaged(path, "its checksum differs from the one in the manifest");
    }
  }
  return null;
}

/** Returns whether a target has failed because it is a file, or lies below one. */
export function isBelowFile(error: unknown): boolean {
  return codeOf((error as Error).cause) === "ENOTDIR";
}

/** Returns the backup in a target, complete or not, or null if it has no file of a backup. */
export async function findBackup(
  name: string,
  target: Target,
  signal?: AbortSignal,
): Promise<ListedBackup | null> {
  try {
    const { manifest } = await readManifest(target, signal);
    return { name, target, manifest, problem: null };
  } catch (problem) {
    if (!(problem instanceof BackupError)) {
      throw problem;
    }
    const isOurs =
      problem.code === "missing"
        ? (await target.list(signal))?.files.some(isLeftover) === true
        : problem.code !== "foreign";
    return isOurs ? { name, target, manifest: null, problem } : null;
  }
}

/**
 * Returns the backups in the folders of a target, sorted by name, with the incomplete and the
 * unreadable ones. It leaves out folders that have no file of a backup, and does not open
 * those that are not wanted.
 */
export async function listBackups(
  parent: Target,
  signal?: AbortSignal,
  isWanted = (_name: string): boolean => true,
): Promise<ListedBackup[]> {
  const found: ListedBackup[] = [];
  for (const name of (await parent.list(signal))?.folders.toSorted() ?? []) {
    const backup = isWanted(name) ? await findBackup(name, parent.below(name), signal) : null;
    if (backup !== null) {
      found.push(backup);
    }
  }
  return found;
}

/**
 * Deletes a complete or an incomplete backup, and leaves all other files. The manifest goes first,
 * so an interrupted deletion leaves an incomplete backup. Refuses a foreign or a newer manifest,
 * and one that cannot be read, unless `isOwn` says that the folder certainly belongs to the caller.
 * Of a link, it deletes only the link.
 */
export async function deleteBackup(
  target: Target,
  signal?: AbortSignal,
  { isOwn = false } = {},
): Promise<void> {
  if (await target.isLink?.()) {
    return target.prune();
  }
  await readManifest(target, signal).catch((error: unknown) => {
    if (
      !hasCode(error, "missing") &&
      !hasCode(error, "damaged") &&
      !(isOwn && isRefusedFile(error))
    ) {
      throw error;
    }
  });
  await target.remove(manifestFile, signal);
  const refusals: BackupError[] = [];
  for (const name of (await target.list(signal))?.files.filter(isLeftover) ?? []) {
    signal?.throwIfAborted();
    await target
      .remove(name, signal)
      .catch((error: unknown) => refusals.push(refusedFileOrThrow(error)));
  }
  if (refusals[0] !== undefined) {
    throw refusals[0];
  }
  await target.prune();
}
