import { closeSync, constants, openSync, writeSync } from "node:fs";
import { readdir } from "node:fs/promises";
import { join } from "node:path";

/** Number of writes after which the directory is searched for a new log file. */
const writesPerSearch = 64;
/** The bytes that are appended to a log at a time. */
const zeros = new Uint8Array(256 * 1024);
/** More zeros are appended when fewer than these are left. */
const spareBytesMin = 64 * 1024;
/**
 * Maximum average size of the writes for which zeros are appended. The sync of a larger write
 * mostly transfers data, and the zeros would double that work.
 */
const averageBytesMax = 16 * 1024;
/** Weight of the newest write in the average. */
const newestShare = 1 / 8;

/**
 * Keeps zeros ahead of the position at which LevelDB writes its log.
 *
 * A sync of a growing file must also write its new size and the places of its new blocks. A sync
 * that only overwrites blocks takes half as long. LevelDB writes at positions that it counts
 * itself, so it overwrites the zeros. It ignores zeros at the end of a log. With one connection,
 * three nodes write 1.12 times as much (median of nine alternating rounds).
 *
 * The zeros never replace data, because they are appended to the file while no write is in
 * progress.
 */
export class LogSpace {
  readonly #directory: string;
  readonly #isIdle: () => boolean;
  #writes = 0;
  /** Name of the newest log, or null if none was found yet. */
  #log: string | null = null;
  /** Estimated number of zeros that LevelDB has not overwritten yet. */
  #spareBytes = 0;
  #averageBytes = 0;

  /**
   * Creates the helper of one database.
   *
   * @param isIdle returns whether LevelDB does nothing that could change its log
   */
  constructor(directory: string, isIdle: () => boolean) {
    this.#directory = directory;
    this.#isIdle = isIdle;
  }

  /**
   * Call after each write and before the next, with its size. Never fails: without the additional
   * space, LevelDB is only slower.
   */
  wrote(bytes: number): void {
    this.#writes += 1;
    this.#spareBytes = Math.max(0, this.#spareBytes - bytes);
    this.#averageBytes += newestShare * (bytes - this.#averageBytes);
    const isWanted = this.#averageBytes <= averageBytesMax && this.#spareBytes < spareBytesMin;
    // Append only between writes, because some network file systems do not append atomically.
    if (isWanted && this.#isIdle()) {
      this.#extend();
    }
    if (this.#writes % writesPerSearch === 1) {
      this.#findNewestLog().catch(() => {});
    }
  }

  async #findNewestLog(): Promise<void> {
    const newest = await newestLogIn(this.#directory);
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

/** Resolves to the names of the log files of a store, the oldest first. */
export async function logsIn(store: string): Promise<readonly string[]> {
  const logs = (await readdir(store)).filter((name) => /^\d+\.log$/.test(name));
  return logs.sort((a, b) => Number.parseInt(a, 10) - Number.parseInt(b, 10));
}

/** Resolves to the name of the log file to which LevelDB writes, or null. */
export async function newestLogIn(store: string): Promise<string | null> {
  return (await logsIn(store)).at(-1) ?? null;
}
