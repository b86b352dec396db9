import { createHash } from "node:crypto";
import type { DataFile } from "./files/manifest.ts";
import { BackupError, damaged, hasCode } from "./targets/backup-error.ts";
import { pathOf, type Target } from "./targets/target.ts";

/** Compares data files with their checksums, a part at a time. Nothing stays open in between. */
export class GradualCheck {
  readonly #target: Target;
  #files: readonly DataFile[];
  #offset = 0;
  #hash = createHash("sha256");

  constructor(target: Target, files: readonly DataFile[]) {
    this.#target = target;
    this.#files = files;
  }

  get isOver(): boolean {
    return this.#files.length === 0;
  }

  /** Reads the next part. Resolves to the problem, if any. A failed part can be read again. */
  async advance(
    bytes: number,
    signal: AbortSignal,
    onProgress: () => void,
  ): Promise<BackupError | null> {
    const [file] = this.#files;
    if (file === undefined) {
      return null;
    }
    const [path, hash] = [pathOf(this.#target, file.name), this.#hash.copy()];
    const part = { start: this.#offset, end: Math.min(file.bytes, this.#offset + bytes) };
    try {
      for await (const chunk of this.#target.read(file.name, signal, part)) {
        hash.update(chunk);
        onProgress();
      }
    } catch (error) {
      if (!(error instanceof BackupError)) {
        throw error;
      }
      return hasCode(error, "missing") ? damaged(path, "it is missing") : error;
    }
    if (part.end < file.bytes) {
      [this.#offset, this.#hash] = [part.end, hash];
      return null;
    }
    [this.#files, this.#offset, this.#hash] = [this.#files.slice(1), 0, createHash("sha256")];
    return hash.digest("hex") === file.sha256
      ? null
      : damaged(path, "its checksum differs from the one in the manifest");
  }
}
