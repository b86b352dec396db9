import { assert } from "../assert.ts";
import { LogIndex } from "../types.ts";
import type { Entry, SnapshotMetadata, Term } from "../types.ts";
import type { RestoredState } from "./options.ts";

/**
 * Default maximum number of entries that `takeCommitted` returns. So a replica that restarts with a
 * long log does not apply all of it in one turn.
 */
export const committedEntriesMax = 1024;

/**
 * The log in memory. It holds the entries after the compacted index, and five indexes:
 *
 *     compacted <= applied <= commit <= last
 *     compacted <= persisted <= last
 *     persisted < unwritten <= last + 1
 *
 * The entries up to `persisted` are durable. The entries from `unwritten` on wait for the next
 * write. The entries between them are in the outstanding write.
 */
export class RaftLog {
  #entries: Entry[];
  #compactedIndex: number;
  #compactedTerm: Term;
  #appliedIndex: number;
  #commitIndex: number;
  #persistedIndex: number;
  #unwrittenFrom: number;

  constructor(restored: RestoredState) {
    this.#entries = [...restored.entries];
    this.#compactedIndex = restored.compactedIndex;
    this.#compactedTerm = restored.compactedTerm;
    this.#appliedIndex = restored.appliedIndex;
    // Applied entries are committed, even if the hard state on disk has an older commit index.
    this.#commitIndex = Math.max(restored.hardState.commit, restored.appliedIndex);
    this.#persistedIndex = this.#compactedIndex + this.#entries.length;
    this.#unwrittenFrom = this.#persistedIndex + 1;
    assert(this.#appliedIndex >= this.#compactedIndex, "R7: applied index is below the compacted");
    assert(this.#commitIndex <= this.lastIndex, "R7: committed entries are missing from the log");
    let index = this.#compactedIndex;
    for (const entry of this.#entries) {
      index += 1;
      assert(entry.index === index, `R3: the restored log has a hole before ${entry.index}`);
    }
  }

  get compactedIndex(): LogIndex {
    return LogIndex(this.#compactedIndex);
  }

  get compactedTerm(): Term {
    return this.#compactedTerm;
  }

  get appliedIndex(): LogIndex {
    return LogIndex(this.#appliedIndex);
  }

  get commitIndex(): LogIndex {
    return LogIndex(this.#commitIndex);
  }

  get persistedIndex(): LogIndex {
    return LogIndex(this.#persistedIndex);
  }

  get lastIndex(): LogIndex {
    return LogIndex(this.#compactedIndex + this.#entries.length);
  }

  get lastTerm(): Term {
    return this.#entries.at(-1)?.term ?? this.#compactedTerm;
  }

  get hasUnwritten(): boolean {
    return this.#unwrittenFrom <= this.#compactedIndex + this.#entries.length;
  }

  get hasCommitted(): boolean {
    return this.#appliedIndex < this.#commitIndex;
  }

  /** Returns the term of an entry, or null if the entry is compacted or does not exist. */
  termAt(index: number): Term | null {
    if (index === this.#compactedIndex) {
      return this.#compactedTerm;
    }
    return this.#entries[index - this.#compactedIndex - 1]?.term ?? null;
  }

  /**
   * Returns whether the log has an entry with this index and term. The last compacted entry counts,
   * too.
   */
  matches(index: number, term: Term): boolean {
    return this.termAt(index) === term;
  }

  /**
   * Returns whether a candidate's log is at least as up to date as this log (Raft 5.4.1). The log
   * whose last entry has the higher term is more up to date. If the terms are equal, the longer log
   * is.
   */
  isUpToDate(lastIndex: LogIndex, lastTerm: Term): boolean {
    if (lastTerm !== this.lastTerm) {
      return lastTerm > this.lastTerm;
    }
    return lastIndex >= this.lastIndex;
  }

  /**
   * Returns the largest index up to `index` whose entry has a term of at most `term`. If another
   * log has an entry of `term` at `index`, the two logs cannot agree beyond the returned index.
   * Terms never fall along a log, so binary search finds the index. The search ends at the
   * compacted index.
   */
  findAgreement(index: number, term: Term): LogIndex {
    let low = this.#compactedIndex;
    let high = Math.min(index, this.lastIndex);
    if (high <= low) {
      return LogIndex(Math.min(index, low));
    }
    while (low < high) {
      const middle = Math.ceil((low + high) / 2);
      if ((this.termAt(middle) ?? 0) <= term) {
        low = middle;
      } else {
        high = middle - 1;
      }
    }
    return LogIndex(low);
  }

  /**
   * Returns the entries from `from` on, up to `bytesMax` of payload. Returns at least one entry if
   * there is one.
   */
  slice(from: number, bytesMax: number): readonly Entry[] {
    const start = from - this.#compactedIndex - 1;
    assert(start >= 0, "the entries to send are compacted");
    return sliceEntries(this.#entries, start, bytesMax);
  }

  /** Returns the entries `from` to `to`, both included. Compacted entries are left out. */
  between(from: number, to: number): readonly Entry[] {
    const start = Math.max(0, from - this.#compactedIndex - 1);
    return this.#entries.slice(start, Math.max(start, to - this.#compactedIndex));
  }

  /** Returns the total payload size of the entries `from` to `to`, both included, in bytes. */
  payloadBytes(from: number, to: number): number {
    let bytes = 0;
    for (let index = from; index <= to; index++) {
      bytes += this.#entries[index - this.#compactedIndex - 1]?.payload.length ?? 0;
    }
    return bytes;
  }

  /** Appends an entry that this leader has created. */
  append(entry: Entry): void {
    assert(entry.index === this.lastIndex + 1, "R3: a leader's entry must follow its last one");
    assert(entry.term >= this.lastTerm, "R3: terms never fall along a log");
    this.#entries.push(entry);
  }

  /**
   * Adds entries of the leader. The caller has checked that both logs have the entry before them.
   * Only a conflict truncates the log, because a delayed message must not remove entries that were
   * acknowledged after it was sent (Raft 5.3).
   */
  accept(entries: readonly Entry[]): void {
    for (let position = 0; position < entries.length; position++) {
      const entry = entries[position];
      if (entry === undefined || this.termAt(entry.index) === entry.term) {
        continue;
      }
      if (entry.index <= this.lastIndex) {
        this.#truncateFrom(entry.index);
      }
      for (let rest = position; rest < entries.length; rest++) {
        const next = entries[rest];
        if (next !== undefined) {
          this.#entries.push(next);
        }
      }
      return;
    }
  }

  commitTo(index: number): void {
    assert(index <= this.lastIndex, "R7: an entry that is not in the log cannot be committed");
    this.#commitIndex = Math.max(this.#commitIndex, index);
  }

  /**
   * Returns the next committed entries to apply, at most `entriesMax`. The list ends after a
   * configuration entry, so that its members take effect before the entries that follow.
   */
  takeCommitted(entriesMax: number): readonly Entry[] {
    const start = this.#appliedIndex - this.#compactedIndex;
    const limit = Math.min(this.#commitIndex - this.#compactedIndex, start + entriesMax);
    let end = start;
    while (end < limit) {
      end += 1;
      if (this.#entries[end - 1]?.type === "config") {
        break;
      }
    }
    this.#appliedIndex = this.#compactedIndex + end;
    return this.#entries.slice(start, end);
  }

  /**
   * Returns whether a membership change is committed but not applied. In this state, the replica
   * would count the votes of outdated members.
   */
  hasUnappliedConfiguration(): boolean {
    for (let index = this.#appliedIndex + 1; index <= this.#commitIndex; index++) {
      if (this.#entries[index - this.#compactedIndex - 1]?.type === "config") {
        return true;
      }
    }
    return false;
  }

  /** Returns the entries that no write has included yet. */
  takeUnwritten(): readonly Entry[] {
    const entries = this.#entries.slice(this.#unwrittenFrom - this.#compactedIndex - 1);
    this.#unwrittenFrom = this.lastIndex + 1;
    return entries;
  }

  /**
   * Marks the entries of the outstanding write as durable. Entries that were truncated during the
   * write do not count.
   */
  persistWritten(writtenTo: LogIndex): void {
    const durable = Math.min(writtenTo, this.#unwrittenFrom - 1);
    assert(durable >= this.#persistedIndex, "R4: durable entries must not be lost");
    this.#persistedIndex = durable;
  }

  /** Removes the entries up to `index`, which must be applied and durable. */
  compact(index: LogIndex): void {
    if (index <= this.#compactedIndex) {
      return;
    }
    assert(index <= this.#appliedIndex, "R8: only applied entries may be compacted");
    assert(index <= this.#persistedIndex, "R8: only durable entries may be compacted");
    const term = this.termAt(index);
    assert(term !== null, "R8: the compacted entry must be in the log");
    this.#entries = this.#entries.slice(index - this.#compactedIndex);
    this.#compactedIndex = index;
    this.#compactedTerm = term;
  }

  /** Empties the log after a snapshot was installed. The next entry follows the snapshot. */
  reset(snapshot: SnapshotMetadata): void {
    assert(snapshot.index > this.#commitIndex, "R8: a snapshot must not remove committed entries");
    this.#entries = [];
    this.#compactedIndex = snapshot.index;
    this.#compactedTerm = snapshot.term;
    this.#appliedIndex = snapshot.index;
    this.#commitIndex = snapshot.index;
    this.#persistedIndex = snapshot.index;
    this.#unwrittenFrom = snapshot.index + 1;
  }

  /** Removes the entries after `index`, even committed ones. Only a forced restart may do this. */
  giveUpAfter(index: LogIndex): void {
    assert(index >= this.#compactedIndex, "R8: compacted entries cannot be given up");
    this.#commitIndex = Math.min(this.#commitIndex, index);
    this.#appliedIndex = Math.min(this.#appliedIndex, index);
    this.#truncateFrom(index + 1);
  }

  #truncateFrom(index: number): void {
    assert(index > this.#commitIndex, "R6: a committed entry must not be overwritten");
    this.#entries.length = index - this.#compactedIndex - 1;
    this.#persistedIndex = Math.min(this.#persistedIndex, index - 1);
    this.#unwrittenFrom = Math.min(this.#unwrittenFrom, index);
  }
}

/** Returns the entries from position `start` on, up to `bytesMax` of payload, but at least one. */
export function sliceEntries(
  entries: readonly Entry[],
  start: number,
  bytesMax: number,
): readonly Entry[] {
  let end = start;
  let bytes = 0;
  while (end < entries.length) {
    bytes += entries[end]?.payload.length ?? 0;
    if (bytes > bytesMax && end > start) {
      break;
    }
    end += 1;
  }
  return entries.slice(start, end);
}
