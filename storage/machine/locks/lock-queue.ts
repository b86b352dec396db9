import { Revision } from "../../../cluster/types.ts";
import { nullable } from "../../codec/fields.ts";
import { ByteReader, ByteWriter, decodeWith } from "../../codec/wire-codec.ts";
import type { LockParty } from "../../commands/commands.ts";
import type { StoredTime } from "../deadlines/expiry-clock.ts";

/** The stored record of a lock's holder or of a waiting client. */
export interface StoredParty extends LockParty, StoredTime {
  /**
   * Revision at which an acquire request created this record. The request uses this revision as its
   * token while it waits, and to claim the lock.
   */
  readonly asked: Revision;
  /**
   * The node on which a request waits for the lock. Empty if no request waits, or if the request
   * has claimed the lock.
   */
  readonly servedBy: string;
  /** Revision of the command that last restarted the time to live. */
  readonly deadlineRevision: Revision;
}

/** One of the binary forms of a party. The version of a lock's row names it. */
export interface PartyForm {
  readonly write: (writer: ByteWriter, party: StoredParty) => void;
  readonly read: (reader: ByteReader) => StoredParty;
}

/** Each form has the fields of the one before it, and some more. */
export const partyForms: Readonly<Record<"first" | "plain" | "clock", PartyForm>> = {
  first: { write: writeFirstParty, read: readFirstParty },
  plain: { write: writeStoredParty, read: readStoredParty },
  clock: { write: writeClockParty, read: readClockParty },
};

/** A client in a queue, and the range of its bytes. */
export interface QueuePlace {
  /** 0 for the first client. */
  readonly index: number;
  readonly party: StoredParty;
  readonly start: number;
  readonly end: number;
}

/** Rows are written with the shared writer, and a queue may be encoded meanwhile. */
const scratch = new ByteWriter();

/**
 * The clients that wait for a lock, in the binary form of its row. A command decodes only the one
 * that it is about, and copies the bytes of the others. A queue never changes: methods return a
 * new one.
 */
export class LockQueue {
  static readonly empty = new LockQueue(new Uint8Array(0), 0, partyForms.plain);
  readonly length: number;
  readonly #bytes: Uint8Array;
  readonly #form: PartyForm;

  private constructor(bytes: Uint8Array, length: number, form: PartyForm) {
    this.length = length;
    this.#bytes = bytes;
    this.#form = form;
  }

  static of(parties: readonly StoredParty[], form = partyForms.clock): LockQueue {
    return new LockQueue(encode(parties, form), parties.length, form);
  }

  /** Reads a list of parties. If it `isLast` in its row, `all` checks its length. */
  static read(reader: ByteReader, form: PartyForm, isLast: boolean): LockQueue {
    const length = reader.count(1);
    if (length === 0) {
      return LockQueue.empty;
    }
    if (isLast && form !== partyForms.first) {
      return new LockQueue(reader.raw(reader.remaining), length, form);
    }
    return LockQueue.of(Array.from({ length }, () => form.read(reader)));
  }

  /** Size of the encoded parties. It is above the total length of their owners and values. */
  get byteLength(): number {
    return this.#bytes.length;
  }

