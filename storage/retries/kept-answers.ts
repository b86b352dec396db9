import * as field from "../codec/fields.ts";
import type { IdempotencyKey } from "../commands/commands.ts";
import type { RestoredAnswer } from "../commands/restore-commands.ts";
import type { TimePassedCommand } from "../commands/time-commands.ts";
import { keyOfNumber } from "../disk/keys.ts";
import type { StateLimits } from "../state/state-limits.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import type { FoundRow, StateStore } from "../state/state-store.ts";
import {
  type ByteReader,
  type ByteWriter,
  decodeWith,
  expectVersion,
} from "../codec/wire-codec.ts";
import {
  type StoredAnswer,
  type SharedAnswer,
  type BatchPosition,
  batchPositionOf,
  bytesOfRow,
  bytesOfWrite,
  decodeAnswer,
  decodeAnswerRow,
  decodeSharedAnswer,
  nameBytes,
  nameOfAnswer,
  nameOfBatch,
  type KeptWrite,
  writeAnswer,
  writeSharedAnswer,
} from "./answer-rows.ts";

/** State of an Idempotency-Key when a command with this key is applied. */
export type KeyState =
  /** The key has no answer yet. Pass `place` to `record` to keep the answer. */
  | { readonly type: "new"; readonly place: AnswerSlot }
  | { readonly type: "answered"; readonly outcome: Uint8Array }
  | { readonly type: "mismatch" }
  /** The key is new, but its client has used up its share of the space. */
  | { readonly type: "refused"; readonly retryAfterMs: number };

/** The rows that can take the answer to a new key. Valid until the next answer is recorded. */
export interface AnswerSlot {
  /** A row of its own. Null if `find` has not needed to read that row. */
  readonly own: NamedRow | null;
  /** Null unless the key is that of a write in a batch. */
  readonly inBatch: BatchPosition | null;
}

interface NamedRow {
  readonly name: Uint8Array;
  readonly row: FoundRow;
}

/** The row of a batch, in memory. It is written once for all writes that follow each other. */
interface OpenBatch extends NamedRow {
  readonly key: string;
  /** Null while the batch has no answer in this shard. */
  answer: SharedAnswer | null;
  bytes: number;
  isChanged: boolean;
}

/** The list of the answers that one log entry added. */
interface Page {
  /** The shard's clock when the entry was applied. */
  readonly clockMs: number;
  readonly names: readonly Uint8Array[];
}

/** The counters of a shard's kept answers. They are one row. */
interface Totals {
  /** `head` is the number of the oldest page, `tail` the number of the next new page. */
  head: number;
  tail: number;
  bytes: number;
  /** Time of the shard's clock in milliseconds; see `TimePassedCommand`. */
  clockMs: number;
}

/**
 * Maximum time that one `time_passed` command adds to the shard's clock. While a shard keeps
 * answers, its leader proposes such a command whenever this much time has passed.
 */
export const timePassedMsMax = 30_000;
/** Maximum number of answers that one `time_passed` removes, so that applying it stays fast. */
const removedMax = 128;
/** The same limit for a shard that serves no clients. */
const discardedMax = 1000;
/** Limits of the row of a batch. Further writes get rows of their own. */
const batchWritesMax = 256;
const batchBytesMax = 32 * 1024;
/** Key of the row with `KeptAnswers.#mixedBelow`, in the table of the totals. */
const mixedKey = Uint8Array.of(1);
/**
 * Maximum ratio of the space that a client uses to the free space. So a single client can use three
 * quarters of the space, many clients get equal shares, and there is always some space for a new
 * client.
 */
const shareOfFree = 3;

/**
 * Keeps the first outcome of each Idempotency-Key for a guaranteed time. An answer is never removed
 * early to make room for a new one. Instead, new keys of a client that has used up its share are
 * refused.
 *
 * All data is in the database, so neither memory nor the time to open a shard grows with the number
 * of answers. An answer is found by the hash of its key and resource, or in the row of its batch.
 * Rows expire in the order in which they were added, page by page.
 */
export class KeptAnswers {
  readonly #store: StateStore;
  readonly #limits: StateLimits;
  readonly #mayShare: () => boolean;
  #totals: Totals = { head: 0, tail: 0, bytes: 0, clockMs: 0 };
  #isChanged = false;
  /** Hashes of the answers that the current log entry has added. */
  #names: Uint8Array[] = [];
  /** Disk space of the answers of each client for which it has changed since the last `flush`. */
  readonly #clients = new Map<string, number>();
  #oldest: Page | null = null;
  #open: OpenBatch | null = null;
  /**
   * Only the pages below this number can list a write of a batch that has a row of its own. Null
   * before the first row of a batch, when any page can.
   */
  #mixedBelow: number | null = null;

