import type { KeyRange } from "./database.ts";
import type { LostRanges } from "./lost-ranges.ts";

const noBytes: Buffer = Buffer.alloc(0);

/**
 * Visits the keys that one source has in a range, each with its newest version. It shares its
 * memory with later cursors, so it is valid only in the synchronous step that has made it.
 */
export class SourceCursor {
  keyIn = noBytes;
  keyAt = 0;
  keyEnd = 0;
  valueIn = noBytes;
  valueAt = 0;
  /** -1 for a deletion. */
  valueEnd = 0;
  /** Moves to the first or the next key. Returns false at the end of the range. */
  readonly next: () => boolean;

  constructor(next: () => boolean) {
    this.next = next;
  }
}

/** The part of a scan that is still to be read, and its direction. */
export interface ScanRest extends KeyRange {
  readonly isReverse: boolean;
}

/** The tables that had the keys of a range at one moment. They stay readable until `close`. */
export interface TableScan {
  /** Returns cursors, the newest source first. They add damaged blocks to `lost`, and skip them. */
  cursors(rest: ScanRest): SourceCursor[];
  /** Brings about so many bytes for each cursor into the system's cache. Never rejects. */
  prepare(rest: ScanRest, bytes: number): Promise<void>;
  close(): void;
}

/** The tables of a database. All rows come from blocks whose checksums were just verified. */
export interface TableSource {
  readonly lost: LostRanges;
  /** The writes of all earlier logs of LevelDB are in these tables. */
  readonly firstLog: number;
  /** Notices new and replaced tables, and moves `firstLog` on. */
  follow(): void;
  /** Returns the value that the tables have for a key. Throws `DamagedRead` if it may be lost. */
  readKey(key: Uint8Array): Uint8Array | undefined;
  /** Returns true if the filters in memory show that no table has the key. */
  lacksKey(key: Uint8Array): boolean;
  /** Reads the parts of the files that `readKey` needs, without blocking the event loop. */
  prepareKey(key: Uint8Array): Promise<void>;
  scan(range: KeyRange): TableScan;
  /** Resolves when the space of replaced tables is free, unless a scan keeps them. */
  idle(): Promise<void>;
  close(): Promise<void>;
}
