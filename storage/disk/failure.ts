/**
 * Cause of a StoreFailure. Programs decide by this code, never by the text of the message.
 *
 * - `disk_full`, `read_only`, `no_permission`, `io_error`: the operating system reported an error.
 * - `corrupt`: bytes on disk are not the bytes that were written.
 * - `locked`: another process uses the directory.
 * - `wrong_cluster`, `wrong_node`: the directory belongs to another cluster or node.
 * - `foreign`: the path is a file, or a directory with files that are not Flotilla's.
 * - `other_format`: another version of Flotilla wrote the store, in a format that this version does
 *   not read.
 * - `bad_snapshot`: received bytes are not a snapshot that can be installed. The store itself is
 *   fine.
 * - `closed`: the store was used after it was closed, by a bug or during a shutdown.
 */
export type StoreFailureCode =
  | "disk_full"
  | "read_only"
  | "no_permission"
  | "io_error"
  | "corrupt"
  | "locked"
  | "wrong_cluster"
  | "wrong_node"
  | "foreign"
  | "other_format"
  | "bad_snapshot"
  | "closed";

/**
 * The only error that storage/ throws for causes outside the program. Its message says what
 * happened, why, and what to do next.
 */
export class StoreFailure extends Error {
  override readonly name = "StoreFailure";
  readonly code: StoreFailureCode;

  constructor(code: StoreFailureCode, message: string, cause?: unknown) {
    super(message, cause === undefined ? undefined : { cause });
    this.code = code;
  }
}

/**
 * Converts an error of LevelDB or of the file system to a StoreFailure. The code is found from the
 * text of the error, because LevelDB has the same status for a full disk and for a failed one.
 *
 * @param doing the operation that failed, as a noun: "writing to the store in /data"
 */
export function storeFailure(doing: string, error: unknown): StoreFailure {
  if (error instanceof StoreFailure) {
    return error;
  }
  const detail = describe(error);
  const code = classify(detail);
  const next = /Too many open files/i.test(detail) ? filesAdvice : advice[code];
  return new StoreFailure(code, `${doing} failed: ${next} (${detail})`, error);
}

const filesAdvice =
  "the process cannot open another file; raise its limit: see docs/limits.md#open-files";

/**
 * Returns whether an error says that the disk has lost the content of one file. Errors of the
 * process or of the whole mount, such as EMFILE, ENOMEM or ESTALE, say nothing about the file.
 */
export function isUnreadable(error: unknown): error is Error & { readonly code: string } {
  if (!(error instanceof Error) || !("code" in error)) {
    return false;
  }
  const errno = process.platform === "linux" && "errno" in error ? error.errno : null;
  return [...unreadableErrors].some(([code, number]) => code === error.code || errno === -number);
}

/** With their numbers on Linux, because Node.js has no names for some of them. */
const unreadableErrors: ReadonlyMap<string, number> = new Map([
  ["EIO", 5],
  // A folder has taken the place of the file.
  ["EISDIR", 21],
  // The device reports a bad medium, or wrong protection data.
  ["ENODATA", 61],
  ["EILSEQ", 84],
  // The file system has found a wrong checksum, or a broken structure.
  ["EBADMSG", 74],
  ["EUCLEAN", 117],
]);

/** Advice for a data directory that cannot be used. It may hold the last copy of a shard. */
export const rejoinAdvice =
  "move the directory aside and let the node rejoin; keep the files until `flotilla status` shows that all shards work. " +
  "A single node cannot rejoin: see docs/damaged-disks.md";

const advice: Readonly<Record<StoreFailureCode, string>> = {
  disk_full: "the disk is full; free space, then start the node again",
  read_only: "the file system is mounted read-only; check the disk, remount it, then start again",
  no_permission: "this user may not write there; fix the owner or mode of the directory",
  io_error: "the disk reported an error; check the system's log and the disk before starting again",
  corrupt: `bytes on disk are not what was written; check the disk, then ${rejoinAdvice}`,
  locked: "another process uses this directory; stop it, or choose another directory",
  wrong_cluster: "the directory belongs to another cluster; choose another directory",
  wrong_node: "the directory belongs to another node; choose another directory",
  foreign: "the path contains files that are not Flotilla's; choose an empty or a new directory",
  other_format: "another version of Flotilla wrote it; start that version",
  bad_snapshot: "the bytes are not a snapshot that can be installed; send it again",
  closed: "the store is closed",
};

function classify(detail: string): StoreFailureCode {
  for (const [pattern, code] of patterns) {
    if (pattern.test(detail)) {
      return code;
    }
  }
  return "io_error";
}

/**
 * Patterns of error texts, in the order in which they are tried. An error that matches none of them
 * is an `io_error`.
 */
const patterns: readonly (readonly [RegExp, StoreFailureCode])[] = [
  [/LEVEL_LOCKED|already held by process/, "locked"],
  [/No space left on device|ENOSPC|Disk quota exceeded|EDQUOT|File too large/, "disk_full"],
  [/Read-only file system|EROFS/, "read_only"],
  [/Permission denied|EACCES|EPERM|Operation not permitted/, "no_permission"],
  [/LEVEL_CORRUPTION|Corruption:|does not exist \(create_if_missing is false\)/, "corrupt"],
  [/LEVEL_DATABASE_NOT_OPEN|LEVEL_ITERATOR_NOT_OPEN|LEVEL_BATCH_NOT_OPEN/, "closed"],
];

/**
 * Returns the codes and messages of an error and of its causes. The causes matter, because
 * abstract-level wraps the errors of LevelDB's binding.
 */
function describe(error: unknown): string {
  const parts: string[] = [];
  for (let current = error, depth = 0; current instanceof Error && depth < 4; depth++) {
    const code = "code" in current && typeof current.code === "string" ? `${current.code}: ` : "";
    parts.push(code + current.message);
    current = current.cause;
  }
  return parts.length > 0 ? parts.join("; ") : String(error);
}
