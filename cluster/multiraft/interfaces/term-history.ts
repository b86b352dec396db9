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

/** A whole log in a few numbers, including its compacted entries. Old starts may be missing. */
export interface LogOutline {
  readonly last: EntryId;
  readonly starts: readonly TermStart[];
}

/** The part of a `TermHistory` that outlives the process. */
export interface StoredTerms {
  readonly starts: readonly TermStart[];
  /** The last entry that the replica had applied before damage destroyed it. */
  readonly lost?: EntryId;
  /** An entry at which the replica has halted, and which no replica is known to have applied. */
  readonly unapplied?: EntryId;
}

/** Keeps the terms of all replicas of a node. A crash may undo the latest changes. */
export interface TermStore {
  get(shard: ShardId): StoredTerms | undefined;
  /** Null forgets the shard. Never fails. */
  set(shard: ShardId, terms: StoredTerms | null): void;
}

const startsMax = 64;

/** Returns whether a log certainly does not have an entry. */
export function lacks({ last, starts }: LogOutline, { index, term }: EntryId): boolean {
  if (term >= last.term) {
    return term > last.term || index > last.index;
  }
  const next = starts.find((start) => start.term > term);
  return index >= (next ?? last).index || (next !== undefined && next.previousTerm < term);
}

/**
 * Remembers where the terms of a replica's log begin. Raft compares only entries that both logs
 * still have. With these starts, a replica can check that another log has its committed entries,
 * however much of that log is compacted.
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
      this.#store();
    }
  }

  /** The starts among the applied entries. */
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
   * Returns whether following a leader with this log would lose committed writes. A log of a later
   * era does not count, because an operator has accepted that loss.
   */
  wouldLoseTo(outline: LogOutline): boolean {
    const { lastToKeep } = this;
    return eraOf(outline.last.term) <= eraOf(lastToKeep.term) && lacks(outline, lastToKeep);
  }

  /** Returns whether `noteUnapplied` has named this entry, perhaps before a restart. */
  isUnapplied({ index, term }: EntryId): boolean {
    return this.#unapplied?.index === index && this.#unapplied.term === term;
  }

  /** Remembers that no client has had an answer for an entry. Null clears the record. */
  noteUnapplied(entry: EntryId | null): void {
    this.#unapplied = entry === null ? undefined : { index: entry.index, term: entry.term };
    this.#store();
  }

  /** Must be called for each applied entry. */
  applied({ index, term }: Entry): void {
    if (index === this.#unapplied?.index) {
      this.noteUnapplied(null);
    }
    if (term !== this.#term) {
      this.#starts = bounded([...this.#starts, { index, term, previousTerm: this.#term }]);
      this.#term = term;
      this.#store();
    }
    this.#index = index;
  }

  /** Must be called when a snapshot has replaced the log. `starts` are those of its sender. */
  installed({ index, term }: EntryId, starts: readonly TermStart[]): void {
    this.#starts = bounded(starts.filter((start) => start.index <= index));
    this.#lost = undefined;
    this.#unapplied = undefined;
    this.#index = index;
    this.#term = term;
    this.#store();
  }

  #store(): void {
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
    return bounded(starts);
  }
}

/**
 * Drops the oldest starts above the limit. Starts that follow skipped terms are dropped last,
 * because logs diverge at an election after an outage.
 */
function bounded(starts: TermStart[]): readonly TermStart[] {
  while (starts.length > startsMax) {
    const ordinary = starts.findIndex(({ term, previousTerm }) => term === previousTerm + 1);
    starts.splice(Math.max(0, ordinary), 1);
  }
  return starts;
}
