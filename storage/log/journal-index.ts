import { assert } from "../../cluster/assert.ts";
import { type LogPart, segmentTurns } from "../../cluster/multiraft/interfaces/store.ts";
import type { Entry, ShardId } from "../../cluster/types.ts";
import type { LogChange, TurnChanges } from "./journal.ts";

/**
 * Maximum ratio of the size of the journal to the size of the logs in it. Up to this ratio, the
 * journal may be larger than `bytesMax`.
 */
const journalPerLog = 3;

/** A range of entries of one log that are in the same segment. */
interface Piece {
  readonly segment: number;
  readonly first: number;
  last: number;
  bytes: number;
}

interface ShardLog {
  /** The pieces of the log, sorted by index. */
  pieces: Piece[];
  headSegment: number;
}

/**
 * Tracks which turns of the journal are still needed. A turn is needed if it has the newest head of
 * a replica, or entries that are still in a log.
 *
 * A replay reads all turns from the first needed one on, so none of them can be deleted, even if
 * only an idle shard needs the first. When these turns exceed their limit for this reason,
 * `outdated` returns the data of the idle shard, to be written again.
 */
export class JournalIndex {
  readonly #bytesMax: number;
  readonly #logs = new Map<ShardId, ShardLog>();
  /** For each segment, the number of heads and pieces that each shard has in it. */
  readonly #uses = new Map<number, Map<ShardId, number>>();
  /**
   * Size of the records in each segment, in bytes. Does not include segments before the first
   * needed segment.
   */
  readonly #bytes = new Map<number, number>();
  #oldest: number | null = null;
  #newest = 0;
  #firstNeeded = 0;
  #journalBytes = 0;
  #logBytes = 0;

