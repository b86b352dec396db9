import type { Iterator } from "classic-level";
import { assert } from "../../cluster/assert.ts";
import type { DatabaseIterator, DatabasePair, IterateOptions, KeyRange } from "./database.ts";
import type { Level } from "./level.ts";
import { atThisMoment } from "./level-moment.ts";
import type { LevelHealth } from "./level-writes.ts";
import { reportNativeGarbage } from "./native-garbage.ts";

/*
 * If LevelDB cannot open a table or read a block, its iterator skips it and goes on. Keys are then
 * missing, and deleted or replaced records reappear. The iterator keeps the error, but the binding
 * looks at it only in a step that reaches the end of the range. So each step is followed by one
 * beyond the range, and the next one seeks its place again.
 */

/** Maximum bytes in one step of an iterator. Larger steps need fewer trips to the thread pool. */
const stepBytesMax = 1024 * 1024;
/** Memory that the binding reserves for each row that a step asks for. */
const rowSlotBytes = 64;
const noBytes = new Uint8Array(0);

/** LevelDB's own iterator, for the log. A step that has met an error stops the database. */
export class LevelIterator implements DatabaseIterator {
  isOpen = true;
  readonly #iterator: Iterator<Level, Uint8Array, Uint8Array | undefined>;
  readonly #health: LevelHealth;
  readonly #range: KeyRange;
  readonly #isReverse: boolean;
  /** The end of the part that is being read, and its last key so far. */
  #lt: Uint8Array;
  #last: Uint8Array | null = null;
  #hasEnded = false;
  /** After a failed step, the position is unknown. */
  #error: Error | null = null;
  #step: Promise<unknown> | null = null;
  /** Maximum size of the binding's copy of the last rows. `close` does not free this copy. */
  #copiedBytes = 0;

  constructor(level: Level, health: LevelHealth, range: KeyRange, options: IterateOptions) {
    const { reverse = false, keysOnly = false } = options;
    const { gte, lt } = range;
    const settings = { gte, lt, reverse, values: !keysOnly, highWaterMarkBytes: stepBytesMax };
    this.#iterator = atThisMoment(level, (snapshot) => level.iterator({ ...settings, snapshot }));
    this.#health = health;
    this.#range = range;
    this.#isReverse = reverse;
    this.#lt = lt;
  }

  seek({ gte, lt }: KeyRange): void {
    assert(!this.#isReverse, "only an ascending iterator seeks");
    this.#iterator.seek(gte);
    this.#lt = lt;
    this.#last = null;
    this.#hasEnded = false;
  }

  next(count: number): Promise<readonly DatabasePair[]> {
    const step = this.#read(count).catch((error: unknown) => {
      this.#error = this.#health.poison("reading from", error);
      throw this.#error;
    });
    this.#step = step;
    return step;
  }

  async close(): Promise<void> {
    await Promise.allSettled([this.#step]);
    await this.#iterator.close();
    reportNativeGarbage(this.#copiedBytes);
    this.#copiedBytes = 0;
    this.isOpen = false;
  }

  async #read(count: number): Promise<readonly DatabasePair[]> {
    if (this.#error !== null) {
      throw this.#error;
    }
    if (this.#hasEnded) {
      return [];
    }
    if (this.#last !== null) {
      // That key exists, so the seek need not pass deleted ones.
      this.#iterator.seek(this.#last);
      await this.#iterator.nextv(1);
    }
    const rows = await this.#iterator.nextv(count);
    // An empty step has reached the end. In an empty database, this seek would abort the process.
    if (rows.length > 0) {
      this.#iterator.seek(this.#range.lt);
      await this.#iterator.nextv(1);
    }
    const pairs = rows
      .filter(([key]) => Buffer.compare(key, this.#lt) < 0)
      .map(([key, value = noBytes]) => [key, value] as const);
    const bytes = pairs.reduce((sum, [key, value]) => sum + key.length + value.length, 0);
    this.#copiedBytes = Math.max(this.#copiedBytes, bytes + count * rowSlotBytes);
    // The caller may change the key.
    this.#last = new Uint8Array(pairs.at(-1)?.[0] ?? noBytes);
    this.#hasEnded = pairs.length === 0;
    return pairs;
  }
}
