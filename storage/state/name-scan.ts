import type { Database, DatabaseIterator, KeyRange } from "../disk/database.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import { statePrefixBytes } from "../disk/keys.ts";
import { lengthOfRow, type Overlay, type OverlayRow } from "./overlay.ts";
import { keyInTable, stateRowId } from "./state-scan.ts";

/**
 * Like `StateScan`, for the keys alone. It returns them as names: strings with one character per
 * byte, which sort like the bytes. The caller must close it.
 */
export class NameScan {
  readonly #iterator: DatabaseIterator;
  readonly #overlay: readonly OverlayRow[];
  #overlayIndex = 0;
  #isDone = false;

  /** `range` must lie within one table. */
  constructor(database: Database, overlay: Overlay, range: KeyRange) {
    const namesAfter = range.gte.subarray(0, statePrefixBytes + 1);
    this.#iterator = database.iterate(range, { keysOnly: true, namesAfter });
    this.#overlay = overlay.range(stateRowId(range.gte), stateRowId(range.lt));
  }

  /** Returns about `count` of the next names. An empty result means the end of the scan. */
  async next(count: number): Promise<readonly string[]> {
    while (!this.#isDone) {
      const stored =
        (await this.#iterator.nextNames?.(count)) ??
        (await this.#iterator.next(count)).map(([key]) => latin1Of(keyInTable(key)));
      this.#isDone = stored.length === 0;
      const names = this.#overlayIndex < this.#overlay.length ? this.#merge(stored) : stored;
      if (names.length > 0) {
        return names;
      }
    }
    return [];
  }

  close(): Promise<void> {
    return this.#iterator.close();
  }

  #merge(stored: readonly string[]): readonly string[] {
    const names: string[] = [];
    let changed = this.#overlay[this.#overlayIndex]?.id.slice(1);
    const takeChanged = (name: string): void => {
      const row = this.#overlay[this.#overlayIndex];
      if (row !== undefined && lengthOfRow(row) > 0) {
        names.push(name);
      }
      this.#overlayIndex += 1;
      changed = this.#overlay[this.#overlayIndex]?.id.slice(1);
    };
    for (const name of stored) {
      while (changed !== undefined && changed < name) {
        takeChanged(changed);
      }
      if (changed === name) {
        takeChanged(name);
      } else {
        names.push(name);
      }
    }
    while (this.#isDone && changed !== undefined) {
      takeChanged(changed);
    }
    return names;
  }
}