  /** @param mayShare returns whether the writes of a batch may share a row now */
  constructor(store: StateStore, limits: StateLimits, mayShare: () => boolean) {
    this.#mayShare = mayShare;
    this.#store = store;
    this.#limits = limits;
    this.reload();
  }

  get isEmpty(): boolean {
    return this.#totals.head === this.#totals.tail;
  }

  get bytes(): number {
    return this.#totals.bytes;
  }

  get clockMs(): number {
    return this.#totals.clockMs;
  }

  /** Whether the oldest answer has expired. */
  get isDue(): boolean {
    return !this.isEmpty && this.#leftMs() <= 0;
  }

  /** Reads the counters of the current state. */
  reload(): void {
    const body = this.#store.get(stateTable.answerTotals, soleRow);
    this.#totals =
      body === null
        ? { head: 0, tail: 0, bytes: 0, clockMs: 0 }
        : decodeWith(totalsField.read, body);
    this.#isChanged = false;
    this.#names = [];
    this.#clients.clear();
    this.#oldest = null;
    this.#open = null;
    this.#mixedBelow = this.#store.read(stateTable.answerTotals, mixedKey, mixedField.read);
  }

  /** Looks for the answer to a key. Only a log entry may call it. */
  find(resource: Uint8Array, { key, fingerprint, client }: IdempotencyKey): KeyState {
    const inBatch = batchPositionOf(key);
    if (inBatch !== null) {
      const { answer } = this.#openBatch(inBatch.key);
      const write = writeIn(answer, inBatch, resource);
      if (write !== null) {
        return stateOf(answer?.fingerprint === fingerprint, write);
      }
    }
    const mayHaveRow = inBatch === null || this.#totals.head < (this.#mixedBelow ?? Infinity);
    const own = mayHaveRow ? this.#rowOf(nameOfAnswer(resource, key)) : null;
    const body = own && this.#store.body(own.row);
    if (body !== null) {
      const answer = decodeAnswer(body);
      return stateOf(answer.fingerprint === fingerprint, answer);
    }
    const free = this.#limits.answersBytesMax - this.#totals.bytes;
    return this.#bytesOf(client) < shareOfFree * free
      ? { type: "new", place: { own, inBatch } }
      : { type: "refused", retryAfterMs: Math.max(1000, this.isEmpty ? 0 : this.#leftMs()) };
  }

  /** Returns whether an answer is kept for this key. Changes nothing. */
  has(resource: Uint8Array, { key }: IdempotencyKey): boolean {
    const inBatch = batchPositionOf(key);
    return (
      (inBatch !== null &&
        writeIn(this.#batchOf(inBatch.key).answer, inBatch, resource) !== null) ||
      this.#store.lengthOf(stateTable.answers, nameOfAnswer(resource, key)) > 0
    );
  }

  /** Keeps the outcome of a key for which `find` returned `new`. */
  record({ own, inBatch }: AnswerSlot, idempotency: IdempotencyKey, write: KeptWrite): void {
    if (inBatch !== null && this.#mayShare() && this.#addToBatch(inBatch, idempotency, write)) {
      return;
    }
    const { key, client, fingerprint } = idempotency;
    const { resource, outcome } = write;
    const row = own ?? this.#rowOf(nameOfAnswer(resource, key));
    this.#addRow(row, { client, resource, fingerprint, outcome }, inBatch !== null);
  }

  /** Keeps an answer from a backup for the full time, unless its key has an answer. */
  restore(answer: RestoredAnswer): void {
    const own = this.#rowOf(answer.name);
    if (own.row.record === null) {
      this.#addRow(own, answer, true);
    }
  }

  /** Replaces the answer with this hash by one from another shard, or by none. */
  replace(name: Uint8Array, answer: Omit<StoredAnswer, "page"> | null): void {
    this.#remove(name, null);
    if (answer !== null) {
      this.#addRow(this.#rowOf(name), answer, true);
    }
  }

  /** Removes some writes from the row of a batch. */
  dropFromBatch(key: string, isDropped: (write: KeptWrite, at: number) => boolean): void {
    const batch = this.#openBatch(key);
    const { answer } = batch;
    answer?.writes.forEach((write, at) => {
      if (isDropped(write, at)) {
        answer.writes.delete(at);
        batch.isChanged = true;
        this.#count(answer.client, -bytesOfWrite(write));
      }
    });
    this.#closeBatch();
    if (answer?.writes.size === 0) {
      this.#remove(batch.name, null);
    }
  }

  /** Removes some answers although they have not expired. Returns 0 if there are none. */
  discard(): number {
    let count = 0;
    while (count < discardedMax && !this.isEmpty) {
      count += this.#removeOldest(discardedMax - count);
    }
    return count;
  }

  /** Removes the answer to a key. Returns its hash, or null if there is none. */
  remove(resource: Uint8Array, key: string): Uint8Array | null {
    const name = nameOfAnswer(resource, key);
    const hadRow = this.#remove(name, null);
    const inBatch = batchPositionOf(key);
    if (inBatch !== null && writeIn(this.#batchOf(inBatch.key).answer, inBatch, resource)) {
      this.dropFromBatch(inBatch.key, (_write, at) => at === inBatch.at);
      return name;
    }
    return hadRow ? name : null;
  }

  /** Writes the page of the current log entry. Call after the entry's last command. */
  endEntry(): void {
    this.#closeBatch();
    if (this.#names.length > 0) {
      const page = { clockMs: this.#totals.clockMs, names: this.#names };
      this.#store.put(this.#pageRow(this.#totals.tail), writePage, page);
      this.#names = [];
      this.#totals.tail += 1;
      this.#isChanged = true;
    }
  }

  /** Advances the shard's clock and removes expired answers. Returns whether it has advanced. */
  pass({ clockMs, elapsedMs }: TimePassedCommand): boolean {
    const isCounted = clockMs === this.#totals.clockMs && elapsedMs > 0;
    if (isCounted) {
      this.#totals.clockMs += Math.min(elapsedMs, timePassedMsMax);
      this.#isChanged = true;
    }
    for (let left = removedMax; left > 0 && this.isDue;) {
      left -= this.#removeOldest(left);
    }
    return isCounted;
  }

  /** Writes the counters that have changed. */
  flush(): void {
    for (const [client, bytes] of this.#clients) {
      const row = this.#store.find(stateTable.answerClients, Buffer.from(client));
      if (bytes === 0) {
        this.#store.delete(row);
      } else {
        this.#store.put(row, bytesField.write, bytes);
      }
    }
    this.#clients.clear();
    if (this.#isChanged) {
      this.#isChanged = false;
      this.#store.write(stateTable.answerTotals, soleRow, totalsField.write, this.#totals);
    }
  }

  #rowOf(name: Uint8Array): NamedRow {
    return { name, row: this.#store.find(stateTable.answers, name) };
  }

  /** Gives an answer a row of its own. */
  #addRow(
    { name, row }: NamedRow,
    answer: Omit<StoredAnswer, "page">,
    mayBeOfBatch: boolean,
  ): void {
    const { client, resource, fingerprint, outcome } = answer;
    const listed = { page: this.#list(name), client, resource, fingerprint, outcome };
    this.#store.put(row, writeAnswer, listed);
    this.#count(client, bytesOfRow(listed));
    if (mayBeOfBatch && this.#mixedBelow !== null) {
      this.#setMixedBelow(listed.page + 1);
    }
  }

  /** Returns false if the row of the batch is full, or belongs to another request. */
  #addToBatch({ key, at }: BatchPosition, idempotency: IdempotencyKey, write: KeptWrite): boolean {
    const { client, fingerprint } = idempotency;
    const batch = this.#openBatch(key);
    const answer = batch.answer ?? { page: -1, client, fingerprint, key, writes: new Map() };
    const added = bytesOfWrite(write) + (batch.answer === null ? bytesOfRow(answer) : 0);
    const isSame = answer.client === client && answer.fingerprint === fingerprint;
    const isFull = answer.writes.size >= batchWritesMax || batch.bytes + added > batchBytesMax;
    if (!isSame || isFull || answer.writes.has(at)) {
      return false;
    }
    const { tail } = this.#totals;
    if (this.#mixedBelow === null) {
      this.#setMixedBelow(this.isEmpty && this.#names.length === 0 ? tail : tail + 1);
    }
    if (answer.page !== tail) {
      // The earlier writes now stay as long as this one.
      answer.page = this.#list(batch.name);
    }
    answer.writes.set(at, write);
    batch.answer = answer;
    batch.bytes += added;
    batch.isChanged = true;
    this.#count(client, added);
    return true;
  }

  #batchOf(key: string): OpenBatch {
    if (this.#open?.key === key) {
      return this.#open;
    }
    const { name, row } = this.#rowOf(nameOfBatch(key));
    const body = this.#store.body(row);
    const answer = body && decodeSharedAnswer(body);
    return { name, row, key, answer, bytes: answer ? bytesOfRow(answer) : 0, isChanged: false };
  }

  #openBatch(key: string): OpenBatch {
    if (this.#open?.key !== key) {
      this.#closeBatch();
    }
    this.#open = this.#batchOf(key);
    return this.#open;
  }

  #closeBatch(): void {
    const batch = this.#open;
    this.#open = null;
    if (batch?.isChanged === true && batch.answer !== null) {
      this.#store.put(batch.row, writeSharedAnswer, batch.answer);
    }
  }

  #setMixedBelow(page: number): void {
    if (page !== this.#mixedBelow) {
      this.#mixedBelow = page;
      this.#store.write(stateTable.answerTotals, mixedKey, mixedField.write, page);
    }
  }

  /**
   * Adds a row to the page of the current log entry, and returns the number of that page. The space
   * of the hash belongs to no client, because the page keeps it if the row is removed early.
   */
  #list(name: Uint8Array): number {
    this.#names.push(name);
    this.#totals.bytes += nameBytes;
    return this.#totals.tail;
  }

