import { LogIndex } from "../../cluster/types.ts";
import { struct, uint, versioned } from "../codec/fields.ts";
import { ByteReader } from "../codec/wire-codec.ts";
import type { ChangeEvent } from "../commands/commands.ts";
import type { FeedStamp } from "../commands/entry-payload.ts";
import { StoreFailure } from "../disk/failure.ts";
import { keyOfNumber } from "../disk/keys.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import {
  decodeFeedRow,
  type FeedChange,
  type FeedPosition,
  readFeedPosition,
  valueOfChange,
  writeFeedRow,
} from "./changes.ts";

/** The bounds of a feed. Its rows have the numbers from `first` to before `next`. */
export interface FeedHead {
  first: number;
  next: number;
  bytes: number;
  /** The feed has every change above this revision, and every log entry after this position. */
  goneRevision: number;
  gonePosition: number;
  /** No change in the feed has a higher revision. */
  newest: number;
}

/** The events of one log entry, and the size of the rows that were read for them. */
export interface FeedEntry {
  readonly index: LogIndex;
  readonly events: readonly ChangeEvent[];
  readonly bytes: number;
}

const headField = versioned(
  "the head of a feed",
  1,
  struct<FeedHead>({
    ...{ first: uint, next: uint, bytes: uint },
    ...{ goneRevision: uint, gonePosition: uint, newest: uint },
  }),
);

/* These sizes decide the content of the state, so they are equal on every replica. */
const rowBytesMax = 64 * 1024;
/** A value of this size is the tail of a row of its own, which points to the bytes of the log. */
const ownRowBytesMin = 2048;
/** Size of the rows that one entry may remove or one call may read, and the least cost of a row. */
const stepBytes = 256 * 1024;
const rowCostMin = 1024;
/**
 * An idle shard removes old rows only after this further delay. So a busy shard removes them with
 * its ordinary log entries, and needs no extra ones.
 */
const idleDelayMs = 30_000;

/** The recent changes of a shard, in its replicated state; see README.md. */
export class StoredFeed {
  readonly #store: StateStore;
  readonly #revision: () => number;
  #head: FeedHead | null = null;
  #isChanged = false;
  /** The position of the first row, if it has been read. */
  #oldest: FeedPosition | null = null;
  #stamp: FeedStamp | undefined;
  #changes: FeedChange[] = [];

  /** `revision` returns the current revision of the shard or the namespace. */
  constructor(store: StateStore, revision: () => number) {
    this.#store = store;
    this.#revision = revision;
    this.reload();
  }

  /** Whether the shard has a feed, even one that is being removed. */
  get exists(): boolean {
    return this.#head !== null;
  }

  get head(): Readonly<FeedHead> {
    return this.#head ?? this.#emptyHead(this.#store.position);
  }

  /** Whether the present log entry wants its changes to be added. */
  get isOn(): boolean {
    return this.#stamp !== undefined;
  }

  /** Reads the head from the current state. */
  reload(): void {
    this.#head = this.#store.read(stateTable.feedHead, soleRow, headField.read);
    this.#isChanged = false;
    this.#oldest = null;
  }

  /** Must be called before the commands of a log entry. */
  begin(stamp: FeedStamp | undefined): void {
    this.#stamp = stamp;
    if (stamp !== undefined && this.#head === null) {
      this.#head = this.#emptyHead(this.#store.position - 1);
      this.#isChanged = true;
    }
  }

  add(change: FeedChange): void {
    this.#changes.push(change);
  }

