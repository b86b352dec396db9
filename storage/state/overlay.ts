import { assert } from "../../cluster/assert.ts";
import { sealBytes } from "../disk/checksum.ts";
import type { SplitRecord } from "../disk/database.ts";
import type { StateRecords } from "../log/database-state-batch.ts";

/** A changed row that is not in the database yet. */
export interface OverlayRow {
  /** Table and key as a string with one character per byte. Such strings sort like the bytes. */
  readonly id: string;
  /** Key in the database. */
  readonly key: Uint8Array;
  /** The sealed record, or null for a deleted row. */
  readonly record: Uint8Array | null;
}

/** A row whose large value stays a view of the log entry that has brought it. */
export class SplitRow implements OverlayRow, SplitRecord {
  readonly id: string;
  readonly key: Uint8Array;
  readonly rest: Uint8Array;
  readonly tail: Uint8Array;

  constructor(id: string, key: Uint8Array, rest: Uint8Array, tail: Uint8Array) {
    this.id = id;
    this.key = key;
    this.rest = rest;
    this.tail = tail;
  }

  get length(): number {
    return this.rest.length + this.tail.length;
  }

  /** The number of bytes before the value. */
  get headBytes(): number {
    return this.rest.length - sealBytes;
  }

  /** A new copy of the whole record. */
  get record(): Uint8Array {
    const { rest, headBytes } = this;
    return Buffer.concat([rest.subarray(0, headBytes), this.tail, rest.subarray(headBytes)]);
  }
}

/** Returns the size of a row's record, or 0 if the row is deleted. */
export function lengthOfRow(row: OverlayRow): number {
  return row instanceof SplitRow ? row.length : (row.record?.length ?? 0);
}

/** Returns bytes that end with the seal of a row, without joining a large value. */
export function sealedPartOf(row: OverlayRow): Uint8Array | null {
  return row instanceof SplitRow ? row.rest : row.record;
}

/** A deleted row takes as much memory and time as a small one. */
const deletedBytes = 128;

function weightOf(row: OverlayRow): number {
  return lengthOfRow(row) || deletedBytes;
}

/**
 * Applied changes of one state that are not in the database yet. They are in two layers: the
 * current layer collects new changes, while the rows of the in-flight layer are being written to
 * disk. Reads look for a row in the current layer, then in the in-flight layer, then in the
 * database.
 */
export class Overlay {
  #current = new Map<string, OverlayRow>();
  #inFlight = new Map<string, OverlayRow>();
  #changedBytes = 0;
  /** For each change since `settle`, the row that it has replaced, or its id if there was none. */
  #replaced: (OverlayRow | string)[] = [];
  #unsettled = 0;

  /** Size of the records in the current layer, in bytes. Deleted rows count, too. */
  get changedBytes(): number {
    return this.#changedBytes;
  }

  get size(): number {
    return this.#current.size + this.#inFlight.size;
  }

  get(id: string): OverlayRow | undefined {
    return this.#current.get(id) ?? this.#inFlight.get(id);
  }

  set(row: OverlayRow): void {
    const replaced = this.#current.get(row.id);
    this.#changedBytes += weightOf(row) - (replaced === undefined ? 0 : weightOf(replaced));
    this.#current.set(row.id, row);
    this.#replaced[this.#unsettled++] = replaced ?? row.id;
  }

  /** Makes the changes so far final, so that `revert` leaves them. */
  settle(): void {
    this.#unsettled = 0;
  }

  /** Takes back the changes since `settle` or `stage`. */
  revert(): void {
    for (const replaced of this.#replaced.slice(0, this.#unsettled).reverse()) {
      if (typeof replaced === "string") {
        this.#current.delete(replaced);
      } else {
        this.#current.set(replaced.id, replaced);
      }
    }
    this.settle();
  }

  /**
   * Adds the rows of the current layer to the batch. This layer becomes the in-flight layer, and an
   * empty current layer replaces it.
   */
  stage(batch: StateRecords): void {
    assert(this.#inFlight.size === 0, "one batch is in flight at a time");
    this.#inFlight = this.#current;
    this.#current = new Map();
    this.#changedBytes = 0;
    this.#replaced = [];
    this.settle();
    for (const row of this.#inFlight.values()) {
      if (row instanceof SplitRow) {
        batch.putSplit(row.key, row.rest, { at: row.headBytes, bytes: row.tail });
      } else if (row.record === null) {
        batch.del(row.key);
      } else {
        batch.put(row.key, row.record);
      }
    }
  }

  /**
   * Empties the in-flight layer and returns its rows. Call when their batch is durable: the
   * database then has the rows.
   */
  staged(): Iterable<OverlayRow> {
    const written = this.#inFlight;
    this.#inFlight = new Map();
    return written.values();
  }

  /** Removes all rows of both layers. Call when a received state has replaced this one. */
  clear(): void {
    this.#current.clear();
    this.#changedBytes = 0;
    this.#inFlight.clear();
  }

  /** Returns the rows with `from <= id < to`, sorted by id. Includes deleted rows. */
  range(from: string, to: string): readonly OverlayRow[] {
    if (this.size === 0) {
      return [];
    }
    const found: OverlayRow[] = [];
    for (const row of this.#current.values()) {
      if (row.id >= from && row.id < to) {
        found.push(row);
      }
    }
    for (const row of this.#inFlight.values()) {
      if (row.id >= from && row.id < to && !this.#current.has(row.id)) {
        found.push(row);
      }
    }
    return found.sort((a, b) => (a.id < b.id ? -1 : 1));
  }
}
