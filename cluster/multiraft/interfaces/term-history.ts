import { eraOf } from "../../raft/force.ts";
import type { Raft } from "../../raft/raft.ts";
import { type Entry, LogIndex, type ShardId } from "../../types.ts";
import type { RecoveredShard } from "./store.ts";

/** Identifies an entry and, by Raft's log matching property, all entries before it. */
export interface EntryId {
  readonly index: number;
  readonly term: number;
}

/** The first entry of a term, and the term of the entry before it. */
export interface TermStart extends EntryId {
  readonly previousTerm: number;
}

/**
 * A summary of a log, compacted part included: its last entry, and where its recent terms begin.
 */
export interface LogOutline {
  readonly last: EntryId;
  readonly starts: readonly TermStart[];
}

/** The persistent state of a `TermHistory`. */
export interface StoredTerms {
  readonly starts: readonly TermStart[];
  /** The last entry that the replica had applied before its data was lost to corruption. */
  readonly lost?: EntryId;
  /** An entry that this replica failed to apply, and that no other is known to have applied. */
  readonly unapplied?: EntryId;
}

/** Keeps the terms of all replicas of a node. A crash may undo the latest changes. */
export interface TermStore {
  get(shard: ShardId): StoredTerms | undefined;
  /** Null forgets the shard. Never fails. */
  set(shard: ShardId, terms: StoredTerms | null): void;
}

const startsMax = 64;

/**
 * Returns true if the outline proves that a log lacks an entry. False if it has it, or may have.
 */
export function lacks({ last, starts }: LogOutline, { index, term }: EntryId): boolean {
  if (term >= last.term) {
    return term > last.term || index > last.index;
  }
  // The entry is absent if a later term begins at or before its index, or its term was skipped.
  const next = starts.find((start) => start.term > term);
  return index >= (next ?? last).index || (next !== undefined && next.previousTerm < term);
}

/**
 * Records the index at which each term begins in a replica's log, and keeps that after compaction.
 * Raft's consistency check compares only entries that both logs still store. With this history, a
 * replica can also detect a leader whose compacted log lacks committed entries, as can happen after
 * a data directory was rolled back, and refuse to be overwritten by it.
 */
export class TermHistory {
  readonly #raft: Raft;
  readonly #save: (terms: StoredTerms) => void;
  #starts: readonly TermStart[] = [];
  #lost: EntryId | undefined;
  #unapplied: EntryId | undefined;
  /** The last applied entry. */
  #index: number;
  #term: number;

  constructor(raft: Raft, recovered: RecoveredShard, store: TermStore | undefined) {
    const { shard } = recovered;
    const stored = store?.get(shard);
    this.#raft = raft;
    this.#save = (terms) => store?.set(shard, terms);
    this.#index = raft.compactedIndex;
    this.#term = raft.termAt(raft.compactedIndex) ?? 0;
    if (raft.isQuarantined) {
      this.#lost = recovered.lost ?? stored?.lost;
    } else {
      const isCompacted = ({ index, term }: TermStart): boolean =>
        index <= this.#index && term <= this.#term;
      this.#unapplied = stored?.unapplied;
      this.#starts = stored?.starts.filter(isCompacted) ?? [];
      this.#starts = this.#startsUpTo(raft.appliedIndex);
      this.#index = raft.appliedIndex;
      this.#term = raft.termAt(raft.appliedIndex) ?? 0;
    }
    if (this.#lost !== undefined || this.#starts.length > 0) {
      this.#persist();
    }
  }

  /** The first entry of each term, up to the last applied entry. */
  get starts(): readonly TermStart[] {
    return this.#starts;
  }

  get outline(): LogOutline {
    const { lastIndex } = this.#raft;
    return { last: this.#idOf(lastIndex), starts: this.#startsUpTo(lastIndex) };
  }

  get committed(): EntryId {
    return this.#idOf(this.#raft.commitIndex);
  }

  /**
   * The last committed entry that may contain a client's write. This replica must not be replaced
   * from a log that lacks it.
   */
  get lastToKeep(): EntryId {
    const raft = this.#raft;
    let index = raft.commitIndex;
    while (index > raft.compactedIndex && raft.entriesBetween(index, index)[0]?.type === "noop") {
      index = LogIndex(index - 1);
    }
    return this.#lost ?? this.#idOf(index);
  }

  /**
   * Returns whether following a leader with this log would lose committed writes. A later era (the
   * range of terms after a forced recovery) is exempt, because an operator has accepted that loss.
   */
  wouldLoseTo(outline: LogOutline): boolean {
    const { lastToKeep } = this;
    return eraOf(outline.last.term) <= eraOf(lastToKeep.term) && lacks(outline, lastToKeep);
  }

  /** Returns whether this entry was passed to `setUnapplied`, possibly before a restart. */
  isUnapplied({ index, term }: EntryId): boolean {
    return this.#unapplied?.index === index && this.#unapplied.term === term;
  }

  /** Records that an entry failed to apply, so no client has seen its result. Null clears that. */
  setUnapplied(entry: EntryId | null): void {
    this.#unapplied = entry === null ? undefined : { index: entry.index, term: entry.term };
    this.#persist();
  }

  /** Must be called for each applied entry. */
  recordApplied({ index, term }: Entry): void {
    if (index === this.#unapplied?.index) {
      this.setUnapplied(null);
    }
    if (term !== this.#term) {
      this.#starts = trimStarts([...this.#starts, { index, term, previousTerm: this.#term }]);
      this.#term = term;
      this.#persist();
    }
    this.#index = index;
  }

  /** Must be called when a snapshot has replaced the log. `starts` are those of its sender. */
  recordSnapshot({ index, term }: EntryId, starts: readonly TermStart[]): void {
    this.#starts = trimStarts(starts.filter((start) => start.index <= index));
    this.#lost = undefined;
    this.#unapplied = undefined;
    this.#index = index;
    this.#term = term;
    this.#persist();
  }

  #persist(): void {
    this.#save({
      starts: this.#starts,
      ...(this.#lost && { lost: this.#lost }),
      ...(this.#unapplied && { unapplied: this.#unapplied }),
    });
  }

  #idOf(index: LogIndex): EntryId {
    return { index, term: this.#raft.termAt(index) ?? 0 };
  }

  #startsUpTo(last: LogIndex): readonly TermStart[] {
    const starts = [...this.#starts];
    let previousTerm = this.#term;
    for (const { index, term } of this.#raft.entriesBetween(LogIndex(this.#index + 1), last)) {
      if (term !== previousTerm) {
        starts.push({ index, term, previousTerm });
        previousTerm = term;
      }
    }
    return trimStarts(starts);
  }
}

/**
 * Trims the list to `startsMax`, oldest first. Starts that follow a skipped term are dropped last,
 * because logs diverge at an election after an outage.
 */
function trimStarts(starts: TermStart[]): readonly TermStart[] {
  while (starts.length > startsMax) {
    const consecutive = starts.findIndex(({ term, previousTerm }) => term === previousTerm + 1);
    starts.splice(Math.max(0, consecutive), 1);
  }
  return starts;
}
