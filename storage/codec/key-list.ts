import { ByteReader, type ByteWriter, encodeWith } from "./wire-codec.ts";

/**
 * An immutable list of different keys, in the order in which they were added. It stays encoded, so
 * changing a long list copies bytes, but creates no object for each key.
 */
export class KeyList {
  static readonly empty = new KeyList(0, new Uint8Array(0));

  readonly count: number;
  /** The length and the bytes of each key. */
  readonly #encoded: Uint8Array;

  private constructor(count: number, encoded: Uint8Array) {
    this.count = count;
    this.#encoded = encoded;
  }

  /** Reads a list that ends with the reader's bytes. The list is a view of these bytes. */
  static read(reader: ByteReader): KeyList {
    return new KeyList(reader.count(1), reader.raw(reader.remaining));
  }

  write(writer: ByteWriter): void {
    writer.varuint(this.count);
    writer.raw(this.#encoded);
  }

  /** Returns whether the total length of the keys is less than `bytesMax`. */
  isShorterThan(bytesMax: number): boolean {
    if (this.#encoded.length - this.count < bytesMax) {
      return true;
    }
    let bytes = 0;
    for (const reader = new ByteReader(this.#encoded); reader.remaining > 0;) {
      const length = reader.varuint();
      reader.skip(length);
      bytes += length;
    }
    return bytes < bytesMax;
  }

  *[Symbol.iterator](): Generator<Uint8Array> {
    for (const reader = new ByteReader(this.#encoded); reader.remaining > 0;) {
      yield reader.bytes();
    }
  }

  /** Returns the list with `key` at its end, or this list if it has the key already. */
  with(key: Uint8Array): KeyList {
    if (this.#find(key) !== null) {
      return this;
    }
    const added = encodeWith((writer) => writer.bytes(key), null);
    return new KeyList(this.count + 1, Buffer.concat([this.#encoded, added]));
  }

  without(key: Uint8Array): KeyList {
    const place = this.#find(key);
    if (place === null) {
      return this;
    }
    const before = this.#encoded.subarray(0, place.start);
    const after = this.#encoded.subarray(place.end);
    return new KeyList(this.count - 1, place.start === 0 ? after : Buffer.concat([before, after]));
  }

  #find(key: Uint8Array): { readonly start: number; readonly end: number } | null {
    const encoded = this.#encoded;
    for (const reader = new ByteReader(encoded); reader.remaining > 0;) {
      const start = encoded.length - reader.remaining;
      const length = reader.varuint();
      const keyStart = reader.skip(length);
      let equal = 0;
      while (length === key.length && equal < length && encoded[keyStart + equal] === key[equal]) {
        equal += 1;
      }
      if (length === key.length && equal === length) {
        return { start, end: keyStart + length };
      }
    }
    return null;
  }
}
