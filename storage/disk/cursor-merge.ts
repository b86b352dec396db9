import { compareParts } from "./key-ranges.ts";
import type { SourceCursor, ScanRest } from "./row-sources.ts";

/** Visits the keys of several cursors in order. Of equal keys, the earliest cursor's counts. */
export class CursorMerge {
  readonly #given: readonly SourceCursor[];
  /** The cursors that have not ended, in the order of their keys, and then of `#given`. */
  readonly #sorted: SourceCursor[] = [];
  readonly #sign: number;
  /** Number of bytes with which all keys of the range begin. */
  readonly #shared: number;
  #last: SourceCursor | undefined;

  constructor(cursors: readonly SourceCursor[], { gte, lt, isReverse }: ScanRest) {
    const differs = gte.findIndex((byte, at) => byte !== lt[at]);
    this.#shared = differs === -1 ? gte.length : differs;
    this.#sign = isReverse ? -1 : 1;
    this.#given = cursors;
    for (const cursor of cursors) {
      this.#sorted.unshift(cursor);
      this.#advance(0, cursor);
    }
  }

  /** Returns the cursor that is at the next key, which may be a deletion. */
  next(): SourceCursor | undefined {
    const last = this.#last;
    if (last !== undefined) {
      for (let older = this.#sorted[1]; older && !this.#compare(last, older);) {
        this.#advance(1, older);
        older = this.#sorted[1];
      }
      this.#advance(0, last);
    }
    return (this.#last = this.#sorted[0]);
  }

  /** Moves the cursor at a place to its next key, and then to its new place. */
  #advance(from: number, cursor: SourceCursor): void {
    const sorted = this.#sorted;
    if (!cursor.next()) {
      sorted.splice(from, 1);
      return;
    }
    let place = from;
    for (let other = sorted[place + 1]; other && this.#precedes(other, cursor);) {
      sorted[place++] = other;
      other = sorted[place + 1];
    }
    sorted[place] = cursor;
  }

  #precedes(one: SourceCursor, other: SourceCursor): boolean {
    return (this.#compare(one, other) || this.#given.indexOf(one) - this.#given.indexOf(other)) < 0;
  }

  #compare({ keyIn, keyAt, keyEnd }: SourceCursor, other: SourceCursor): number {
    const otherAt = other.keyAt + this.#shared;
    return (
      this.#sign *
      compareParts(keyIn, keyAt + this.#shared, keyEnd, other.keyIn, otherAt, other.keyEnd)
    );
  }
}
