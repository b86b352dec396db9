import type { Iterator, Snapshot } from "classic-level";
import type { KeyRange } from "./database.ts";
import type { Level } from "./level.ts";
import { reportNativeGarbage } from "./native-garbage.ts";

/*
 * If LevelDB cannot open a table or read a block, its iterator skips it and goes on. Keys are then
 * missing, and deleted or replaced records reappear. The iterator keeps the error, but the binding
 * looks at it only in a step that reaches the end of the range or the iterator's limit.
 *
 * So after any other step, `confirm` seeks out of the range and takes one more step. That seek goes
 * to the last key of the database (in reverse, to the first), and blocks the event loop while it
 * passes the deleted keys behind it. `endKey` keeps their number at zero.
 */

/** Maximum bytes in one step of an iterator. Larger steps need fewer trips to the thread pool. */
const stepBytesMax = 1024 * 1024;
/** Memory that the binding reserves for each row that a step asks for. */
const rowSlotBytes = 64;
/** Most bytes of UTF-8 that become one character of a string. */
const characterBytesMax = 3;

/** A key encoding. Unlike `utf8`, it leaves the bytes of bounds alone. */
const textKeys = {
  name: "text-keys",
  format: "utf8",
  encode: (bound: Uint8Array): Uint8Array => bound,
  decode: (key: string): string => key,
} as const;

/** A key and its value, as bytes or as text. */
export type CursorRow<Form> = [key: Form, value: Form | undefined];

interface CursorOptions {
  readonly range: KeyRange;
  readonly reverse?: boolean | undefined;
  /** True: each value is undefined. */
  readonly keysOnly?: boolean | undefined;
  /** True: keys are decoded as UTF-8. */
  readonly asText?: boolean;
  /** The cursor has only one step, of at most so many rows. `confirm` then costs nothing. */
  readonly rowsMax?: number;
}

/**
 * One iterator of the binding. The rows of `read` may be wrong until `confirm` has resolved. Both
 * reject with the errors of the binding.
 */
export class LevelCursor<Form extends Uint8Array | string> {
  readonly #iterator: Iterator<Level, Form, Form>;
  readonly #options: CursorOptions;
  /** Whether the binding has looked for an error in the last step. */
  #isConfirmed = true;
  #hasEnded = false;
  /** Maximum size of the binding's copy of the last rows. `close` does not free this copy. */
  #copiedBytes = 0;

  /** @param snapshot from `atThisMoment` */
  constructor(level: Level, snapshot: Snapshot, options: CursorOptions) {
    const { range, reverse = false, keysOnly = false, asText = false, rowsMax } = options;
    this.#options = options;
    const settings = {
      snapshot,
      gte: range.gte as Form,
      lt: range.lt as Form,
      reverse,
      keyEncoding: (asText ? textKeys : "view") as string,
      values: !keysOnly,
      // The binding would make an empty buffer for each value that it leaves out.
      valueEncoding: keysOnly ? "utf8" : "view",
      highWaterMarkBytes: stepBytesMax,
      rowsMax,
    };
    this.#iterator = level.iterator<Form, Form>(settings);
  }

  /** Whether `read` has reached the end of the range without an error, since the last `seek`. */
  get hasEnded(): boolean {
    return this.#hasEnded;
  }

  /** Blocks the event loop while it passes the deleted keys from `key` on. */
  seek(key: Uint8Array): void {
    this.#hasEnded = false;
    this.#iterator.seek(key as Form);
  }

  /**
   * Returns at most `count` rows, and none only at the end of the range.
   *
   * @param last the last key that was read, or null to begin at the start or at the key of `seek`
   */
  async read(count: number, last: Uint8Array | null): Promise<CursorRow<Form>[]> {
    if (this.#hasEnded) {
      return [];
    }
    const rows = await this.#readAfter(count, last);
    // The binding looks for an error at the end of the range, and at `rowsMax`.
    this.#hasEnded = this.#isConfirmed && rows.length < (this.#options.rowsMax ?? Infinity);
    return rows;
  }

  async #readAfter(count: number, last: Uint8Array | null): Promise<CursorRow<Form>[]> {
    if (last === null) {
      return this.#step(this.#options.rowsMax === undefined ? count : count + 1);
    }
    // That key exists, so the seek need not pass deleted ones.
    this.seek(last);
    // A step that fails returns nothing. The failure of a single row's step loses no row.
    const rows = await this.#step(count === 1 ? 1 : count + 1);
    const first = rows[0]?.[0];
    if (first === undefined || !this.#isKey(first, last)) {
      return rows.slice(0, count);
    }
    return rows.length > 1 ? rows.slice(1) : this.#step(count);
  }

  /** Rejects if LevelDB has met an error in any step so far. Loses the position. */
  async confirm(): Promise<void> {
    if (!this.#isConfirmed) {
      this.seek(this.#options.range.lt);
      await this.#step(1);
    }
  }

  async close(): Promise<void> {
    await this.#iterator.close();
    reportNativeGarbage(this.#copiedBytes);
    this.#copiedBytes = 0;
  }

  async #step(count: number): Promise<CursorRow<Form>[]> {
    // A step rejects only where the binding has looked.
    this.#isConfirmed = true;
    const rows = await this.#iterator.nextv(count);
    const length = rows.reduce((sum, [key, value]) => sum + key.length + (value?.length ?? 0), 0);
    const bytesMax = this.#options.asText === true ? characterBytesMax * length : length;
    this.#isConfirmed = rows.length < count && bytesMax <= stepBytesMax;
    this.#copiedBytes = Math.max(this.#copiedBytes, bytesMax + count * rowSlotBytes);
    return rows;
  }

  #isKey(key: Uint8Array | string, bytes: Uint8Array): boolean {
    return typeof key === "string"
      ? key === Buffer.from(bytes).toString()
      : Buffer.compare(key, bytes) === 0;
  }
}
