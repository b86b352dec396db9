/**
 * The names of chains, segments and scheduled backups. They count as folders even if they are
 * links. A link of another name, such as `latest`, would make retention see one backup twice.
 */
export const ownFolder = /^(changes-[\w-]+-\d+|\d{9}|\d{8}T\d{6}Z-.+-\d+)$/;

/** The names in a target, in no particular order. */
export interface TargetListing {
  readonly files: readonly string[];
  readonly folders: readonly string[];
  /** Whether further names follow these. */
  readonly isCut?: boolean;
}

/** The bytes of a file from `start` up to `end`, which is not included. It is not empty. */
export interface FilePart {
  readonly start: number;
  readonly end: number;
}

/**
 * A place for the files of one backup, or for folders with one backup each. Methods throw
 * `BackupError`, or the reason of their signal.
 */
export interface Target {
  /** The path or the address, for messages. It has no credentials. */
  readonly name: string;
  /** Returns the target for a folder in this one. The folder need not exist. */
  below(folder: string): Target;
  /** Returns the target that has this one as a folder, or null for a whole bucket. */
  above(): Target | null;
  /**
   * Returns null if the target does not exist. With `after`, it may leave out the names up to that
   * one, and all but the next thousand.
   */
  list(signal?: AbortSignal, after?: string): Promise<TargetListing | null>;
  /** Throws the code `missing` if there is no such file. */
  read(file: string, signal?: AbortSignal, part?: FilePart): AsyncIterable<Uint8Array>;
  /** Returns the size of a file. Throws like `read`. */
  sizeOf(file: string, signal?: AbortSignal): Promise<number>;
  /** Stores a new file durably. An error of `chunks` is passed on as it is. */
  write(file: string, chunks: AsyncIterable<Uint8Array>, signal?: AbortSignal): Promise<void>;
  /**
   * Stores a small file durably and in one step. Throws the code `exists` instead of replacing a
   * file. After any error but `unknown`, the file is not stored. Resolves to false if the target
   * cannot keep a simultaneous call from replacing the file.
   */
  publish(file: string, content: Uint8Array): Promise<boolean>;
  /** Stores a small file durably and in one step, in place of one that exists. */
  replace(file: string, content: Uint8Array, signal?: AbortSignal): Promise<void>;
  /** Deletes a file durably, if it exists. */
  remove(file: string, signal?: AbortSignal): Promise<void>;
  /** Whether this is a symbolic link in place of a chain, a segment or a scheduled backup. */
  isLink?(): Promise<boolean>;
  /** Deletes the target itself if it is empty, or such a link. */
  prune(): Promise<void>;
}

/** Returns the path or the address of a file, for messages. */
export function pathOf(target: Target, file: string): string {
  return `${target.name.replace(/\/$/, "")}/${file}`;
}

/** Returns the same target, which calls `onRead` for each request that only reads. */
export function watchReads(target: Target, onRead: () => void): Target {
  const noted = <T>(result: T): T => {
    onRead();
    return result;
  };
  return {
    name: target.name,
    below: (folder) => watchReads(target.below(folder), onRead),
    above: () => target.above(),
    list: (...words) => noted(target.list(...words)),
    read: (...words) => noted(target.read(...words)),
    sizeOf: (...words) => noted(target.sizeOf(...words)),
    write: (...words) => target.write(...words),
    publish: (...words) => target.publish(...words),
    replace: (...words) => target.replace(...words),
    remove: (...words) => target.remove(...words),
    prune: () => target.prune(),
  };
}

/** Returns why a target cannot have chains of segments, as the end of a sentence, or null. */
export function unfitForChains(text: string): string | null {
  return /^s3:\/\/[^/]+--xa?-s3(\/|$)/i.test(text)
    ? "is in a directory bucket, which does not list names in order. Continuous backup needs a general purpose bucket"
    : null;
}
