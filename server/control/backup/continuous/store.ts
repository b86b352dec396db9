import type { SegmentRecord } from "../../../../storage/backup/segment-records.ts";
import type { Work } from "../schedule/store.ts";

/** The place of a segment. Both numbers begin at 1. */
export interface SegmentPlace {
  readonly chain: number;
  readonly number: number;
}

/** A complete segment. */
export interface StoredSegment extends SegmentPlace {
  readonly revision: number;
  readonly takenAtMs: number;
  readonly state: SegmentRecord;
}

/** A complete backup; see `Manifest` for its two revisions. */
export interface StoredBase {
  readonly name: string;
  readonly lowestRevision: number;
  readonly revision: number;
  readonly keys: number;
}

/** The part of a target that continuous backup of one cluster uses. */
export interface ArchiveStore {
  /** Returns the number of the newest chain, or 0, and its last segment if that is readable. */
  newestChain(work: Work): Promise<{ readonly chain: number; readonly last: StoredSegment | null }>;
  /** Returns the latest scheduled backup. */
  newestBase(work: Work): Promise<StoredBase | null>;
  /** Returns whether these are still in the target. */
  has(last: SegmentPlace, base: StoredBase | null, work: Work): Promise<boolean>;
  /** Stores a segment. Rejects if its place is taken, so two nodes cannot fork a chain. */
  append(place: SegmentPlace, stream: AsyncIterable<Uint8Array>, work: Work): Promise<void>;
}
