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

/** Verifies the files behind the reads of a database. Its methods throw `DamagedRead`. */
export interface ReadVerifier {
  readonly lost: LostRanges;
  /** The writes of all earlier logs of LevelDB are in the tables that `readKey` reads. */
  readonly firstLog: number;
  /** Notices new and replaced tables, and moves `firstLog` on. */
  follow(): void;
  /**
   * Returns the value that the tables have for a key.
   *
   * @param nowMs the time of `performance.now`
   */
  readKey(key: Uint8Array, nowMs: number): Uint8Array | undefined;
  /** Returns true if the filters in memory show that no table has the key. */
  lacksKey(key: Uint8Array): boolean;
  /** Reads the parts of the files that `readKey` needs, without blocking the event loop. */
  prepareKey(key: Uint8Array): Promise<void>;
  verifyRange(range: KeyRange): void;
  /** Like `verifyRange`, but also for blocks that were just verified. Call it after an error. */
  verifyAgain(range: KeyRange): void;
  /** Like `verifyAgain`, but only adds the damage to `lost`, and does not throw for it. */
  findDamage(range: KeyRange): void;
  /** Throws the error of the file system if a table with keys of the range cannot be opened. */
  checkOpening(range: KeyRange): void;
  /** Resolves when the space of the tables that compactions have replaced is free. */
  idle(): Promise<void>;
  close(): Promise<void>;
}