  write(writer: ByteWriter, form: PartyForm): void {
    writer.varuint(this.length);
    if (this.length > 0) {
      writer.raw(this.#in(form).#bytes);
    }
  }

  all(): readonly StoredParty[] {
    const { length } = this;
    return decodeWith(
      (reader) => Array.from({ length }, () => this.#form.read(reader)),
      this.#bytes,
    );
  }

  first(): QueuePlace | null {
    return this.length === 0 ? null : this.#placeAt(0, 0);
  }

  /** Returns the place of an owner, or null. An owner has at most one. */
  find(owner: string): QueuePlace | null {
    const name = Buffer.from(owner);
    const { buffer, byteOffset, length } = this.#bytes;
    // Most owners are new, and this search is much faster than a walk.
    if (!Buffer.from(buffer, byteOffset, length).includes(name)) {
      return null;
    }
    const reader = new ByteReader(this.#bytes);
    for (let index = 0; index < this.length; index++) {
      const start = length - reader.remaining;
      const nameLength = reader.varuint();
      const nameStart = reader.skip(nameLength);
      if (nameLength === name.length && hasAt(this.#bytes, nameStart, name)) {
        return this.#placeAt(index, start);
      }
      this.#skipRest(reader);
    }
    return null;
  }

  /** Returns whether a party follows the expiry clock. */
  hasClock(): boolean {
    if (this.#form !== partyForms.clock) {
      return false;
    }
    const reader = new ByteReader(this.#bytes);
    for (let index = 0; index < this.length; index++) {
      reader.skip(reader.varuint());
      if (this.#skipRest(reader)) {
        return true;
      }
    }
    return false;
  }

  /** Returns the total length of the owners and values, without those of one owner. */
  contentLength(except: string): number {
    const reader = new ByteReader(this.#bytes);
    let total = 0;
    for (let index = 0; index < this.length; index++) {
      const owner = reader.string();
      const valueLength = reader.varuint();
      reader.skip(valueLength);
      this.#skipTimes(reader);
      total += owner === except ? 0 : owner.length + valueLength;
    }
    return total;
  }

  /** Puts a party in a place of this queue, or at its end. */
  with(place: QueuePlace | null, party: StoredParty): LockQueue {
    if (party.clockMs !== null && this.#form !== partyForms.clock) {
      const queue = this.#in(partyForms.clock);
      return queue.with(place && queue.find(place.party.owner), party);
    }
    const { start, end } = place ?? { start: this.byteLength, end: this.byteLength };
    const own = encode([party], this.#form);
    const bytes = Buffer.concat([this.#bytes.subarray(0, start), own, this.#bytes.subarray(end)]);
    return new LockQueue(bytes, place === null ? this.length + 1 : this.length, this.#form);
  }

  without({ start, end }: QueuePlace): LockQueue {
    const rest = this.#bytes.subarray(end);
    const bytes = start === 0 ? rest : Buffer.concat([this.#bytes.subarray(0, start), rest]);
    return new LockQueue(bytes, this.length - 1, this.#form);
  }

  #in(form: PartyForm): LockQueue {
    return form === this.#form ? this : LockQueue.of(this.all(), form);
  }

  #placeAt(index: number, start: number): QueuePlace {
    const reader = new ByteReader(this.#bytes);
    reader.skip(start);
    const party = this.#form.read(reader);
    return { index, party, start, end: this.byteLength - reader.remaining };
  }

  /** Skips the fields after the owner. Returns whether the party follows the expiry clock. */
  #skipRest(reader: ByteReader): boolean {
    reader.skip(reader.varuint());
    return this.#skipTimes(reader);
  }

  /** Like `#skipRest`, for the fields after the value. */
  #skipTimes(reader: ByteReader): boolean {
    for (let numbers = 0; numbers < numbersOfParty; numbers++) {
      reader.varuint();
    }
    reader.skip(reader.varuint());
    return this.#form === partyForms.clock && nullable.read(reader) !== null;
  }
}

/** The numbers between the value and `servedBy`. */
const numbersOfParty = 5;

function encode(parties: readonly StoredParty[], form: PartyForm): Uint8Array {
  scratch.clear();
  parties.forEach((party) => form.write(scratch, party));
  return scratch.take();
}

/** Compares from the end, because owners often begin alike. */
function hasAt(bytes: Uint8Array, start: number, name: Uint8Array): boolean {
  let at = name.length - 1;
  while (at >= 0 && bytes[start + at] === name[at]) {
    at -= 1;
  }
  return at < 0;
}

function writeFirstParty(writer: ByteWriter, party: StoredParty): void {
  writer.string(party.owner);
  writer.bytes(party.value);
  writer.varuint(party.ttlMs);
  writer.varuint(party.token);
  writer.varuint(party.deadlineRevision);
  writer.varuint(party.remainingMs);
}

/**
 * Reads the fields of version 1, which has no `asked`. There, a waiting request is identified by
 * its deadline revision.
 */
function readFirstParty(reader: ByteReader): StoredParty {
  const owner = reader.string();
  const value = reader.bytes();
  const ttlMs = reader.varuint();
  const token = Revision(reader.varuint());
  const deadlineRevision = Revision(reader.varuint());
  const remainingMs = reader.varuint();
  const asked = token === 0 ? deadlineRevision : token;
  return {
    owner,
    value,
    ttlMs,
    token,
    deadlineRevision,
    remainingMs,
    clockMs: null,
    asked,
    servedBy: "",
  };
}

function writeStoredParty(writer: ByteWriter, party: StoredParty): void {
  writeFirstParty(writer, party);
  writer.varuint(party.asked);
  writer.string(party.servedBy);
}

function readStoredParty(reader: ByteReader): StoredParty {
  const party = readFirstParty(reader);
  return { ...party, asked: Revision(reader.varuint()), servedBy: reader.string() };
}

function writeClockParty(writer: ByteWriter, party: StoredParty): void {
  writeStoredParty(writer, party);
  nullable.write(writer, party.clockMs);
}

function readClockParty(reader: ByteReader): StoredParty {
  return { ...readStoredParty(reader), clockMs: nullable.read(reader) };
}
