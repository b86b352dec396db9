import { sealBytes } from "../disk/checksum.ts";
import type { Database, DatabaseIterator, HeadPair, IterateOptions } from "../disk/database.ts";
import { statePrefixBytes } from "../disk/keys.ts";
import { openRow } from "../disk/sealed-row.ts";
import type { StateDigest } from "../disk/digest.ts";
import { lengthOfRow, type OverlayRow } from "./overlay.ts";

/** One row of a state table. */
export interface StateRow {
  readonly key: Uint8Array;
  /** Content of the row, without its seal. */
  readonly body: Uint8Array;
  /** The length of the value, if a scan with `headsOnly` has left it out of `body`. */
  readonly tailBytes?: number;
}

/**
 * Reads the rows of one table in key order, as they were at one moment. Rows of the overlay replace
 * rows of the database. The caller must close the scan.
 */
export class StateScan {
  readonly #database: Database;
  readonly #iterator: DatabaseIterator;
  readonly #overlay: readonly OverlayRow[];
  readonly #digest: StateDigest | null;
  readonly #needsValue: IterateOptions["needsValue"];
  readonly #isReverse: boolean;
  #overlayIndex = 0;
  #isDone = false;

  /**
   * The iterator and the list of overlay rows must be created in one synchronous step, so that they
   * show the same moment. Each row that the scan returns is added to `digest`. Rows that
   * `needsValue` refuses get an empty body. `isReverse` must match the iterator.
   */
  constructor(
    database: Database,
    iterator: DatabaseIterator,
    overlay: readonly OverlayRow[],
    digest: StateDigest | null = null,
    needsValue?: IterateOptions["needsValue"],
    isReverse = false,
  ) {
    this.#database = database;
    this.#isReverse = isReverse;
    this.#needsValue = needsValue;
    this.#digest = digest;
    this.#iterator = iterator;
    this.#overlay = isReverse ? overlay.toReversed() : overlay;
  }

  /** Returns about `count` of the next rows. An empty result means the end of the scan. */
  async next(count: number): Promise<readonly StateRow[]> {
    while (!this.#isDone) {
      const pairs = await this.#iterator.next(count);
      this.#isDone = pairs.length === 0;
      const rows = this.#merge(pairs);
      if (rows.length > 0) {
        return rows;
      }
    }
    return [];
  }

  async close(): Promise<void> {
    this.#isDone = true;
    await this.#iterator.close();
  }

  #merge(pairs: readonly HeadPair[]): readonly StateRow[] {
    const rows: StateRow[] = [];
    for (const { 0: key, 1: record, tailBytes } of pairs) {
      if (this.#overlayIndex < this.#overlay.length) {
        const id = stateRowId(key);
        this.#takeOverlay(rows, (row) => (this.#isReverse ? row.id > id : row.id < id));
        const same = this.#overlay[this.#overlayIndex];
        if (same?.id === id) {
          this.#overlayIndex += 1;
          this.#pushChanged(rows, same);
          continue;
        }
      }
      if (tailBytes === undefined) {
        this.#push(rows, key, record);
      } else {
        rows.push({ key: keyInTable(key), body: record.subarray(0, -sealBytes), tailBytes });
      }
    }
    if (this.#isDone) {
      this.#takeOverlay(rows, () => true);
    }
    return rows;
  }

  #takeOverlay(rows: StateRow[], wanted: (row: OverlayRow) => boolean): void {
    for (;;) {
      const row = this.#overlay[this.#overlayIndex];
      if (row === undefined || !wanted(row)) {
        return;
      }
      this.#overlayIndex += 1;
      this.#pushChanged(rows, row);
    }
  }

  /** Does not join a large record that the caller ignores. */
  #pushChanged(rows: StateRow[], row: OverlayRow): void {
    const isIgnored = lengthOfRow(row) > 0 && this.#needsValue?.(row.key) === false;
    this.#push(rows, row.key, isIgnored ? new Uint8Array(0) : row.record);
  }

  #push(rows: StateRow[], key: Uint8Array, record: Uint8Array | null): void {
    if (record !== null && this.#needsValue?.(key) === false) {
      rows.push({ key: keyInTable(key), body: record.subarray(0, 0) });
    } else if (record !== null) {
      rows.push({ key: keyInTable(key), body: openRow(this.#database, key, record) });
      this.#digest?.add(record);
    }
  }
}

/** Returns the part of a state key that follows its table. */
export function keyInTable(key: Uint8Array): Uint8Array {
  return key.subarray(statePrefixBytes + 1);
}

/**
 * Returns table and key of a state key as a string with one character per byte. Such strings sort
 * like the bytes.
 */
export function stateRowId(key: Uint8Array): string {
  const buffer = Buffer.isBuffer(key)
    ? key
    : Buffer.from(key.buffer, key.byteOffset, key.byteLength);
  return buffer.toString("latin1", statePrefixBytes);
}
