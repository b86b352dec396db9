import { assert } from "../../cluster/assert.ts";
import * as field from "../codec/fields.ts";
import { decodeWith } from "../codec/wire-codec.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import { type NamespaceHistory, noValue } from "./history.ts";
import { int64 } from "./message-codec.ts";
import { namespaceLimits, type NamespaceRange } from "./requests.ts";

/** A range that still has `keys` keys to delete. The next deletion gets the number `sub`. */
export interface RangeToDelete extends NamespaceRange {
  readonly sub: number;
  readonly keys: number;
}

/** The deletions of a revision that have no rows yet. */
export interface PendingDeletions {
  readonly revision: number;
  /** The number of all changes of the revision. */
  readonly changes: number;
  /** If not 0, only the keys of this lease are deleted. */
  readonly lease: bigint;
  /** They do not overlap, and each has keys. */
  readonly parts: readonly RangeToDelete[];
}

const { bytes, list, optional, struct, uint } = field;

const remainderField = field.versioned(
  "the rest of a deletion",
  1,
  struct<PendingDeletions>({
    revision: uint,
    changes: uint,
    lease: int64,
    parts: list(
      struct<RangeToDelete>({ start: bytes, end: optional(bytes), sub: uint, keys: uint }),
    ),
  }),
);

/** Writes the rows of a revision with many deletions, some in each log entry; see README.md. */
export class LongDeletion {
  readonly #store: StateStore;
  readonly #history: NamespaceHistory;
  #remainder: PendingDeletions | null = null;

  constructor(store: StateStore, history: NamespaceHistory) {
    this.#store = store;
    this.#history = history;
    this.reload();
  }

  /** Null unless a deletion is in progress. */
  get remainder(): PendingDeletions | null {
    return this.#remainder;
  }

  /** The newest revision whose changes all have their rows. */
  get completeRevision(): number {
    return this.#remainder === null
      ? this.#history.counters.revision
      : this.#remainder.revision - 1;
  }

  /** The number of deleted keys that the rows still show. */
  get keysLeft(): number {
    return this.#remainder?.parts.reduce((sum, { keys }) => sum + keys, 0) ?? 0;
  }

  reload(): void {
    this.#remainder = pendingDeletionsIn(this.#store);
  }

  /** Takes over the deletions of the present revision. No key may change until they are done. */
  begin(remainder: Omit<PendingDeletions, "revision">): void {
    assert(this.#remainder === null, "a namespace has one long deletion at a time");
    this.#save({ ...remainder, revision: this.#history.counters.revision });
  }

  /** Writes the next deletions, if there are any. */
  step(): void {
    if (this.#remainder === null) {
      return;
    }
    const { revision, changes, lease, parts } = this.#remainder;
    const history = this.#history;
    let room: number = namespaceLimits.stepKeys;
    const rest = parts.map((part) => {
      const count = Math.min(room, part.keys);
      if (count === 0) {
        return part;
      }
      const keys =
        lease === 0n ? history.list(part, count) : history.listOfLease(lease, noValue, count);
      assert(keys.length === count, "the keys of a long deletion do not change");
      keys.forEach((key, at) => {
        const sub = part.sub + at;
        history.writeAt({ revision, sub }, sub === changes - 1, key, null, 0n);
      });
      room -= count;
      return { ...part, sub: part.sub + count, keys: part.keys - count };
    });
    this.#save({ revision, changes, lease, parts: rest });
  }

  #save(all: PendingDeletions): void {
    const parts = all.parts.filter(({ keys }) => keys > 0);
    const remainder = parts.length === 0 ? null : { ...all, parts };
    this.#store.set(stateTable.namespaceDeletion, soleRow, remainderField.write, remainder);
    this.reload();
  }
}

/** Returns the pending deletions of a state, or null if it has none. */
function pendingDeletionsIn(state: StateStore): PendingDeletions | null {
  const body = state.get(stateTable.namespaceDeletion, soleRow);
  // The buffer of a row may be used again.
  return body && decodeWith(remainderField.read, Buffer.from(body));
}

/** Returns whether a key is deleted, although its rows still show it with this lease. */
export function isDeleted(
  remainder: PendingDeletions | null,
  key: Uint8Array,
  lease: bigint,
): boolean {
  if (remainder === null || remainder.lease !== 0n) {
    return remainder?.lease === lease;
  }
  return remainder.parts.some((part) => contains(part, key));
}

/** Returns whether a range has a key. */
export function contains({ start, end }: NamespaceRange, key: Uint8Array): boolean {
  return Buffer.compare(key, start) >= 0 && isBelow(key, end);
}

/** Returns whether two ranges may have a key in common. */
export function overlap(a: NamespaceRange, b: NamespaceRange): boolean {
  return isBelow(a.start, b.end) && isBelow(b.start, a.end);
}

/** Returns the pieces of a range outside of `taken`, which are in order and do not overlap. */
export function without(range: NamespaceRange, taken: readonly NamespaceRange[]): NamespaceRange[] {
  const pieces: NamespaceRange[] = [];
  let start: Uint8Array | null = range.start;
  for (const other of taken.filter((each) => overlap(each, range))) {
    pieces.push({ start: start ?? other.start, end: other.start });
    start = other.end;
  }
  const all = start === null ? pieces : [...pieces, { start, end: range.end }];
  return all.filter((piece) => isBelow(piece.start, piece.end));
}

function isBelow(key: Uint8Array, end: Uint8Array | null): boolean {
  return end === null || Buffer.compare(key, end) < 0;
}
