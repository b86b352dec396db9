import {
  type BigIntStats,
  closeSync,
  fstatSync,
  openSync,
  readFileSync,
  readSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { dirname } from "node:path";
import { codeOf } from "../../cluster/errors.ts";

/** The first bytes of a log or a manifest are a checksum, which stays once it is written. */
const headBytes = 4;

/** Returns null if nothing is at the path. Throws other errors, which say nothing about that. */
export function statusOf(path: string): BigIntStats | null {
  try {
    return statSync(path, { bigint: true });
  } catch (error) {
    if (/^(ENOENT|ENOTDIR|ESTALE)$/.test(codeOf(error))) {
      return null;
    }
    throw error;
  }
}

/** Returns whether a path still leads to the file or folder that had this status. */
export function isAt(path: string, before: BigIntStats | null): boolean {
  const now = statusOf(path);
  return now !== null && now.ino === before?.ino && now.dev === before.dev;
}

/** A file that stays open, so that its content outlives its name. */
export class PinnedFile {
  readonly #path: string;
  readonly #descriptor: number;
  readonly #status: BigIntStats;
  readonly #folder: BigIntStats | null;
  #head = 0;

  constructor(path: string) {
    this.#path = path;
    this.#folder = statusOf(dirname(path));
    this.#descriptor = openSync(path, "r");
    this.#status = fstatSync(this.#descriptor, { bigint: true });
  }

  get isInPlace(): boolean {
    return isAt(this.#path, this.#status);
  }

  /** Whether the file has a name somewhere, but its folder has left its place. */
  get isMovedWithFolder(): boolean {
    return !this.#hasFolder && fstatSync(this.#descriptor).nlink > 0;
  }

  get #hasFolder(): boolean {
    return isAt(dirname(this.#path), this.#folder);
  }

  /** Returns whether a file that only grows was emptied or overwritten. */
  wasEmptied(): boolean {
    const bytes = Buffer.alloc(headBytes);
    const hasHead = readSync(this.#descriptor, bytes, 0, headBytes, 0) === headBytes;
    const head = hasHead ? bytes.readUInt32LE() : 0;
    this.#head ||= head;
    // LevelDB goes on behind a hole. That also shows if no earlier call has seen the head.
    const hasHole = hasHead && head === 0 && this.#path.endsWith(".log");
    return hasHole || head !== this.#head;
  }

  /** Writes the content to the path, unless another folder has taken the place of its own. */
  putBack(): void {
    if (this.#hasFolder && !this.isInPlace) {
      this.#copy("w");
    }
  }

  /** Writes the content to the path, unless a file is there. */
  putBackIfMissing(): void {
    if (statusOf(this.#path) === null) {
      this.#copy("wx");
    }
  }

  #copy(flag: string): void {
    writeFileSync(this.#path, readFileSync(this.#descriptor), { flag, flush: true });
  }

  close(): void {
    closeSync(this.#descriptor);
  }
}
