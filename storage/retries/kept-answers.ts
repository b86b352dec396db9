import { hash } from "node:crypto";
import * as field from "../codec/fields.ts";
import type { IdempotencyKey } from "../commands/commands.ts";
import { answerNameBytes, type RestoredAnswer } from "../commands/restore-commands.ts";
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

/** State of an Idempotency-Key when a command with this key is applied. */
export type KeyState =
  /** The key has no answer yet. Pass `place` to `record` to keep the answer. */
  | { readonly type: "new"; readonly place: AnswerPlace }
  | { readonly type: "answered"; readonly outcome: Uint8Array }
  | { readonly type: "mismatch" }
  /** The key is new, but its client has used up its share of the space. */
  | { readonly type: "refused"; readonly retryAfterMs: number };

/** The row for the answer to a new key. Valid until the next answer is recorded. */
export interface AnswerPlace {
  readonly name: Uint8Array;
  readonly row: FoundRow;
}

/** The first outcome of a command with an Idempotency-Key. */
export interface Answer {
  /** Number of the page that lists the answer. */
  readonly page: number;
  readonly client: string;
  /** The resource of the command; see `resourceOf`. */
  readonly resource: Uint8Array;
  readonly fingerprint: string;
  readonly outcome: Uint8Array;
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
/**
 * Maximum number of answers that one `time_passed` command removes, so that applying it stays fast.
 */
const removedMax = 128;
/** The same limit for a shard that serves no clients. */
const discardedMax = 1000;
/**
 * Estimated disk space of an answer without its strings: the row's key and checksum, and numbers.
 */
const answerBytesMin = 100;
/**
 * Maximum ratio of the space that a client uses to the free space. So a single client can use three
 * quarters of the space, many clients get equal shares, and there is always some space for a new
 * client.
 */
const shareOfFree = 3;
/**
 * Length of the hash that identifies an answer. Its disk space is not part of `answerBytesMin`,
 * because a page still contains the hash after an answer was removed early.
 */
export const nameBytes = answerNameBytes;

/**
 * Keeps the first outcome of each Idempotency-Key for a guaranteed time. An answer is never removed
 * early to make room for a new one. Instead, new keys of a client that has used up its share are
 * refused.
 *
 * All data is in the database, so neither memory nor the time to open a shard grows with the number
 * of answers. An answer is found by the hash of its key and resource. Answers expire in the order
 * in which they were added, page by page.
 */
export class KeptAnswers {
  readonly #store: StateStore;
  readonly #limits: StateLimits;
  #totals: Totals = { head: 0, tail: 0, bytes: 0, clockMs: 0 };
  #isChanged = false;
  /** Hashes of the answers that the current log entry has added. */
  #names: Uint8Array[] = [];
  /**
   * Disk space of each client's answers, for clients whose answers changed since the last `flush`.
   */
  readonly #clients = new Map<string, number>();
  #oldest: Page | null = null;

  constructor(store: StateStore, limits: StateLimits) {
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
  }

