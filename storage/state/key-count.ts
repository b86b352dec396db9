import { assert } from "../../cluster/assert.ts";
import type { Database } from "../disk/database.ts";
import { chunksTable, stateRange, userKeysTable } from "../disk/keys.ts";
import { lengthOfRow, type Overlay } from "./overlay.ts";
import { stateRowId } from "./state-scan.ts";

/** The keys of a shard. */
export interface KeyTotals {
  readonly keys: number;
  /** Size of their rows and of the chunks of large values, before compression. */
  readonly bytes: number;
}

/** The tables that count, in ascending order. */
const tables: readonly number[] = [userKeysTable, chunksTable];
const afterAllRows = "\uffff";
/** Number of rows in one read. It occupies a thread of the pool that also writes the log. */
const rowsPerRead = 512;
const readsPerStep = 8;

/**
 * Counts the keys of a state. It reads each row once, in steps, and follows the changes of the rows
 * that it has passed. It is only in memory, and holds no iterator between two steps.
 */
export class KeyCount {
  readonly #database: Database;
  readonly #prefix: Uint8Array;
  readonly #overlay: Overlay;
  #keys = 0;
  #bytes = 0;
  /** The rows before this id are counted. */
  #next = String.fromCharCode(userKeysTable);
  /** Changes of later rows during a step, which does not see them. Null between steps. */
  #missed: (readonly [id: string, before: number, after: number])[] | null = null;

  constructor(database: Database, prefix: Uint8Array, overlay: Overlay) {
    this.#database = database;
    this.#prefix = prefix;
    this.#overlay = overlay;
  }

  /** Null until all rows are counted. */
  get totals(): KeyTotals | null {
    return this.#next === afterAllRows ? { keys: this.#keys, bytes: this.#bytes } : null;
  }

  /** Must be called for each change, with the lengths of the record. A missing row has 0. */
  changed(id: string, before: number, after: number): void {
    if (before === after || !tables.includes(id.charCodeAt(0))) {
      return;
    }
    if (id < this.#next) {
      this.#add(id, before, after);
    } else {
      this.#missed?.push([id, before, after]);
    }
  }

  /** Counts more rows. Resolves to whether their table has more. Steps must not overlap. */
  async step(): Promise<boolean> {
    assert(this.#missed === null && this.totals === null, "a count has no step to take");
    this.#missed = [];
    try {
      const { lengths, next } = await this.#read();
      for (const [id, length] of lengths) {
        this.#add(id, 0, id < next ? length : 0);
      }
      this.#missed.filter(([id]) => id < next).forEach((change) => this.#add(...change));
      this.#next = next;
      return next.length > 1;
    } finally {
      this.#missed = null;
    }
  }

  /** Returns the lengths of the rows up to `next` and of some later ones, as they are now. */
  async #read(): Promise<{ lengths: ReadonlyMap<string, number>; next: string }> {
    const table = this.#next.charCodeAt(0);
    const range = stateRange(this.#prefix, table, Buffer.from(this.#next.slice(1), "latin1"), null);
    const unwritten = this.#overlay.range(this.#next, stateRowId(range.lt));
    const lengths = new Map(unwritten.map((row) => [row.id, lengthOfRow(row)]));
    const iterator = this.#database.iterate(range, { needsValue: () => false });
    try {
      let id = "";
      for (let reads = 0; reads < readsPerStep; reads += 1) {
        const pairs = await iterator.next(rowsPerRead);
        if (pairs.length === 0) {
          const later = tables.find((each) => each > table);
          return { lengths, next: later === undefined ? afterAllRows : String.fromCharCode(later) };
        }
        for (const pair of pairs) {
          id = stateRowId(pair[0]);
          lengths.set(id, lengths.get(id) ?? iterator.lengthOf?.(pair) ?? pair[1].length);
        }
      }
      return { lengths, next: `${id}\0` };
    } finally {
      await iterator.close();
    }
  }

  #add(id: string, before: number, after: number): void {
    const rows = Math.sign(after) - Math.sign(before);
    this.#keys += id.charCodeAt(0) === userKeysTable ? rows : 0;
    this.#bytes += rows * id.length + after - before;
  }
}
