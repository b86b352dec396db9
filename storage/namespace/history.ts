import { assert } from "../../cluster/assert.ts";
import { uint } from "../codec/fields.ts";
import { ByteReader, decodeWith } from "../codec/wire-codec.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import { keyOfNumber } from "../disk/keys.ts";
import type { FoundRow, StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import { KeyTree } from "./key-tree.ts";
import { bytesOfId, skipsField } from "./message-codec.ts";
import type { SkippedRevisions } from "./messages.ts";
import {
  bytesOfVersion,
  type NamespaceRange,
  type KeyValue,
  namespaceLimits,
  type HistoryPosition,
} from "./requests.ts";
import {
  after,
  type HistoryChange,
  changeField,
  type NamespaceCounters,
  countersField,
  firstCounters,
  type KeyHead,
  headField,
  isBefore,
  keyOfPosition,
  keyValueOf,
  readChange,
} from "./rows.ts";

/** The value of a deletion, and of a read without values. */
export const noValue: Uint8Array = new Uint8Array(0);

/** Maximum number of skipped ranges. One more compacts the history up to the oldest. */
const skipsMax = 1000;

/** The versions of all keys of a namespace. README.md describes the rows. */
export class NamespaceHistory {
  counters: NamespaceCounters = { ...firstCounters };
  /** Receives each change when its revision ends. */
  onChange: (change: HistoryChange, revision: number) => void = () => {};
  readonly #store: StateStore;
  readonly #keys: KeyTree;
  /** The id of a lease, followed by one of its keys. */
  readonly #leaseKeys: KeyTree;
  /** The changes of the revision that is being made. */
  #pending: HistoryChange[] = [];
  #savedRevision = 0;
  #skips: readonly SkippedRevisions[] = [];

  constructor(store: StateStore) {
    this.#store = store;
    this.#keys = new KeyTree(store, stateTable.namespaceKeys);
    this.#leaseKeys = new KeyTree(store, stateTable.namespaceLeaseKeys);
    this.reload();
  }

  /** Estimated size of the rows that `flush` would write. */
  get changedBytes(): number {
    return this.#keys.changedBytes + this.#leaseKeys.changedBytes;
  }

  /** Reads the counters from the current state, and forgets all pages. */
  reload(): void {
    const stored = this.#store.read(stateTable.namespaceCounters, soleRow, countersField.read);
    this.counters = stored ?? { ...firstCounters };
    this.#savedRevision = this.counters.revision;
    this.#skips = this.#store.read(stateTable.namespaceGaps, soleRow, skipsField.read) ?? [];
    this.#keys.reload();
    this.#leaseKeys.reload();
  }

  /** Writes the changed pages. */
  flush(): void {
    this.#keys.flush();
    this.#leaseKeys.flush();
  }

  saveCounters(): void {
    const { revision, compacted, swept } = this.counters;
    assert(this.#pending.length === 0, "a command of a namespace ends its revision");
    assert(revision >= this.#savedRevision, "the revision of a namespace only grows");
    assert(
      compacted <= revision && swept <= Math.max(0, compacted),
      "a namespace compacts only revisions that it has, and sweeps only compacted ones",
    );
    this.#savedRevision = revision;
    this.#store.write(stateTable.namespaceCounters, soleRow, countersField.write, this.counters);
  }

  /** Returns the newest change of a key, which may be a deletion. */
  head(key: Uint8Array): KeyHead | null {
    return key.length > namespaceLimits.keyBytes ? null : this.#headIn(this.#headRow(key));
  }

  /** Returns a change, or null if there is none or a sweep has removed it. */
  change(at: HistoryPosition): HistoryChange | null {
    if (at.revision > this.counters.revision) {
      return this.#pending[at.sub] ?? null;
    }
    return this.#store.read(stateTable.namespaceChanges, keyOfPosition(at), changeField.read);
  }

  /** Returns the position after that of `change`. A revision without changes may begin a gap. */
  next(at: HistoryPosition, change: Pick<HistoryChange, "isLast"> | null): HistoryPosition {
    if (change !== null) {
      return change.isLast ? after(at.revision) : { revision: at.revision, sub: at.sub + 1 };
    }
    const end = this.skipOver(at.revision)?.end ?? this.endOfGap(at.revision);
    return { revision: end ?? at.revision + 1, sub: 0 };
  }

  /** Returns the skip that has left out a revision, if there is one. */
  skipOver(revision: number): SkippedRevisions | undefined {
    return this.skipsBetween(revision, revision + 1)[0];
  }

  /** Returns the skips that have left out some revision from `from` to before `until`. */
  skipsBetween(from: number, until: number): readonly SkippedRevisions[] {
    const isPast = from >= (this.#skips.at(-1)?.end ?? 0);
    return isPast ? [] : this.#skips.filter(({ first, end }) => first < until && from < end);
  }

  /** The present revision, without the skips that no change has followed. */
  get revisionBeforeSkips(): number {
    return this.#skips.reduceRight(
      (revision, { first, end }) => (revision === end ? first - 1 : revision),
      this.counters.revision,
    );
  }

  /** Returns the revision that is `count` below the compacted one. Skipped ones do not count. */
  trailing(count: number): number {
    let revision = this.counters.compacted - count;
    for (const { first, end } of this.skipsBetween(
      revision,
      this.counters.compacted,
    ).toReversed()) {
      revision -= Math.min(end, this.counters.compacted) - first;
    }
    return revision;
  }

  /** Continues at a higher revision, and keeps the history. */
  skip(end: number): void {
    const { counters } = this;
    // The next sweep begins at `swept`, and the present one is at `sweep`.
    const oldest = Math.min(counters.swept, counters.sweep.revision);
    const kept = this.#skips.filter((skip) => skip.end > oldest);
    this.#skips = [...kept, { first: counters.revision + 1, end }];
    counters.revision = end;
    counters.compacted = Math.max(counters.compacted, kept.at(-skipsMax)?.end ?? -1);
    this.#store.write(stateTable.namespaceGaps, soleRow, skipsField.write, this.#skips);
  }

  /** Returns the revision after the gap that begins at this one, or null if none begins here. */
  endOfGap(revision: number): number | null {
    return this.#store.read(stateTable.namespaceGaps, keyOfNumber(revision), uint.read);
  }

  /** Records that the changes from the revision `first` to before `end` are unknown. */
  noteGap(first: number, end: number): void {
    this.#store.write(stateTable.namespaceGaps, keyOfNumber(first), uint.write, end);
  }

  /** Returns the key as it was at a position, or now. Null if it did not exist. */
  version(key: Uint8Array, at: HistoryPosition | null, withValue: boolean): KeyValue | null {
    const head = this.head(key);
    if (head !== null && !withValue && (at === null || isBefore(head, at))) {
      const { createRevision, revision: modRevision, version, lease } = head;
      const value = noValue;
      return version === 0 ? null : { key, value, createRevision, modRevision, version, lease };
    }
    for (let place: HistoryPosition | null = head; place !== null;) {
      const change = this.change(place);
      if (change !== null && (at === null || isBefore(place, at))) {
        const value = withValue ? change.value : noValue;
        return change.version === 0 ? null : keyValueOf({ ...change, value }, place.revision);
      }
      place = change?.previous ?? null;
    }
    return null;
  }

  /** Returns the number of keys that a range has now. */
  count({ start, end }: NamespaceRange): number {
    return isOneKey(start, end)
      ? Number((this.head(start)?.version ?? 0) > 0)
      : this.#keys.count(latin1Of(start), end && latin1Of(end));
  }

  /** Returns the first keys of a range. `withDeleted` adds those that older revisions may have. */
  list({ start, end }: NamespaceRange, limit: number, withDeleted = false): readonly Uint8Array[] {
    if (isOneKey(start, end)) {
      return withDeleted || this.count({ start, end }) > 0 ? [start] : [];
    }
    const keys = this.#keys.list(latin1Of(start), end && latin1Of(end), limit, withDeleted);
    return keys.map((key) => Buffer.from(key, "latin1"));
  }

  countOfLease(id: bigint): number {
    const prefix = latin1Of(bytesOfId(id));
    return this.#leaseKeys.count(prefix, `${prefix}\uffff`);
  }

  /** Returns the first keys of a lease from `start` on. */
  listOfLease(id: bigint, start: Uint8Array, limit: number): readonly Uint8Array[] {
    const prefix = latin1Of(bytesOfId(id));
    return this.#leaseKeys
      .list(prefix + latin1Of(start), `${prefix}\uffff`, limit, false)
      .map((key) => Buffer.from(key.slice(prefix.length), "latin1"));
  }

  /** Adds a put to the revision that is being made. With a null value, it adds a deletion. */
  write(key: Uint8Array, value: Uint8Array | null, lease: bigint): void {
    const at = { revision: this.counters.revision + 1, sub: this.#pending.length };
    this.#pending.push(this.#advance(at, key, value, lease));
  }

  /** Like `write`, but stores the change at once, in a revision that the counters have already. */
  writeAt(
    at: HistoryPosition,
    isLast: boolean,
    key: Uint8Array,
    value: Uint8Array | null,
    lease: bigint,
  ): void {
    const change = { ...this.#advance(at, key, value, lease), isLast };
    this.#add(this.#store.absent(stateTable.namespaceChanges, keyOfPosition(at)), change);
    this.onChange(change, at.revision);
  }

  /** Moves the head of a key to a new change, and returns that change. */
  #advance(
    { revision, sub }: HistoryPosition,
    key: Uint8Array,
    value: Uint8Array | null,
    lease: bigint,
  ): HistoryChange {
    const row = this.#headRow(key);
    const previous = this.#headIn(row);
    const version = value === null ? 0 : (previous?.version ?? 0) + 1;
    const createRevision = version <= 1 ? version * revision : (previous?.createRevision ?? 0);
    this.#setHead(row, key, previous, { revision, sub, createRevision, version, lease });
    value ??= noValue;
    return { key, value, createRevision, version, lease, previous, isLast: false };
  }

  /** Ends the revision that is being made, unless it has no change. Returns its size. */
  commit(): number {
    const changes = this.#pending;
    if (changes.length > 0) {
      this.#pending = [];
      const revision = ++this.counters.revision;
      changes.forEach((change, sub) => {
        const key = keyOfPosition({ revision, sub });
        const row = this.#store.absent(stateTable.namespaceChanges, key);
        this.#add(row, sub === changes.length - 1 ? { ...change, isLast: true } : change);
        this.onChange(change, revision);
      });
    }
    return changes.length;
  }

  /** Stores a key of a backup with its own revisions, unless the key exists. */
  load(kv: KeyValue): void {
    const row = this.#headRow(kv.key);
    if (row.record === null) {
      const at = { revision: kv.modRevision, sub: this.#keys.count("", null) };
      // After `unload`, another key of this revision may have had the same number.
      while (this.#changeRow(at).record !== null) {
        at.sub += 1;
      }
      this.#setHead(row, kv.key, null, { ...kv, ...at });
      this.#add(this.#changeRow(at), { ...kv, previous: null, isLast: true });
      this.counters.revision = Math.max(this.counters.revision, kv.modRevision);
    }
  }

  /**
   * Returns false if the namespace has seen a later attempt of a restore. Otherwise records this
   * attempt, so that earlier ones are refused from now on.
   */
  admits(attempt: number): boolean {
    const row = this.#store.find(stateTable.restoreStage, soleRow);
    const body = this.#store.body(row);
    const latest = body === null ? 0 : decodeWith(uint.read, body);
    if (attempt > latest) {
      this.#store.put(row, uint.write, attempt);
    }
    return attempt >= latest;
  }

  /** Removes a key that `load` has stored, if there is one. Returns its lease, or 0. */
  unload(key: Uint8Array): bigint {
    const head = this.head(key);
    if (head !== null) {
      this.forget(head);
      this.#store.delete(this.#headRow(key));
      this.#keys.remove(latin1Of(key));
    }
    if (head !== null && head.lease !== 0n) {
      this.#leaseKeys.remove(latin1Of(bytesOfId(head.lease)) + latin1Of(key));
    }
    return head?.lease ?? 0n;
  }

  /** Continues at a much higher revision, and counts all earlier ones as compacted. */
  jump(revision: number): void {
    this.noteGap(this.counters.revision + 1, revision);
    Object.assign(this.counters, { revision, compacted: revision });
  }

  /** Runs code that reads old changes only once, so that they displace nothing from the cache. */
  readingOnce(run: () => void): void {
    this.#store.stored.readingOnce(run);
  }

  /** Returns a stored change and the size of its value, but need not read that value. */
  withoutValue(
    at: HistoryPosition,
  ): { row: FoundRow; change: Omit<HistoryChange, "value">; valueBytes: number } | null {
    const row = this.#store.findHead(stateTable.namespaceChanges, keyOfPosition(at));
    const body = this.#store.body(row);
    const change = body && readChange(new ByteReader(body), row.tail === undefined);
    return change && { row, change, valueBytes: (row.tail ?? change.value).length };
  }

  /** Removes the row of a change, if it has one. Returns the size of its version. */
  forget(at: HistoryPosition): number {
    const found = this.withoutValue(at);
    if (found === null) {
      return 0;
    }
    const { row, change, valueBytes } = found;
    const bytes = bytesOfVersion({ key: change.key, value: noValue }) + valueBytes;
    const head = change.version === 0 ? this.head(change.key) : null;
    if (head?.revision === at.revision && head.sub === at.sub) {
      this.#store.delete(this.#headRow(change.key));
      this.#keys.remove(latin1Of(change.key));
    }
    this.#store.delete(row);
    this.counters.usedBytes -= bytes;
    return bytes;
  }

  #add(row: FoundRow, change: HistoryChange): void {
    this.#store.put(row, changeField.write, change, change.value);
    this.counters.usedBytes += bytesOfVersion(change);
  }

  #setHead(row: FoundRow, key: Uint8Array, previous: KeyHead | null, head: KeyHead): void {
    this.#store.put(row, headField.write, head);
    if (previous === null || previous.version > 0 !== head.version > 0) {
      this.#keys.set(latin1Of(key), head.version > 0);
    }
    const before = previous?.lease ?? 0n;
    if (before !== head.lease && before !== 0n) {
      this.#leaseKeys.remove(latin1Of(bytesOfId(before)) + latin1Of(key));
    }
    if (before !== head.lease && head.lease !== 0n) {
      this.#leaseKeys.set(latin1Of(bytesOfId(head.lease)) + latin1Of(key), true);
    }
  }

  #changeRow(at: HistoryPosition): FoundRow {
    return this.#store.find(stateTable.namespaceChanges, keyOfPosition(at));
  }

  #headRow(key: Uint8Array): FoundRow {
    return this.#store.find(stateTable.namespaceHeads, key);
  }

  #headIn(row: FoundRow): KeyHead | null {
    const body = this.#store.body(row);
    return body === null ? null : decodeWith(headField.read, body);
  }
}

/** Returns whether a range can have no key but `start`. */
export function isOneKey(start: Uint8Array, end: Uint8Array | null): boolean {
  return (
    end?.length === start.length + 1 &&
    end[start.length] === 0 &&
    start.every((byte, at) => byte === end[at])
  );
}