  find(resource: Uint8Array, { key, fingerprint, client }: IdempotencyKey): KeyState {
    const name = nameOf(resource, key);
    const row = this.#store.find(stateTable.answers, name);
    const body = this.#store.body(row);
    if (body !== null) {
      const answer = decodeWith(readAnswer, body);
      return answer.fingerprint === fingerprint
        ? { type: "answered", outcome: answer.outcome }
        : { type: "mismatch" };
    }
    const free = this.#limits.answersBytesMax - this.#totals.bytes;
    return this.#bytesOf(client) < shareOfFree * free
      ? { type: "new", place: { name, row } }
      : { type: "refused", retryAfterMs: Math.max(1000, this.isEmpty ? 0 : this.#leftMs()) };
  }

  /** Returns whether an answer is kept for this key. Changes nothing. */
  has(resource: Uint8Array, { key }: IdempotencyKey): boolean {
    return this.#store.lengthOf(stateTable.answers, nameOf(resource, key)) > 0;
  }

  /** Keeps the outcome of a key for which `find` returned `new`. */
  record(
    { name, row }: AnswerPlace,
    resource: Uint8Array,
    { fingerprint, client }: Omit<IdempotencyKey, "key">,
    outcome: Uint8Array,
  ): void {
    const answer = { page: this.#totals.tail, client, resource, fingerprint, outcome };
    this.#store.put(row, writeAnswer, answer);
    this.#names.push(name);
    this.#totals.bytes += nameBytes;
    this.#count(answer, 1);
  }

  /** Keeps an answer from a backup for the full time, unless its key has an answer. */
  restore(answer: RestoredAnswer): void {
    const { name, resource, outcome } = answer;
    const row = this.#store.find(stateTable.answers, name);
    if (row.record === null) {
      this.record({ name, row }, resource, answer, outcome);
    }
  }

  /** Replaces the answer with this hash by one from another shard, or by none. */
  replace(name: Uint8Array, answer: Omit<Answer, "page"> | null): void {
    this.#remove(name, null);
    if (answer !== null) {
      const row = this.#store.find(stateTable.answers, name);
      this.record({ name, row }, answer.resource, answer, answer.outcome);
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
    const name = nameOf(resource, key);
    return this.#remove(name, null) ? name : null;
  }

  /** Writes the page of the current log entry. Call after the entry's last command. */
  endEntry(): void {
    if (this.#names.length > 0) {
      const page = { clockMs: this.#totals.clockMs, names: this.#names };
      this.#store.put(this.#pageRow(this.#totals.tail), writePage, page);
      this.#names = [];
      this.#totals.tail += 1;
      this.#isChanged = true;
    }
  }

  /**
   * Advances the shard's clock and removes expired answers. Returns whether the clock has advanced.
   */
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
      this.#store.put(
        this.#store.find(stateTable.answerTotals, soleRow),
        totalsField.write,
        this.#totals,
      );
    }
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
    const row = this.#store.find(stateTable.answers, name);
    const body = this.#store.body(row);
    const answer = body === null ? null : decodeWith(readAnswer, body);
    // If the answer was removed early and the key was used again, a later page lists the new
    // answer. The new answer must stay.
    if (answer === null || (page !== null && answer.page !== page)) {
      return false;
    }
    this.#store.delete(row);
    this.#count(answer, -1);
    return true;
  }

  #count(answer: Answer, sign: 1 | -1): void {
    const { client, resource, fingerprint, outcome } = answer;
    const texts = client.length + resource.length + fingerprint.length + outcome.length;
    const bytes = sign * (answerBytesMin + texts);
    this.#clients.set(client, this.#bytesOf(client) + bytes);
    this.#totals.bytes += bytes;
    this.#isChanged = true;
  }

  #bytesOf(client: string): number {
    const changed = this.#clients.get(client);
    if (changed !== undefined) {
      return changed;
    }
    const body = this.#store.get(stateTable.answerClients, Buffer.from(client));
    return body === null ? 0 : decodeWith(bytesField.read, body);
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

/** Returns the hash that identifies an answer. It is short even if the key is long. */
function nameOf(resource: Uint8Array, key: string): Uint8Array {
  const length = Buffer.allocUnsafe(4);
  length.writeUInt32BE(resource.length, 0);
  const text = Buffer.concat([length, resource, Buffer.from(key)]);
  return hash("sha256", text, "buffer").subarray(0, nameBytes);
}

const version = 1;

function writeAnswer(writer: ByteWriter, answer: Answer): void {
  writer.u8(version);
  writer.varuint(answer.page);
  writer.string(answer.client);
  writer.bytes(answer.resource);
  writer.string(answer.fingerprint);
  writer.bytes(answer.outcome);
}

/** Decodes a row of the table of answers. Bytes are views of `body`. */
export function decodeAnswer(body: Uint8Array): Answer {
  return decodeWith(readAnswer, body);
}

function readAnswer(reader: ByteReader): Answer {
  expectVersion(reader, version, "a kept answer");
  return {
    page: reader.varuint(),
    client: reader.string(),
    resource: reader.bytes(),
    fingerprint: reader.string(),
    outcome: reader.bytes(),
  };
}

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

const bytesField = field.versioned("what a client has kept", version, field.uint);
