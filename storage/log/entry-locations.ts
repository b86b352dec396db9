import type { Entry, Term } from "../../cluster/types.ts";
import type { LogChange } from "./journal.ts";

/** The entries from `first` on have this term, up to the next run. */
interface TermRun {
  readonly first: number;
  readonly term: Term;
}

/**
 * Maps each entry of one shard in the long log to its segment and its term.
 *
 * Old turns also hold entries that a later leader has overwritten. An index and a term identify an
 * entry (R3), so the term tells the valid entry from the others.
 */
export class EntryLocations {
  /** The first entry in each segment that has entries, and the number of that segment. */
  #firsts: number[] = [];
  #segments: number[] = [];
  #terms: TermRun[] = [];
  #lastIndex = -1;

  /** Adds the change of a turn in `segment`. Changes must be added in order. */
  add(segment: number, { head, isReset, appended, repeated }: LogChange): void {
    const [first] = appended;
    const prevIndex = first === undefined ? head.lastIndex : first.index - 1;
    if (isReset || this.termAt(prevIndex) === null) {
      const compacted = { index: head.compactedIndex, term: head.compactedTerm };
      this.#restart([compacted, ...repeated].find(({ index }) => index === prevIndex));
    }
    if (first === undefined) {
      return;
    }
    this.#truncate(first.index);
    if (this.#segments.at(-1) !== segment) {
      this.#firsts.push(first.index);
      this.#segments.push(segment);
    }
    for (const { index, term } of appended) {
      if (this.#terms.at(-1)?.term !== term) {
        this.#terms.push({ first: index, term });
      }
      this.#lastIndex = index;
    }
  }

  /** Returns the term of an entry, or null if it is not known. */
  termAt(index: number): Term | null {
    const run = this.#terms.findLast(({ first }) => first <= index);
    return index > this.#lastIndex ? null : (run?.term ?? null);
  }

  /** Returns the number of the segment in which an entry was written, or null. */
  segmentOf(index: number): number | null {
    const at = this.#firsts.findLastIndex((first) => first <= index);
    return index > this.#lastIndex ? null : (this.#segments[at] ?? null);
  }

  /** Returns the numbers of the first `count` segments with the entries from `index` on. */
  segmentsFrom(index: number, count: number): readonly number[] {
    const at = this.#firsts.findLastIndex((first) => first <= index);
    return at < 0 || index > this.#lastIndex ? [] : this.#segments.slice(at, at + count);
  }

  /** Forgets the entries before `segment`, except for the term of the last one. */
  forgetBefore(segment: number): void {
    const count = this.#segments.findLastIndex((each) => each < segment) + 1;
    this.#firsts.splice(0, count);
    this.#segments.splice(0, count);
    const prevIndex = (this.#firsts[0] ?? this.#lastIndex + 1) - 1;
    const run = this.#terms.findLastIndex(({ first }) => first <= prevIndex);
    this.#terms.splice(0, Math.max(0, run));
  }

  /** Forgets all entries. The next entry follows `previous`, if that is known. */
  #restart(previous: Pick<Entry, "index" | "term"> | undefined): void {
    this.#firsts = [];
    this.#segments = [];
    this.#terms = previous === undefined ? [] : [{ first: previous.index, term: previous.term }];
    this.#lastIndex = previous?.index ?? -1;
  }

  #truncate(from: number): void {
    while ((this.#firsts.at(-1) ?? 0) >= from) {
      this.#firsts.pop();
      this.#segments.pop();
    }
    while ((this.#terms.at(-1)?.first ?? 0) >= from) {
      this.#terms.pop();
    }
  }
}
