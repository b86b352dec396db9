import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import type { ChainedBatch } from "classic-level";
import type { KeyRange } from "./database.ts";
import type { Level } from "./level.ts";
import { LogSpace, newestLogIn } from "./log-space.ts";
import type { StateReader } from "./state-reader.ts";
import { BatchRows } from "./write-buffer.ts";

/** The state of the database that its writes share with its reads. */
export interface LevelHealth {
  /** Throws the error that has stopped the database, if there is one. */
  checkUsable(): void;
  /** Stops the database, and returns the error that has stopped it. */
  poison(doing: string, error: unknown): Error;
}

const flushPollMs = 1;

/**
 * Runs the operations that can write to LevelDB's buffer or begin its flush, one at a time and in
 * the order of the calls. level-moment.ts says what depends on that. Each caller waits for its
 * write, so the queue is no longer than the number of writers.
 */
export class LevelWrites {
  /** Approximate size of all writes so far in LevelDB's log. */
  writtenBytes = 0;
  readonly #level: Level;
  readonly #health: LevelHealth;
  readonly #reader: StateReader | null;
  readonly #logSpace: LogSpace | null;
  readonly #waiting: (() => void)[] = [];
  #isBusy = false;
  /**
   * An unused key above the range of each running `compact`. Every write deletes these keys, so
   * that no buffer fits between two inputs of a compaction. LevelDB would put its table into the
   * level of the output, and abort the process when the two overlap.
   */
  readonly #anchors = new Set<Uint8Array>();
  #compactions = 0;

  /** @param reader learns the rows of each write */
  constructor(level: Level, health: LevelHealth, reader: StateReader | null) {
    this.#level = level;
    this.#health = health;
    this.#reader = reader;
    // Zeros would hide from `reader` that the log grows. No client waits for such a database.
    this.#logSpace =
      reader === null ? new LogSpace(level.location, () => this.#compactions === 0) : null;
  }

  /** Returns an empty list for the rows of a write, or null if no reader needs them. */
  newRows(): BatchRows | null {
    return this.#reader === null ? null : new BatchRows();
  }

  /**
   * Writes a batch. Rejects if the database has failed before or meanwhile.
   *
   * @param rows from `newRows`, with all rows of the batch
   * @param bytes approximate size of the write in LevelDB's log
   */
  write(
    batch: ChainedBatch<Level, Uint8Array, Uint8Array>,
    rows: BatchRows | null,
    sync: boolean,
    bytes: number,
  ): Promise<void> {
    return this.#run(() => {
      for (const anchor of this.#anchors) {
        batch.del(anchor);
      }
      // An anchor need not be among the rows, because it is missing in every table, too.
      return rows === null || this.#reader === null
        ? batch.write({ sync })
        : this.#reader.track(rows, () => batch.write({ sync }));
    }, bytes);
  }

  /** Deletes keys in one write of upkeep. Rejects like `write`. */
  async delete(keys: readonly Uint8Array[], sync: boolean): Promise<void> {
    const batch = this.newBatch();
    const rows = this.newRows();
    for (const key of keys) {
      batch.del(key);
      rows?.add(key, null);
    }
    await this.write(batch, rows, sync, 0);
  }

  /** Returns an empty batch of the binding. Throws if the database has failed or is closed. */
  newBatch(): ChainedBatch<Level, Uint8Array, Uint8Array> {
    this.#health.checkUsable();
    try {
      return this.#level.batch();
    } catch (error) {
      throw this.#health.poison("writing to", error);
    }
  }

  async #run(write: () => Promise<void>, bytes: number): Promise<void> {
    if (this.#isBusy) {
      await new Promise<void>((resolve) => this.#waiting.push(resolve));
    }
    this.#isBusy = true;
    try {
      this.#health.checkUsable();
      await write();
      if (bytes > 0) {
        this.writtenBytes += bytes;
        this.#logSpace?.wrote(bytes);
      }
    } catch (error) {
      throw this.#health.poison("writing to", error);
    } finally {
      const next = this.#waiting.shift();
      this.#isBusy = next !== undefined;
      next?.();
    }
    this.#health.checkUsable();
  }

  /** Resolves when the writes that were called before have ended. Never rejects. */
  idle(): Promise<void> {
    return this.#run(() => Promise.resolve(), 0).catch(() => {});
  }

  /**
   * Flushes the buffer, and compacts a range. Other writes wait only until the flush has begun,
   * which a new log file shows.
   */
  async compact({ gte, lt }: KeyRange): Promise<void> {
    const { location } = this.#level;
    let compaction = Promise.resolve();
    const anchor = unusedKeyAfter(lt);
    this.#compactions += 1;
    try {
      await this.#run(async () => {
        // An empty range has no inputs.
        if (Buffer.compare(gte, lt) < 0) {
          this.#anchors.add(anchor);
        }
        // If the files cannot be listed, other writes wait for the whole compaction.
        const before = await newestLogIn(location).catch(() => null);
        compaction = this.#level.compactRange(gte, lt);
        const ended = compaction.then(() => true);
        while (!(await Promise.race([ended, sleep(flushPollMs, false)]))) {
          if (before !== null && (await newestLogIn(location).catch(() => before)) !== before) {
            return;
          }
        }
      }, 0);
      await compaction;
    } catch (error) {
      throw this.#health.poison("writing to", error);
    } finally {
      this.#anchors.delete(anchor);
      this.#compactions -= 1;
    }
    this.#health.checkUsable();
  }
}

/** Returns a key close above `key`. It has 128 random bits, so no record has it. */
export function unusedKeyAfter(key: Uint8Array): Uint8Array {
  return Buffer.concat([key, Buffer.alloc(8), randomBytes(16)]);
}