  /**
   * Returns the time until the oldest answer expires. The clock stands still between two
   * `time_passed` commands, so an answer may have been added up to `timePassedMsMax` after the time
   * in its page. So `timePassedMsMax` is added to the time in the page, and no answer expires
   * early.
   */
  #leftMs(): number {
    const { clockMs } = this.#readOldest();
    return clockMs + timePassedMsMax + this.#limits.answersKeptMs - this.#totals.clockMs;
  }

  /** Removes up to `max` answers of the oldest page, and returns their number. */
  #removeOldest(max: number): number {
    const { head } = this.#totals;
    const { clockMs, names } = this.#readOldest();
    const old = names.slice(0, max);
    old.forEach((name) => this.#remove(name, head));
    this.#totals.bytes -= nameBytes * old.length;
    this.#isChanged = true;
    if (old.length < names.length) {
      this.#oldest = { clockMs, names: names.slice(max) };
      this.#store.put(this.#pageRow(head), writePage, this.#oldest);
    } else {
      this.#oldest = null;
      this.#store.delete(this.#pageRow(head));
      this.#totals.head += 1;
    }
    return old.length;
  }

  /**
   * Removes the answer with this hash. Returns whether it has.
   *
   * @param page if not null, the answer is removed only if this page lists it
   */
  #remove(name: Uint8Array, page: number | null): boolean {
    this.#closeBatch();
    const row = this.#store.find(stateTable.answers, name);
    const body = this.#store.body(row);
    const answer = body === null ? null : decodeAnswerRow(body);
    // If the answer was removed early and the key was used again, a later page lists the new
    // answer. The new answer must stay.
    if (answer === null || (page !== null && answer.page !== page)) {
      return false;
    }
    this.#store.delete(row);
    this.#count(answer.client, -bytesOfRow(answer));
    return true;
  }

  #count(client: string, bytes: number): void {
    this.#clients.set(client, this.#bytesOf(client) + bytes);
    this.#totals.bytes += bytes;
    this.#isChanged = true;
  }

  #bytesOf(client: string): number {
    const changed = this.#clients.get(client);
    if (changed !== undefined) {
      return changed;
    }
    return this.#store.read(stateTable.answerClients, Buffer.from(client), bytesField.read) ?? 0;
  }

  #readOldest(): Page {
    if (this.#oldest === null) {
      const body = this.#store.body(this.#pageRow(this.#totals.head));
      // A missing page means that the state is damaged. The decoder then throws, because an empty
      // body has no version.
      this.#oldest = decodeWith(readPage, body ?? new Uint8Array(0));
    }
    return this.#oldest;
  }

  /**
   * Returns the row of a page. The key is the page number, big-endian, so that the database sorts
   * pages by number.
   */
  #pageRow(place: number): FoundRow {
    return this.#store.find(stateTable.answerPages, keyOfNumber(place));
  }
}