  /**
   * Creates an empty index.
   *
   * @param bytesMax size of the journal beyond which old parts of logs are written again
   */
  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax;
  }

  /** The oldest turn that a replay needs, or null if no turn was added yet. */
  get firstNeeded(): number | null {
    return this.#oldest === null ? null : Math.max(this.#oldest, this.#firstNeeded * segmentTurns);
  }

  /**
   * Adds a turn that was written, or read from disk. Turns must be added in order. `bytes` is the
   * size of the turn's record.
   */
  add(turn: number, bytes: number, changes: TurnChanges): void {
    assert(turn > this.#newest, "turns are added in order");
    const segment = segmentOf(turn);
    if (this.#oldest === null) {
      this.#oldest = turn;
      this.#firstNeeded = segment;
    }
    this.#newest = turn;
    this.#bytes.set(segment, (this.#bytes.get(segment) ?? 0) + bytes);
    this.#journalBytes += bytes;
    for (const [shard, change] of changes) {
      if (change === null || change.isReset) {
        this.#forget(shard);
      }
      if (change !== null) {
        this.#change(shard, segment, change);
      }
    }
    this.#advance();
  }

  /**
   * Returns a part of a log that should be written again, so that old turns can be deleted. Returns
   * null if the journal is small enough.
   */
  outdated(): LogPart | null {
    if (this.#journalBytes <= Math.max(this.#bytesMax, journalPerLog * this.#logBytes)) {
      return null;
    }
    const segment = this.#firstNeeded;
    const [shard] = this.#uses.get(segment)?.keys() ?? [];
    if (shard === undefined || segment === segmentOf(this.#newest)) {
      return null;
    }
    const piece = this.#logs.get(shard)?.pieces.find((each) => each.segment === segment);
    return { shard, first: piece?.first ?? 1, last: piece?.last ?? 0 };
  }

  #change(shard: ShardId, segment: number, change: LogChange): void {
    const { head, appended, repeated } = change;
    let log = this.#logs.get(shard);
    if (log === undefined) {
      log = { pieces: [], headSegment: segment };
      this.#logs.set(shard, log);
    } else {
      this.#use(shard, log.headSegment, -1);
      log.headSegment = segment;
    }
    this.#use(shard, segment, 1);
    this.#compact(shard, log, head.compactedIndex);
    const [first] = appended;
    this.#truncate(shard, log, first?.index ?? head.lastIndex + 1);
    this.#append(shard, log, segment, appended);
    this.#replace(shard, log, segment, repeated);
  }

  #append(shard: ShardId, log: ShardLog, segment: number, entries: readonly Entry[]): void {
    const range = rangeOf(entries);
    if (range === null) {
      return;
    }
    const last = log.pieces.at(-1);
    if (last?.segment === segment && last.last === range.first - 1) {
      last.last = range.last;
      last.bytes += range.bytes;
      this.#logBytes += range.bytes;
    } else {
      const piece = { segment, ...range };
      log.pieces.push(piece);
      this.#keep(shard, piece);
    }
  }

  /**
   * Moves entries from older segments to `segment`. During a replay, the older segments may already
   * have been deleted.
   */
  #replace(shard: ShardId, log: ShardLog, segment: number, entries: readonly Entry[]): void {
    const range = rangeOf(entries);
    if (range === null) {
      return;
    }
    const { first, last } = range;
    const pieces: Piece[] = [{ segment, ...range }];
    for (const piece of log.pieces) {
      if (piece.first < first) {
        pieces.push(partOf(piece, piece.first, Math.min(piece.last, first - 1)));
      }
      if (piece.last > last) {
        pieces.push(partOf(piece, Math.max(piece.first, last + 1), piece.last));
      }
    }
    pieces.forEach((piece) => this.#keep(shard, piece));
    log.pieces.forEach((piece) => this.#drop(shard, piece));
    log.pieces = pieces.sort((a, b) => a.first - b.first);
  }

  #compact(shard: ShardId, log: ShardLog, index: number): void {
    for (let first = log.pieces[0]; first !== undefined; first = log.pieces[0]) {
      if (first.last > index) {
        log.pieces[0] = this.#resized(shard, first, Math.max(first.first, index + 1), first.last);
        return;
      }
      log.pieces.shift();
      this.#drop(shard, first);
    }
  }

  #truncate(shard: ShardId, log: ShardLog, from: number): void {
    for (let last = log.pieces.at(-1); last !== undefined; last = log.pieces.at(-1)) {
      if (last.first < from) {
        const end = Math.min(last.last, from - 1);
        log.pieces[log.pieces.length - 1] = this.#resized(shard, last, last.first, end);
        return;
      }
      log.pieces.pop();
      this.#drop(shard, last);
    }
  }

  #resized(shard: ShardId, piece: Piece, first: number, last: number): Piece {
    if (first === piece.first && last === piece.last) {
      return piece;
    }
    const part = partOf(piece, first, last);
    this.#keep(shard, part);
    this.#drop(shard, piece);
    return part;
  }

  #keep(shard: ShardId, piece: Piece): void {
    this.#logBytes += piece.bytes;
    this.#use(shard, piece.segment, 1);
  }

  #drop(shard: ShardId, piece: Piece): void {
    this.#logBytes -= piece.bytes;
    this.#use(shard, piece.segment, -1);
  }

  #forget(shard: ShardId): void {
    const log = this.#logs.get(shard);
    if (log !== undefined) {
      this.#logs.delete(shard);
      log.pieces.forEach((piece) => this.#drop(shard, piece));
      this.#use(shard, log.headSegment, -1);
    }
  }

  #use(shard: ShardId, segment: number, by: 1 | -1): void {
    const uses = this.#uses.get(segment) ?? new Map<ShardId, number>();
    this.#uses.set(segment, uses);
    const count = (uses.get(shard) ?? 0) + by;
    if (count > 0) {
      uses.set(shard, count);
      return;
    }
    uses.delete(shard);
    if (uses.size === 0) {
      this.#uses.delete(segment);
    }
  }

  /** Drops the segments before the first needed segment. Never drops the current segment. */
  #advance(): void {
    const present = segmentOf(this.#newest);
    while (this.#firstNeeded < present && !this.#uses.has(this.#firstNeeded)) {
      this.#journalBytes -= this.#bytes.get(this.#firstNeeded) ?? 0;
      this.#bytes.delete(this.#firstNeeded);
      this.#firstNeeded += 1;
    }
  }
}

function segmentOf(turn: number): number {
  return Math.floor(turn / segmentTurns);
}

/**
 * Returns some of the entries of a piece. Their size is estimated from the average of the piece, so
 * that the size of each entry need not be stored.
 */
function partOf({ segment, ...whole }: Piece, first: number, last: number): Piece {
  const share = (last - first + 1) / (whole.last - whole.first + 1);
  return { segment, first, last, bytes: whole.bytes * share };
}

function rangeOf(
  entries: readonly Entry[],
): { readonly first: number; readonly last: number; readonly bytes: number } | null {
  const first = entries[0];
  const last = entries.at(-1);
  if (first === undefined || last === undefined) {
    return null;
  }
  const bytes = entries.reduce((sum, { payload }) => sum + payload.length, 0);
  return { first: first.index, last: last.index, bytes };
}
