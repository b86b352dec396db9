import type { ConfinedDamage } from "../../cluster/multiraft/replica/confined-damage.ts";
import type { KeyRange } from "./database.ts";
import { StoreFailure } from "./failure.ts";
import { keyAfter } from "./key-ranges.ts";

/** A range of keys whose records cannot be trusted, because a file is damaged. */
export interface LostRange extends KeyRange {
  /** A sentence with the path of the file. */
  readonly why: string;
}

/** The error of a read that needs a lost range. The database still serves all other keys. */
export class DamagedRead extends StoreFailure implements ConfinedDamage {
  readonly isConfined = true;
  readonly range: KeyRange;

  constructor(range: LostRange) {
    super("corrupt", `${range.why}; see docs/damaged-disks.md`);
    this.range = range;
  }
}

/** Returns whether two ranges have a key in common. */
export function overlaps(one: KeyRange, other: KeyRange): boolean {
  return Buffer.compare(one.gte, other.lt) < 0 && Buffer.compare(other.gte, one.lt) < 0;
}

/** Returns whether `outer` has all keys of `inner`. */
export function covers(outer: KeyRange, inner: KeyRange): boolean {
  return Buffer.compare(outer.gte, inner.gte) <= 0 && Buffer.compare(inner.lt, outer.lt) <= 0;
}

/** The lost ranges of an open database. The list only grows. */
export class LostRanges {
  /** In the order in which they were found. */
  readonly all: LostRange[] = [];

  add(range: LostRange): void {
    if (!this.all.some((known) => covers(known, range))) {
      this.all.push(range);
    }
  }

  /** Throws `DamagedRead` for the lowest lost range that overlaps `range`. */
  refuse(range: KeyRange): void {
    if (this.all.length === 0) {
      return;
    }
    const [lowest] = this.all
      .filter((lost) => overlaps(lost, range))
      .sort((a, b) => Buffer.compare(a.gte, b.gte));
    if (lowest !== undefined) {
      throw new DamagedRead(lowest);
    }
  }

  /** Like `refuse`, for one key. */
  refuseKey(key: Uint8Array): void {
    if (this.all.length > 0) {
      this.refuse({ gte: key, lt: keyAfter(key) });
    }
  }
}