  /** Must be called after the commands. `isWhole` is false if keys have changed without `add`. */
  end(isWhole: boolean): void {
    const [head, stamp] = [this.#head, this.#stamp];
    if (head === null) {
      return;
    }
    const [changes, bytesBefore] = [this.#changes, head.bytes];
    this.#changes = [];
    this.#stamp = undefined;
    if (stamp !== undefined && isWhole) {
      this.#write(head, stamp, changes);
    } else {
      this.interrupt();
    }
    this.#trim(head, stamp, stepBytes + 2 * (head.bytes - bytesBefore));
    if (stamp === undefined && head.first === head.next) {
      this.#head = null;
    }
  }

  /** Records that the state has changed without the feed. Readers of earlier changes get a gap. */
  interrupt(): void {
    if (this.#head !== null) {
      this.#lose(this.#head, { revision: this.#revision(), position: this.#store.position });
    }
  }

  /** Writes the head, if it has changed. */
  flush(): void {
    if (this.#isChanged) {
      this.#isChanged = false;
      this.#store.set(stateTable.feedHead, soleRow, headField.write, this.#head);
    }
  }

  /** Returns whether old rows should be removed, which needs a log entry with this stamp. */
  needsEntry(stamp: (() => FeedStamp | undefined) | undefined): boolean {
    const current = this.#head && stamp?.();
    const late = current ? { ...current, keepMs: current.keepMs + idleDelayMs } : undefined;
    return this.#head !== null && this.#mayTrim(this.#head, late);
  }

  /**
   * Returns some encoded rows and the number of the next one. It begins at the row `from`, or with
   * the first one that may have a change above the revision `after`.
   */
  rows(after: number, from: number | null): { rows: Uint8Array[]; next: number } {
    const { head } = this;
    const rows: Uint8Array[] = [];
    let next = Math.max(head.first, from ?? this.#search(({ revision }) => revision > after));
    for (let cost = 0; next < head.next && cost < stepBytes; next++) {
      const body = this.#bodyOf(next);
      rows.push(body);
      cost += Math.max(rowCostMin, body.length);
    }
    return { rows, next };
  }

  /** Like `ChangeHistory.since`, but the events have no previous records. */
  since(index: LogIndex): Iterable<FeedEntry> | null {
    return this.reaches(index) ? this.#entries(this.#search((it) => it.position > index)) : null;
  }

  /** Returns whether the feed has the changes of all log entries after this one. */
  reaches(index: number): boolean {
    return this.#head !== null && this.#head.gonePosition <= index;
  }

  *#entries(from: number): Generator<FeedEntry> {
    let entry: { index: LogIndex; events: ChangeEvent[]; bytes: number } | null = null;
    for (let number = from; number < this.head.next; number++) {
      const body = this.#bodyOf(number);
      const { position, changes } = decodeFeedRow(body);
      if (entry !== null && entry.index !== position) {
        yield entry;
        entry = null;
      }
      entry ??= { index: LogIndex(position), events: [], bytes: 0 };
      entry.events.push(...changes.flatMap(eventsOf));
      entry.bytes += Math.max(rowCostMin, body.length);
    }
    yield* entry === null ? [] : [entry];
  }

  #emptyHead(gonePosition: number): FeedHead {
    return { first: 0, next: 0, bytes: 0, goneRevision: this.#revision(), gonePosition, newest: 0 };
  }

  #write(head: FeedHead, { atMs }: FeedStamp, all: readonly FeedChange[]): void {
    const place = { position: this.#store.position, revision: this.#revision(), atMs };
    const isOwnRow = (change?: FeedChange): boolean =>
      (change ? (valueOfChange(change)?.length ?? 0) : Infinity) >= ownRowBytesMin;
    let [from, bytes] = [0, 0];
    all.forEach((change, at) => {
      const value = valueOfChange(change);
      const resource = change.type === "answer" ? change.resource.length : 0;
      bytes += change.key.length + resource + (value?.length ?? 0);
      if (bytes >= rowBytesMax || isOwnRow(change) || isOwnRow(all[at + 1])) {
        const row = this.#store.absent(stateTable.feed, keyOfNumber(head.next++));
        const changes = all.slice(from, at + 1);
        head.bytes += this.#store.put(row, writeFeedRow, { ...place, changes }, value);
        head.newest = place.revision;
        this.#isChanged = true;
        [from, bytes] = [at + 1, 0];
      }
    });
  }

  #trim(head: FeedHead, stamp: FeedStamp | undefined, budget: number): void {
    while (budget > 0 && this.#mayTrim(head, stamp)) {
      const row = this.#store.findHead(stateTable.feed, keyOfNumber(head.first));
      const bytes = (row.record?.length ?? 0) + (row.tail?.length ?? 0);
      this.#lose(head, placeOf(this.#store.body(row) ?? missing(head.first)));
      this.#store.delete(row);
      this.#oldest = null;
      head.first += 1;
      head.bytes -= bytes;
      budget -= Math.max(rowCostMin, bytes);
    }
  }

  #mayTrim(head: FeedHead, stamp: FeedStamp | undefined): boolean {
    if (head.first === head.next || stamp === undefined || head.bytes > stamp.bytesMax) {
      return head.first < head.next;
    }
    const { revision, atMs } = (this.#oldest ??= this.#placeOf(head.first));
    // A row from a clock that was far ahead must not stay for ever.
    return revision <= stamp.archived && Math.abs(stamp.atMs - atMs) >= stamp.keepMs;
  }

  #lose(head: FeedHead, { revision, position }: Omit<FeedPosition, "atMs">): void {
    head.goneRevision = Math.max(head.goneRevision, revision);
    head.gonePosition = Math.max(head.gonePosition, position);
    this.#isChanged = true;
  }

  /** Returns the number of the first row that passes a test, which all later rows pass, too. */
  #search(passes: (place: FeedPosition) => boolean): number {
    let { first: low, next: high } = this.head;
    while (low < high) {
      const middle = Math.floor((low + high) / 2);
      [low, high] = passes(this.#placeOf(middle)) ? [low, middle] : [middle + 1, high];
    }
    return low;
  }

  #placeOf(number: number): FeedPosition {
    const row = this.#store.findHead(stateTable.feed, keyOfNumber(number));
    return placeOf(this.#store.body(row) ?? missing(number));
  }

  #bodyOf(number: number): Uint8Array {
    return this.#store.get(stateTable.feed, keyOfNumber(number)) ?? missing(number);
  }
}

function placeOf(body: Uint8Array): FeedPosition {
  return readFeedPosition(new ByteReader(body));
}

function missing(number: number): never {
  throw new StoreFailure("corrupt", `the feed of a shard lacks its row ${number}`);
}

function eventsOf(change: FeedChange): ChangeEvent[] {
  if (change.type !== "key" || change.kind === "touch") {
    return [];
  }
  const { kind, key, record, revision, home } = change;
  return [{ kind, key, record, previous: null, revision, ...(home !== null && { home }) }];
}
