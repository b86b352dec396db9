import type { ShardId } from "../../cluster/types.ts";
import type { FoundChanges } from "./journal.ts";
import { EntryLocations } from "./entry-locations.ts";

/** Consecutive turns, which are read together. */
export interface TurnSegment {
  readonly firstTurn: number;
  lastTurn: number;
  bytes: number;
}

/** Finds the entries of all shards in the turns on disk. Needs 16 bytes per shard and segment. */
export class TurnIndex {
  readonly #segmentBytes: number;
  readonly #places = new Map<ShardId, EntryLocations>();
  readonly #segments: TurnSegment[] = [];
  /** Number of the segment in `#segments[0]`. */
  #firstSegment = 0;
  #bytes = 0;

  /** `segmentBytes` is the size at which a segment is full. */
  constructor(segmentBytes: number) {
    this.#segmentBytes = segmentBytes;
  }

  /** Size of all segments. */
  get bytes(): number {
    return this.#bytes;
  }

  /**
   * Adds the next turn, whose changes are null if it is unreadable. A missing or damaged change may
   * have overwritten entries, so the entries before it are forgotten.
   */
  add(turn: number, bytes: number, changes: FoundChanges | null): void {
    let segment = this.#segments.at(-1);
    if (changes === null || segment?.lastTurn !== turn - 1) {
      this.#places.clear();
    }
    if (segment === undefined || segment.bytes >= this.#segmentBytes) {
      segment = { firstTurn: turn, lastTurn: turn, bytes: 0 };
      this.#segments.push(segment);
    }
    segment.lastTurn = turn;
    segment.bytes += bytes;
    this.#bytes += bytes;
    for (const [shard, change] of changes ?? []) {
      if (change === null || change === "damaged") {
        this.#places.delete(shard);
        continue;
      }
      let places = this.#places.get(shard);
      if (places === undefined) {
        places = new EntryLocations();
        this.#places.set(shard, places);
      }
      places.add(this.#firstSegment + this.#segments.length - 1, change);
    }
  }

  placesOf(shard: ShardId): EntryLocations | null {
    return this.#places.get(shard) ?? null;
  }

  /** Returns the segment with this number, or null if it is forgotten. */
  segment(number: number): TurnSegment | null {
    return this.#segments[number - this.#firstSegment] ?? null;
  }

  /** Returns the oldest turn from which on all turns fit into `bytesMax`, or 0 if all turns fit. */
  firstTurnWithin(bytesMax: number): number {
    let bytes = this.#bytes;
    let turn = 0;
    for (const segment of this.#segments) {
      if (bytes <= bytesMax) {
        break;
      }
      bytes -= segment.bytes;
      turn = segment.lastTurn + 1;
    }
    return turn;
  }

  /** Returns the size of the segments that end before `turn`. */
  bytesBefore(turn: number): number {
    let bytes = 0;
    for (const segment of this.#segments) {
      if (segment.lastTurn >= turn) {
        break;
      }
      bytes += segment.bytes;
    }
    return bytes;
  }

  /** Forgets the segments that end before `turn`. Never forgets the newest one. */
  forgetBefore(turn: number): void {
    const kept = this.#segments.findIndex(({ lastTurn }) => lastTurn >= turn);
    const count = kept === -1 ? this.#segments.length - 1 : kept;
    if (count <= 0) {
      return;
    }
    for (const { bytes } of this.#segments.splice(0, count)) {
      this.#bytes -= bytes;
    }
    this.#firstSegment += count;
    for (const places of this.#places.values()) {
      places.forgetBefore(this.#firstSegment);
    }
  }
}
