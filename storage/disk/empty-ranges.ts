import type { KeyRange } from "./database.ts";
import { compareKeys, compareParts } from "./key-ranges.ts";
import type { BatchRows } from "./write-buffer.ts";

/** Where a scan may begin, and how it reports its first row. */
export interface ScanStart {
  readonly gte: Uint8Array;
  /** Takes the key of that row, or the end of the range, and the number of deletions before it. */
  readonly found: (key: Uint8Array, passed: number) => void;
}

/** A range that has had no put since it was added. It is empty once a scan has proved that. */
interface Quiet {
  readonly gte: Uint8Array;
  lt: Uint8Array;
  isEmpty: boolean;
  readonly sinceMs: number;
}

/** Number of deletions from which the start of a scan is worth remembering. */
const deletionsMin = 1000;
/** Each put is compared with all ranges, so there are few, and unused ones end. */
const rangesMax = 128;
const unusedMsMax = 60_000;

/**
 * Remembers the deleted keys at which scans begin, so that later scans need not pass them again. A
 * deletion stays in LevelDB until a compaction. If the oldest keys of a prefix keep expiring, its
 * first page would pass hundreds of thousands.
 */
export class EmptyRanges {
  /** The oldest first. */
  readonly #ranges = new Set<Quiet>();

  /** Call it in the step that takes the moment of a forward scan. */
  startOf({ gte, lt }: KeyRange): ScanStart {
    const known = this.#ranges
      .values()
      .find((it) => it.isEmpty && compareKeys(it.gte, gte) <= 0 && compareKeys(gte, it.lt) <= 0);
    if (known === undefined) {
      // The puts since this moment are not known, so only the next scan can prove a range.
      const found = (_key: Uint8Array, passed: number): void => {
        if (passed >= deletionsMin) {
          this.#add(gte, Uint8Array.from(gte)).isEmpty = true;
        }
      };
      return { gte, found };
    }
    const next = this.#add(known.gte, lt);
    const found = (key: Uint8Array): void => {
      next.lt = Uint8Array.from(compareKeys(key, next.lt) < 0 ? key : next.lt);
      next.isEmpty = true;
      // Only one of the two stays. A concurrent scan may have replaced the known one already.
      const replaces = compareKeys(next.lt, known.lt) >= 0 && this.#ranges.has(known);
      this.#ranges.delete(replaces ? known : next);
    };
    return { gte: known.lt, found };
  }

  /** Call it in the step in which a write takes effect. */
  wrote({ chunks, places }: BatchRows): void {
    for (const range of this.#ranges) {
      if (performance.now() - range.sinceMs > unusedMsMax) {
        this.#ranges.delete(range);
        continue;
      }
      chunks.forEach((bytes, row) => {
        const at = places[3 * row] ?? 0;
        const end = at + (places[3 * row + 1] ?? 0);
        const isBefore = (key: Uint8Array) => compareParts(bytes, at, end, key, 0, key.length) < 0;
        if (places[3 * row + 2] !== -1 && isBefore(range.lt) && !isBefore(range.gte)) {
          range.lt = Uint8Array.from(bytes.subarray(at, end));
        }
      });
    }
  }

  #add(gte: Uint8Array, lt: Uint8Array): Quiet {
    const range = { gte: Uint8Array.from(gte), lt, isEmpty: false, sinceMs: performance.now() };
    const [oldest] = this.#ranges;
    if (oldest !== undefined && this.#ranges.size >= rangesMax) {
      this.#ranges.delete(oldest);
    }
    this.#ranges.add(range);
    return range;
  }
}
