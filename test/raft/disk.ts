import type { RestoredState } from "../../cluster/raft/options.ts";
import type { OldEntries, WantedEntries, Write } from "../../cluster/raft/ready.ts";
import { LogIndex, Term } from "../../cluster/types.ts";
import type { Configuration, Entry, HardState } from "../../cluster/types.ts";

/**
 * The durable state of one replica in a golden script. It stores every write completely, and
 * returns it after a crash.
 */
export class ScriptDisk {
  hardState: HardState = { term: Term(0), vote: null, commit: LogIndex(0) };
  compactedIndex: LogIndex = LogIndex(0);
  compactedTerm: Term = Term(0);
  entries: Entry[] = [];
  /** The entries that were compacted. */
  longLog: Entry[] = [];
  appliedIndex: LogIndex = LogIndex(0);
  configuration: Configuration;
  isQuarantined = false;

  constructor(configuration: Configuration) {
    this.configuration = configuration;
  }

  write(write: Write): void {
    if (write.hardState !== null) {
      this.hardState = write.hardState;
    }
    if (write.snapshot !== null) {
      this.compactedIndex = write.snapshot.index;
      this.compactedTerm = write.snapshot.term;
      this.appliedIndex = write.snapshot.index;
      this.configuration = write.snapshot.configuration;
      this.entries = [];
      this.isQuarantined = false;
    }
    const first = write.entries[0];
    if (first !== undefined) {
      this.entries.length = first.index - this.compactedIndex - 1;
      this.entries.push(...write.entries);
    }
  }

  apply(index: LogIndex, configuration: Configuration): void {
    this.appliedIndex = index;
    this.configuration = configuration;
  }

  compact(index: LogIndex, term: Term): void {
    this.longLog.push(...this.entries.slice(0, index - this.compactedIndex));
    this.entries = this.entries.slice(index - this.compactedIndex);
    this.compactedIndex = index;
    this.compactedTerm = term;
  }

  /** Returns at most `count` wanted entries, or null if the disk does not have them. */
  read({ first, last }: WantedEntries, count: number): OldEntries | null {
    const all = [{ index: 0, term: Term(0) }, ...this.longLog, ...this.entries];
    const previous = all.find(({ index }) => index === first - 1);
    const entries = [...this.longLog, ...this.entries]
      .filter(({ index }) => index >= first && index <= last)
      .slice(0, count);
    return previous === undefined || entries[0]?.index !== first
      ? null
      : { prevTerm: previous.term, entries };
  }

  restore(): RestoredState {
    return {
      hardState: this.hardState,
      compactedIndex: this.compactedIndex,
      compactedTerm: this.compactedTerm,
      entries: this.entries,
      appliedIndex: this.appliedIndex,
      configuration: this.configuration,
      isQuarantined: this.isQuarantined,
    };
  }
}
