import type { LogVerdict } from "../../cluster/multiraft/interfaces/store.ts";
import { type Entry, LogIndex, type ShardId } from "../../cluster/types.ts";
import { type Database, pairsOf } from "../disk/database.ts";
import type { FoundChanges, LogChange, TurnChanges } from "./journal.ts";
import { decodeJournalRecord } from "./journal.ts";
import { JournalIndex } from "./journal-index.ts";
import { journalKey, journalRange, turnOf } from "../disk/keys.ts";
import type { ShardHead } from "./shard-head.ts";
import { readStateNote } from "./state-note.ts";

/** The log of one replica as found in the journal. */
export interface FoundLog {
  readonly head: ShardHead;
  /** If the verdict is `ok`, all entries after the compacted index up to the recorded end. */
  readonly entries: readonly Entry[];
  readonly verdict: LogVerdict;
}

/** The result of replaying the journal. */
export interface FoundJournal {
  /** The log of each replica, or null if its head could not be read. */
  readonly logs: ReadonlyMap<ShardId, FoundLog | null>;
  readonly index: JournalIndex;
  /** The turn at which the replay began. No replica relies on older turns. */
  readonly firstTurn: number;
  /** Number of the newest turn, or 0 if there is none. */
  readonly lastTurn: number;
  /** Whether a turn in the middle is missing or unreadable. */
  readonly isBroken: boolean;
}

/** Reads the needed turns of the journal, from the oldest to the newest. */
export async function replayJournal(
  database: Database,
  journalBytesMax: number,
): Promise<FoundJournal> {
  const index = new JournalIndex(journalBytesMax);
  const logs = new Map<ShardId, ReplayedLog>();
  let lastTurn = 0;
  let isBroken = false;
  const firstTurn = await firstNeededTurn(database);
  const needed = { gte: journalKey(firstTurn), lt: journalRange.lt };
  for await (const [key, value] of pairsOf(database, needed)) {
    const turn = turnOf(key);
    const changes = decodeJournalRecord(key, value);
    isBroken ||= changes === null || (lastTurn > 0 && turn !== lastTurn + 1);
    lastTurn = turn;
    if (changes !== null) {
      replayTurn(logs, changes);
    }
    index.add(turn, value.length, readable(changes));
  }
  return {
    logs: new Map([...logs].map(([shard, log]) => [shard, log.found()])),
    index,
    firstTurn,
    lastTurn,
    isBroken,
  };
}

/** Returns the first needed turn according to the newest one, or 0 if that does not name it. */
async function firstNeededTurn(database: Database): Promise<number> {
  const iterator = database.iterate(journalRange, { reverse: true });
  const [newest] = await iterator.next(1).finally(() => iterator.close());
  return newest === undefined ? 0 : (readStateNote(...newest)?.firstNeeded ?? 0);
}

function replayTurn(logs: Map<ShardId, ReplayedLog>, changes: FoundChanges): void {
  for (const [shard, change] of changes) {
    if (change === null) {
      logs.delete(shard);
      continue;
    }
    const log = logs.get(shard) ?? new ReplayedLog();
    logs.set(shard, log);
    log.replay(change);
  }
}

/** Returns the changes that are not damaged. */
function readable(changes: FoundChanges | null): TurnChanges {
  const found = new Map<ShardId, LogChange | null>();
  for (const [shard, change] of changes ?? []) {
    if (change !== "damaged") {
      found.set(shard, change);
    }
  }
  return found;
}

/** The log of one replica during the replay. */
class ReplayedLog {
  #head: ShardHead | null = null;
  readonly #entries = new Map<number, Entry>();
  /** First index that damage since the last reset may have affected, or null. */
  #damagedFrom: LogIndex | null = null;

  replay(change: LogChange | "damaged"): void {
    if (change === "damaged") {
      this.#damagedFrom ??= LogIndex((this.#head?.lastIndex ?? 0) + 1);
      return;
    }
    const { head, isReset, appended, repeated } = change;
    const lastBefore = this.#head?.lastIndex ?? 0;
    if (isReset) {
      this.#entries.clear();
      this.#damagedFrom = null;
    }
    const [first] = appended;
    this.#delete(first?.index ?? lastBefore + 1, lastBefore);
    this.#delete((this.#head?.compactedIndex ?? 0) + 1, head.compactedIndex);
    for (const entry of [...appended, ...repeated]) {
      this.#entries.set(entry.index, entry);
    }
    this.#head = head;
  }

  /** Deletes entries. Stops at an empty log, because the range may have billions of indexes. */
  #delete(first: number, last: number): void {
    for (let index = first; index <= last && this.#entries.size > 0; index++) {
      this.#entries.delete(index);
    }
  }

  found(): FoundLog | null {
    return this.#head === null ? null : this.#check(this.#head);
  }

  /**
   * Verifies the log. No entry may be missing between the compacted index and the recorded end.
   * Terms must not go back, and must not be higher than the term of the hard state.
   */
  #check(head: ShardHead): FoundLog {
    const { compactedIndex, compactedTerm, lastIndex, hardState } = head;
    const entries: Entry[] = [];
    const result = (verdict: LogVerdict): FoundLog => ({ head, entries, verdict });
    if (this.#damagedFrom !== null) {
      return result({ type: "corrupt", index: this.#damagedFrom });
    }
    if (compactedTerm > hardState.term || compactedIndex > lastIndex) {
      return result({ type: "corrupt", index: compactedIndex });
    }
    let term = compactedTerm;
    for (let index = compactedIndex + 1; index <= lastIndex; index++) {
      const entry = this.#entries.get(index);
      if (entry === undefined) {
        return result({ type: "hole", index: LogIndex(index) });
      }
      if (entry.term < term || entry.term > hardState.term) {
        return result({ type: "corrupt", index: LogIndex(index) });
      }
      // Copy the payload, because a view would keep the whole record of its turn in memory.
      entries.push({ ...entry, payload: new Uint8Array(entry.payload) });
      term = entry.term;
    }
    return result({ type: "ok" });
  }
}
