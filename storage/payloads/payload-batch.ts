import { Buffer } from "node:buffer";
import type { DatabaseBatch, RecordPart } from "../disk/database.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import { decodeStub, encodeStub } from "./stub.ts";

/** A record whose large parts wait to be written to a payload file. */
export interface LargeRecord {
  readonly key: Uint8Array;
  readonly parts: readonly RecordPart[];
  /** All other bytes of the record. */
  readonly rest: Uint8Array;
}

/** The decisions in which the batches of the log and of the state differ. */
export interface BatchRules {
  /** Returns the parts of a record that belong in a payload file. */
  largeParts(
    key: Uint8Array,
    value: Uint8Array,
    parts: readonly RecordPart[],
  ): readonly RecordPart[];
  /** Called for each key that the batch puts or deletes. */
  changes(key: Uint8Array): void;
  /** Writes the payloads of the records, adds their stubs to the batch, and writes the batch. */
  write(batch: DatabaseBatch, records: readonly LargeRecord[], sync: boolean): Promise<void>;
}

const noParts: readonly RecordPart[] = [];

/** Buffers large records until `write`, so an abandoned batch leaves nothing in payload files. */
export class PayloadBatch implements DatabaseBatch {
  readonly #inner: DatabaseBatch;
  readonly #rules: BatchRules;
  readonly #large = new Map<string, LargeRecord>();

  constructor(inner: DatabaseBatch, rules: BatchRules) {
    this.#inner = inner;
    this.#rules = rules;
  }

  get size(): number {
    return this.#inner.size + this.#large.size;
  }

  put(key: Uint8Array, value: Uint8Array, known = noParts): void {
    this.#replaces(key);
    const parts = this.#rules.largeParts(key, value, known);
    if (parts.length > 0) {
      this.#large.set(latin1Of(key), { key: Buffer.from(key), parts, rest: without(parts, value) });
    } else if (decodeStub(key, value) === null) {
      this.#inner.put(key, value);
    } else {
      // A reader would take this record for a stub, so it is wrapped in one.
      this.#inner.put(key, encodeStub(key, { pointers: [], rest: value }));
    }
  }

  putSplit(key: Uint8Array, rest: Uint8Array, part: RecordPart): void {
    this.#replaces(key);
    this.#large.set(latin1Of(key), {
      key: Buffer.from(key),
      parts: [part],
      rest: Buffer.from(rest),
    });
  }

  del(key: Uint8Array): void {
    this.#replaces(key);
    this.#inner.del(key);
  }

  write(sync: boolean): Promise<void> {
    return this.#rules.write(this.#inner, [...this.#large.values()], sync);
  }

  #replaces(key: Uint8Array): void {
    this.#rules.changes(key);
    if (this.#large.size > 0) {
      this.#large.delete(latin1Of(key));
    }
  }
}

/** Returns a copy of the bytes of `value` that are in none of the parts. */
function without(parts: readonly RecordPart[], value: Uint8Array): Uint8Array {
  const pieces: Uint8Array[] = [];
  let end = 0;
  for (const { at, bytes } of parts) {
    pieces.push(value.subarray(end, at));
    end = at + bytes.length;
  }
  return Buffer.concat([...pieces, value.subarray(end)]);
}
