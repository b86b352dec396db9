/** The effect of a write on the length of a row: it `replaces` the content, or `adds` to it. */
export interface RowGrowth {
  readonly row: string;
  readonly type: "replaces" | "adds";
  readonly bytes: number;
}

interface PendingRow {
  writes: number;
  addedBytes: number;
  /** Number of writes that replace the content, by their length in whole steps. */
  readonly replacements: Map<number, number>;
}

/** Precision of the length of replacements. */
const growthStepBytes = 1024;
/** Length below which a replacement is not worth recording. */
export const replacementBytesMin: number = 4 * growthStepBytes;

/** Tracks how long rows can become through writes that a leader has accepted, but not applied. */
export class PendingGrowth {
  readonly #rows = new Map<string, PendingRow>();

  get isEmpty(): boolean {
    return this.#rows.size === 0;
  }

  /** Returns the length that a row of `storedBytes` can reach, in any order of the writes. */
  lengthOf(row: string, storedBytes: number): number {
    const pending = this.#rows.get(row);
    return pending === undefined
      ? storedBytes
      : Math.max(storedBytes, ...pending.replacements.keys()) + pending.addedBytes;
  }

  add(growth: RowGrowth): void {
    this.#count(growth, 1);
  }

  remove(growth: RowGrowth): void {
    this.#count(growth, -1);
  }

  #count({ row, type, bytes }: RowGrowth, by: 1 | -1): void {
    const pending = this.#rows.get(row) ?? newRow();
    pending.writes += by;
    if (pending.writes === 0) {
      this.#rows.delete(row);
      return;
    }
    this.#rows.set(row, pending);
    if (type === "adds") {
      pending.addedBytes += by * bytes;
      return;
    }
    const length = bytes - (bytes % growthStepBytes);
    const count = (pending.replacements.get(length) ?? 0) + by;
    if (count === 0) {
      pending.replacements.delete(length);
    } else {
      pending.replacements.set(length, count);
    }
  }
}

function newRow(): PendingRow {
  return { writes: 0, addedBytes: 0, replacements: new Map() };
}
