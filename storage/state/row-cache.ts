import { crc32c } from "../disk/checksum.ts";

/**
 * Size of the header in front of each row, in bytes. It contains the position of the next older row
 * in the same bucket (f64), and four u32: the hash of the key, and the sizes of the key, the record
 * and the whole row.
 */
const headerBytes = 24;
/**
 * Every row starts at a multiple of this number of bytes, so that typed arrays can read its header.
 */
const alignment = 8;
/** Value of the record size that marks a row that does not exist in the database. */
const absent = 0xffff_ffff;
/**
 * Maximum number of rows that a look-up visits in one bucket. Clients could choose many keys that
 * fall into the same bucket. The cache then does not find the oldest of them, and they are read
 * from the database.
 */
const chainMax = 16;
/**
 * A row larger than 1/8 of the cache is not cached, because it would displace too many other rows.
 */
const rowPart = 8;
/** Estimated size of a row with its header. It determines the number of buckets. */
const rowBytesExpected = 256;
/** Size from which the length of a record is remembered for longer than the record. */
const largeBytesMin = 64 * 1024;
const largeLengthsMax = 4096;

/**
 * Cache of recently read and written rows of the database. It also remembers which rows do not
 * exist. New rows overwrite the oldest rows. The cache does not notice changes in the database, so
 * code that writes a row must also call `set`.
 *
 * All rows are in one buffer, because the garbage collector handles one large object faster than a
 * hundred thousand small ones.
 *
 * The buffer is a ring. The position of a new row is always higher than that of older rows, and its
 * offset in the buffer is the position modulo the size of the buffer. Each bucket has the position
 * of its newest row, and each row has the position of the next older row in its bucket. Rows that
 * are further back than the size of the buffer are overwritten. So a look-up stops at the first
 * position that is too old, and rows need not be removed. A changed row of the same size is updated
 * in place.
 */
export class RowCache {
  readonly #size: number;
  readonly #bytes: Buffer;
  readonly #words: Uint32Array;
  readonly #places: Float64Array;
  readonly #buckets: Float64Array;
  readonly #bucketMask: number;
  /**
   * The lengths of large records, by the hash of their key. Without them, a node would read many
   * megabytes only to find out that a request is too large.
   */
  readonly #largeLengths = new Map<number, { readonly key: Uint8Array; readonly length: number }>();
  /**
   * Position of the next row. Starts at the size of the buffer, so that position 0 can mean "no
   * row".
   */
  #next: number;

  /**
   * Creates an empty cache.
   *
   * @param bytesMax memory for rows and their headers. Below 1024 bytes, nothing is cached
   */
  constructor(bytesMax: number) {
    this.#size = Math.floor(bytesMax / 1024) * 1024;
    const memory = new ArrayBuffer(this.#size);
    this.#bytes = Buffer.from(memory);
    this.#words = new Uint32Array(memory);
    this.#places = new Float64Array(memory);
    const buckets = 2 ** Math.ceil(Math.log2(Math.max(1, this.#size / rowBytesExpected)));
    this.#buckets = new Float64Array(buckets);
    this.#bucketMask = buckets - 1;
    this.#next = this.#size;
  }

  /**
   * Returns a copy of the row's record, null if the database has no such row, or undefined if the
   * row is not cached.
   */
  get(key: Uint8Array): Uint8Array | null | undefined {
    const at = this.#find(key, crc32c(key));
    return at === null ? undefined : this.#recordAt(at);
  }

  /**
   * Returns the length of the row's record: 0 if the database has no such row, undefined if the row
   * is not cached.
   */
  lengthOf(key: Uint8Array): number | undefined {
    const hash = crc32c(key);
    const large = this.#largeLengths.get(hash);
    if (large !== undefined && Buffer.compare(large.key, key) === 0) {
      return large.length;
    }
    const at = this.#find(key, hash);
    const length = at === null ? undefined : this.#words[at / 4 + 4];
    return length === absent ? 0 : length;
  }

  /** Caches the record that the database has for this key, or null if it has none. */
  set(key: Uint8Array, record: Uint8Array | null): void {
    const length = record?.length ?? 0;
    const total = aligned(headerBytes + key.length + length);
    const hash = crc32c(key);
    const bucket = hash & this.#bucketMask;
    this.#setLength(key, hash, length);
    if (total > this.#size / rowPart) {
      // The new record is too large to cache. Emptying the bucket removes the outdated record.
      this.#buckets[bucket] = 0;
      return;
    }
    let at = this.#find(key, hash);
    if (at === null || this.#words[at / 4 + 5] !== total) {
      const place = this.#place(total);
      at = place % this.#size;
      this.#places[at / alignment] = this.#buckets[bucket] ?? 0;
      this.#buckets[bucket] = place;
      this.#words[at / 4 + 2] = hash;
      this.#words[at / 4 + 3] = key.length;
      this.#words[at / 4 + 5] = total;
      this.#bytes.set(key, at + headerBytes);
    }
    this.#words[at / 4 + 4] = record === null ? absent : length;
    if (record !== null) {
      this.#bytes.set(record, at + headerBytes + key.length);
    }
  }

  #setLength(key: Uint8Array, hash: number, length: number): void {
    const lengths = this.#largeLengths;
    lengths.delete(hash);
    if (length >= largeBytesMin) {
      lengths.set(hash, { key: new Uint8Array(key), length });
      if (lengths.size > largeLengthsMax) {
        const [oldest = hash] = lengths.keys();
        lengths.delete(oldest);
      }
    }
  }

  /** Returns the offset in the buffer of the newest row with this key, or null. */
  #find(key: Uint8Array, hash: number): number | null {
    const oldest = this.#next - this.#size;
    let place = this.#buckets[hash & this.#bucketMask] ?? 0;
    for (let steps = 0; place >= oldest && place > 0 && steps < chainMax; steps++) {
      const at = place % this.#size;
      if (this.#words[at / 4 + 2] === hash && this.#isKeyAt(at, key)) {
        return at;
      }
      place = this.#places[at / alignment] ?? 0;
    }
    return null;
  }

  /**
   * Reserves `total` bytes for a row and returns its position. If the row does not fit before the
   * end of the buffer, it starts at the beginning.
   */
  #place(total: number): number {
    const at = this.#next % this.#size;
    const place = at + total > this.#size ? this.#next + this.#size - at : this.#next;
    this.#next = place + total;
    return place;
  }

  #isKeyAt(at: number, key: Uint8Array): boolean {
    const { length } = key;
    if (this.#words[at / 4 + 3] !== length) {
      return false;
    }
    const bytes = this.#bytes;
    const start = at + headerBytes;
    for (let i = 0; i < length; i++) {
      if (bytes[start + i] !== key[i]) {
        return false;
      }
    }
    return true;
  }

  #recordAt(at: number): Uint8Array | null {
    const length = this.#words[at / 4 + 4] ?? 0;
    if (length === absent) {
      return null;
    }
    const start = at + headerBytes + (this.#words[at / 4 + 3] ?? 0);
    const record = Buffer.allocUnsafe(length);
    this.#bytes.copy(record, 0, start, start + length);
    return record;
  }
}

function aligned(bytes: number): number {
  return Math.ceil(bytes / alignment) * alignment;
}
