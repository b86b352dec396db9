import { closeSync, constants, openSync, writeSync } from "node:fs";
import { readdir } from "node:fs/promises";
import { join } from "node:path";

/** Number of writes after which the directory is searched for a new log file. */
const writesPerLook = 64;
/** The bytes that are appended to a log at a time. */
const zeros = new Uint8Array(256 * 1024);
/** Maximum size of a write that gains from the zeros. Larger ones mostly wait for their data. */
const smallBytesMax = zeros.length / 4;

/**
 * Keeps zeros ahead of the position at which LevelDB writes its log.
 *
 * Each sync of a growing file must allocate blocks and write the new size, too. A sync that only
 * overwrites blocks takes half as long. LevelDB writes at positions that it counts itself, so it
 * overwrites the zeros. It ignores zeros at the end of a log.
 *
 * The zeros are appended to the end of the file, so they never replace anything.
 */
export class LogSpace {
  readonly #directory: string;
  readonly #isIdle: () => boolean;
  #writes = 0;
  /** Name of the newest log, or null if none was found yet. */
  #log: string | null = null;
  /** Estimated number of zeros that LevelDB has not overwritten yet. */
  #spareBytes = 0;

  /**
   * Creates the helper of one database.
   *
   * @param isIdle returns whether no write is in progress
   */
  constructor(directory: string, isIdle: () => boolean) {
    this.#directory = directory;
    this.#isIdle = isIdle;
  }

  /**
   * Call after each write, with its size. Never fails: without the additional space, LevelDB is
   * only slower.
   */
  wrote(bytes: number): void {
    this.#writes += 1;
    this.#spareBytes = Math.max(0, this.#spareBytes - bytes);
    // Append only between writes, because some network file systems do not append atomically.
    if (bytes <= smallBytesMax && this.#spareBytes < smallBytesMax && this.#isIdle()) {
      this.#extend();
    }
    if (this.#writes % writesPerLook === 1) {
      this.#look().catch(() => {});
    }
  }

  async #look(): Promise<void> {
    const logs = (await readdir(this.#directory)).filter((name) => /^\d+\.log$/.test(name));
    const [newest = null] = logs.sort((a, b) => Number.parseInt(b, 10) - Number.parseInt(a, 10));
    if (newest !== this.#log) {
      this.#log = newest;
      this.#spareBytes = 0;
    }
  }

  #extend(): void {
    if (this.#log === null) {
      return;
    }
    this.#spareBytes += zeros.length;
    try {
      const file = openSync(
        join(this.#directory, this.#log),
        constants.O_WRONLY | constants.O_APPEND,
      );
      try {
        writeSync(file, zeros);
      } finally {
        closeSync(file);
      }
    } catch {
      // LevelDB has deleted the log, or the disk is full. In both cases, writes only take longer.
    }
  }
}
