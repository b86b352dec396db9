import { type Entry, LogIndex } from "../../types.ts";

/**
 * Limits for the applied log entries that a replica keeps. `retainedBytes` is a function because
 * its result changes: all replicas of the node share one limit.
 */
export interface RetentionLimits {
  readonly retainedBytes: () => number;
  readonly retainedEntries: number;
  /** Returns whether an active follower still lacks this entry. By default, none does. */
  readonly isNeeded?: (index: LogIndex) => boolean;
}

/** Prevents the compaction of the entries after `index`. */
export interface LogHold {
  readonly index: LogIndex;
  /** Returns the estimated memory of the entries that were applied since the hold began. */
  bytes(): number;
  /** Ends the hold. */
  release(): void;
}

/** Estimated memory of an entry without its payload. */
const entryBytes = 160;
/**
 * A large entry can make a segment several times as large as its limit. That segment is only kept
 * for this number of further entries. This wait repeats while an active follower lacks it.
 */
const entriesAfterOversized = 256;
/** Smallest distance of two marks, and their largest number. Old marks are thinned out. */
const marks = { stepBytes: 64 * 1024, countMax: 64 };

/** The value of `totalBytes` after the entry at an index. */
interface Mark {
  readonly index: number;
  readonly bytes: number;
}

/** Returns the size of all entries that some replicas have applied. */
export function writtenBytesOf(replicas: Iterable<{ readonly retention: LogRetention }>): number {
  return [...replicas].reduce((sum, { retention }) => sum + retention.totalBytes, 0);
}

/**
 * Decides how many applied log entries a replica keeps, so that a follower that is slightly behind
 * does not need a snapshot. The log is divided into segments. When a segment is full, a new one
 * begins, and everything before the full segment can be compacted (deleted). So between one and two
 * segments are kept, unless the full segment is much too large.
 */
export class LogRetention {
  readonly #limits: RetentionLimits;
  #bytes = 0;
  #entries = 0;
  #totalBytes = 0;
  /** Whether the newest full segment has more than twice the size of its limit. */
  #isOversized = false;
  #holds: readonly LogHold[] = [];
  #segmentEnd = LogIndex(0);
  #compactable = LogIndex(0);
  /** The first mark is that of the entry before the first one that was applied. */
  #marks: Mark[] = [];
  #appliedIndex = 0;

  constructor(limits: RetentionLimits) {
    this.#limits = limits;
  }

  /** Index up to which entries can be compacted when their effects are on disk. 0 for none. */
  get compactableIndex(): LogIndex {
    return this.#holds.reduce(
      (lowest, { index }) => (index < lowest ? index : lowest),
      this.#compactable,
    );
  }

  /** Last index of the newest full segment. Later entries are kept for at least another segment. */
  get segmentEnd(): LogIndex {
    return this.#segmentEnd;
  }

  /** Estimated memory of all entries that were ever applied. */
  get totalBytes(): number {
    return this.#totalBytes;
  }

  /**
   * Estimates the size of the applied entries after `index`, also of compacted ones. Returns null
   * if some of them are from before the start of this process or before its last snapshot.
   */
  bytesAfter(index: LogIndex): number | null {
    if (index >= this.#appliedIndex) {
      return 0;
    }
    const at = this.#marks.findLastIndex((mark) => mark.index <= index);
    const before = this.#marks[at];
    if (before === undefined) {
      return null;
    }
    const after = this.#marks[at + 1] ?? { index: this.#appliedIndex, bytes: this.#totalBytes };
    const share = (index - before.index) / (after.index - before.index);
    return Math.round(this.#totalBytes - before.bytes - share * (after.bytes - before.bytes));
  }

  /** Allows the compaction of the applied entries up to `index`, except for those of holds. */
  release(index: LogIndex): void {
    this.#compactable = index > this.#compactable ? index : this.#compactable;
    this.#segmentEnd = index > this.#segmentEnd ? index : this.#segmentEnd;
  }

  /** Keeps the entries after `index` until the returned hold is released. */
  hold(index: LogIndex): LogHold {
    const startBytes = this.#totalBytes;
    const hold: LogHold = {
      index,
      bytes: () => this.#totalBytes - startBytes,
      release: () => (this.#holds = this.#holds.filter((other) => other !== hold)),
    };
    this.#holds = [...this.#holds, hold];
    return hold;
  }

  applied(entry: Entry): void {
    this.#mark(entry.index - 1);
    this.#appliedIndex = entry.index;
    this.#bytes += entry.payload.length;
    this.#entries += 1;
    this.#totalBytes += entry.payload.length + entryBytes;
    const bytesMax = this.#limits.retainedBytes();
    if (this.#bytes >= bytesMax || this.#entries >= this.#limits.retainedEntries) {
      this.#isOversized = this.#bytes > 2 * bytesMax;
      this.#compactable = this.#segmentEnd;
      this.#segmentEnd = entry.index;
      this.#bytes = 0;
      this.#entries = 0;
    } else if (this.#isOversized && this.#entries % entriesAfterOversized === 0) {
      const isNeeded = this.#limits.isNeeded?.(this.#segmentEnd) === true;
      this.#compactable = isNeeded ? this.#compactable : this.#segmentEnd;
    }
  }

  #mark(index: number): void {
    if (this.#totalBytes - (this.#marks.at(-1)?.bytes ?? -Infinity) < marks.stepBytes) {
      return;
    }
    this.#marks.push({ index, bytes: this.#totalBytes });
    if (this.#marks.length > marks.countMax) {
      // Sizes between two marks are estimates. Drop the mark whose gap is smallest for its age.
      const gaps = this.#marks.map(({ bytes }, at, all) => {
        const gap = (all[at + 1]?.bytes ?? Infinity) - (all[at - 1]?.bytes ?? -Infinity);
        return gap / (this.#totalBytes - bytes + 1);
      });
      this.#marks.splice(gaps.indexOf(Math.min(...gaps)), 1);
    }
  }

  /** Starts a new segment after a snapshot has replaced the log. */
  reset(): void {
    this.#marks = [];
    this.#bytes = 0;
    this.#entries = 0;
    this.#segmentEnd = LogIndex(0);
    this.#compactable = LogIndex(0);
  }
}