function writeIn(
  batch: SharedAnswer | null,
  { at }: BatchPosition,
  resource: Uint8Array,
): KeptWrite | null {
  const write = batch?.writes.get(at);
  return write !== undefined && Buffer.compare(write.resource, resource) === 0 ? write : null;
}

function stateOf(isSameRequest: boolean, { outcome }: KeptWrite): KeyState {
  return isSameRequest ? { type: "answered", outcome } : { type: "mismatch" };
}

const version = 1;

function writePage(writer: ByteWriter, { clockMs, names }: Page): void {
  writer.u8(version);
  writer.varuint(clockMs);
  names.forEach((name) => writer.raw(name));
}

function readPage(reader: ByteReader): Page {
  expectVersion(reader, version, "a page of kept answers");
  const clockMs = reader.varuint();
  const names: Uint8Array[] = [];
  while (reader.remaining > 0) {
    names.push(reader.raw(nameBytes));
  }
  return { clockMs, names };
}

const totalsField = field.versioned(
  "the totals of kept answers",
  version,
  field.struct<Totals>({
    head: field.uint,
    tail: field.uint,
    bytes: field.uint,
    clockMs: field.uint,
  }),
);

const mixedField = field.versioned("the pages with writes of batches", version, field.uint);

const bytesField = field.versioned("what a client has kept", version, field.uint);
