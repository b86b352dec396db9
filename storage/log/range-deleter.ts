import type { Database, KeyRange } from "../disk/database.ts";

/**
 * Deletes unreferenced data in the background. It works in small slices, so that neither the event
 * loop nor a turn must wait for long. The deletions are not synced. If the process ends before all
 * data is deleted, the next start finds the rest.
 */
export class RangeDeleter {
  readonly #database: Database;
  readonly #waiting: KeyRange[] = [];
  #running: Promise<void> | null = null;

  constructor(database: Database) {
    this.#database = database;
  }

  /**
   * Adds a range of keys to delete. No durable record may refer to these keys, and they must never
   * be written again.
   */
  schedule(range: KeyRange): void {
    this.#waiting.push(range);
    this.#running ??= this.#run();
  }

  /** Resolves when all ranges are deleted. */
  async idle(): Promise<void> {
    await this.#running;
  }

  async #run(): Promise<void> {
    try {
      for (let next = this.#waiting[0]; next !== undefined; next = this.#waiting[0]) {
        await clearInSlices(this.#database, next);
        this.#waiting.shift();
      }
    } catch {
      // The database is closed or has failed. The host learns this from its own writes, and the
      // next start finds the data that is left.
      this.#waiting.length = 0;
    } finally {
      this.#running = null;
    }
  }
}

/** Number of keys per slice. Deleting a slice occupies LevelDB's writer for about a millisecond. */
const sliceKeys = 250;

/**
 * Deletes a range. Each slice starts after the last deleted key, so that LevelDB need not search
 * through deleted keys.
 */
async function clearInSlices(database: Database, range: KeyRange): Promise<void> {
  let gte = range.gte;
  for (;;) {
    const iterator = database.iterate({ gte, lt: range.lt }, { keysOnly: true });
    const keys = await iterator.next(sliceKeys).finally(() => iterator.close());
    const last = keys.at(-1);
    if (last === undefined) {
      return;
    }
    const end = Buffer.concat([last[0], Buffer.of(0)]);
    await database.clear({ gte, lt: end });
    gte = end;
  }
}
