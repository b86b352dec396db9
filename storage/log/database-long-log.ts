import type { EntryRange, LongLog } from "../../cluster/multiraft/interfaces/store.ts";
import type { OldEntries } from "../../cluster/raft/ready.ts";
import type { ShardId } from "../../cluster/types.ts";
import { type Database, pairsOf } from "../disk/database.ts";
import { StoreFailure } from "../disk/failure.ts";
import { journalKey, turnOf } from "../disk/keys.ts";
import { decodeJournalRecord, type FoundChanges, type TurnChanges } from "./journal.ts";
import { readEntries } from "./read-entries.ts";
import { type TurnSegment, TurnIndex } from "./turn-index.ts";

/** Limits for the size of the long log. */
export interface LongLogLimits {
  readonly bytesMax: number;
  /** Returns the size that the free disk space allows now. By default, there is no limit. */
  readonly roomBytes?: () => number;
}

/** A turn that has become durable. */
export interface WrittenTurn {
  readonly turn: number;
  /** Size of its record. */
  readonly bytes: number;
  readonly changes: TurnChanges;
  /** The turn at which a replay would begin now. */
  readonly firstNeeded: number;
}

/** Number of segments in a journal of the maximum size, and the size limit of a segment. */
const segmentsMax = 2048;
const segmentBytesMax = 1024 * 1024;
/** Part of a full journal that is deleted at a time. Each deletion makes LevelDB compact. */
const deletedShare = 1 / 8;
/** Maximum number of new turns that wait in memory for the index. More are read from disk. */
const waitingTurnsMax = 16;

/**
 * The turns of the journal as a source of compacted entries. It also deletes the turns that are
 * neither needed for a replay nor worth keeping.
 *
 * The index of the turns is only in memory. After a start, it is built in the background, and reads
 * wait for it.
 */
export class DatabaseLongLog implements LongLog {
  readonly #database: Database;
  readonly #limits: LongLogLimits;
  readonly #neededBytesMax: number;
  readonly #index: TurnIndex;
  #newest = 0;
  #firstNeeded = 0;
  #released = 0;
  /** Turns before this one are deleted, or are being deleted. */
  #firstStored = 0;
  /** The turns that wait until the older ones are indexed. Null when the index is complete. */
  #waiting: WrittenTurn[] | null = null;
  #indexed: Promise<void> = Promise.resolve();
  #deleting: Promise<void> | null = null;

  /** `neededBytesMax` is the usual maximum size of the turns that a replay needs. */
  constructor(database: Database, limits: LongLogLimits, neededBytesMax: number) {
    this.#database = database;
    this.#limits = limits;
    this.#neededBytesMax = neededBytesMax;
    const segmentBytes = Math.max(limits.bytesMax, neededBytesMax) / segmentsMax;
    this.#index = new TurnIndex(Math.min(segmentBytesMax, segmentBytes));
  }

  get position(): number {
    return this.#newest;
  }

  /** Size of all turns on disk before compression. It is too small until the index is complete. */
  get bytes(): number {
    return this.#index.bytes;
  }

  /** Starts to index the turns on disk, which end with `newest`. */
  open(newest: number, firstNeeded: number): void {
    this.#newest = newest;
    this.#firstNeeded = firstNeeded;
    this.#waiting = [];
    this.#indexed = this.#indexDisk();
  }

  /** Adds the next turn. */
  add(written: WrittenTurn): void {
    const { turn, bytes, changes, firstNeeded } = written;
    this.#newest = turn;
    if (this.#waiting === null) {
      this.#index.add(turn, bytes, changes);
    } else if (this.#waiting.push(written) > waitingTurnsMax) {
      this.#waiting = [];
    }
    if (firstNeeded > this.#firstNeeded) {
      this.#firstNeeded = firstNeeded;
      this.#deleteOld();
    }
  }

  release(position: number): void {
    this.#released = Math.max(this.#released, position);
    this.#deleteOld();
  }

  /** Resolves when the index is complete and no turns are being deleted. */
  async idle(): Promise<void> {
    await this.#indexed;
    while (this.#deleting !== null) {
      await this.#deleting;
    }
  }

  async read(
    ranges: readonly EntryRange[],
    bytesMax: number,
  ): Promise<ReadonlyMap<ShardId, OldEntries | null>> {
    await this.#indexed;
    return readEntries(this.#index, (segment) => this.#changesOf(segment), ranges, bytesMax);
  }

  /**
   * Deletes the released turns, and the oldest ones if the journal has reached its limit. The
   * deletion is not synced: a replay does not read these turns, so it does not matter which of them
   * a power failure brings back.
   */
  #deleteOld(): void {
    if (this.#deleting !== null) {
      return;
    }
    const bytesMax = Math.min(this.#limits.bytesMax, this.#limits.roomBytes?.() ?? Infinity);
    const stepBytes = deletedShare * Math.max(bytesMax, this.#neededBytesMax);
    const fitting = Math.min(this.#firstNeeded, this.#index.firstTurnWithin(bytesMax - stepBytes));
    const released = Math.min(this.#firstNeeded, this.#released + 1);
    const end = Math.max(released, this.#index.bytesBefore(fitting) >= stepBytes ? fitting : 0);
    if (end <= Math.max(1, this.#firstStored)) {
      return;
    }
    const range = { gte: journalKey(this.#firstStored), lt: journalKey(end) };
    this.#firstStored = end;
    this.#index.forgetBefore(end);
    // A failure has stopped the database, and the host learns it from there.
    this.#deleting = this.#database.clear(range).then(
      () => {
        this.#deleting = null;
        this.#deleteOld();
      },
      () => void (this.#deleting = null),
    );
  }

  async #indexDisk(): Promise<void> {
    let next = 0;
    while (next <= this.#newest && this.#waiting?.[0]?.turn !== next) {
      const last = (this.#waiting?.[0]?.turn ?? this.#newest + 1) - 1;
      for await (const { turn, bytes, changes } of this.#turns(next, last)) {
        this.#index.add(turn, bytes, changes);
      }
      next = last + 1;
    }
    for (const { turn, bytes, changes } of this.#waiting ?? []) {
      this.#index.add(turn, bytes, changes);
    }
    this.#waiting = null;
    this.#index.forgetBefore(this.#firstStored);
    this.#deleteOld();
  }

  async *#changesOf({ firstTurn, lastTurn }: TurnSegment): AsyncGenerator<FoundChanges> {
    for await (const { changes } of this.#turns(firstTurn, lastTurn)) {
      if (changes !== null) {
        yield changes;
      }
    }
  }

  /** Yields the turns from `first` to `last`. Ends early if the database fails or is closed. */
  async *#turns(first: number, last: number): AsyncGenerator<FoundTurn> {
    const range = { gte: journalKey(first), lt: journalKey(last + 1) };
    try {
      for await (const [key, value] of pairsOf(this.#database, range)) {
        yield { turn: turnOf(key), bytes: value.length, changes: decodeJournalRecord(key, value) };
      }
    } catch (error) {
      if (!(error instanceof StoreFailure)) {
        throw error;
      }
    }
  }
}

/** A turn as read from disk. Its changes are null if it is damaged. */
interface FoundTurn {
  readonly turn: number;
  readonly bytes: number;
  readonly changes: FoundChanges | null;
}
