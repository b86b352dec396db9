import { Buffer } from "node:buffer";

/**
 * Size of the header in front of each row, in bytes. It contains the position of the next older row
 * in the same bucket (f64), and four u32: the hash of the key, and the sizes of the key, the record
 * and the whole row.
 */
const headerBytes = 24;
/** Every row starts at a multiple of this, so that typed arrays can read its header. */
const alignment = 8;
/** Value of the record size that marks a row that does not exist in the database. */
const absent = 0xffff_ffff;
/**
 * Maximum number of rows that a look-up visits in one bucket. Clients could choose many keys that
 * fall into the same bucket. The ring then does not find the oldest of them, and they are read
 * from the database.
 */
const chainMax = 16;
/** Estimated size of a row with its header. It determines the number of buckets. */
const rowBytesExpected = 256;

/**
 * Rows in a fixed amount of memory. New rows overwrite the oldest rows. Callers pass the hash of
 * the key with each call, so that they compute it only once for several rings.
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
export class RowRing {
  readonly #size: number;
  readonly #rowBytesMax: number;
  readonly #bytes: Buffer;
  readonly #words: Uint32Array;
  readonly #places: Float64Array;
  readonly #buckets: Float64Array;
  readonly #bucketMask: number;
  /** Position of the next row. It starts at the buffer's size, so that 0 can mean "no row". */
  #next: number;

  /**
   * Creates an empty ring. It occupies memory only as far as it is filled.
   *
   * @param bytesMax memory for rows and their headers. Below 1024 bytes, nothing is kept
   * @param rowBytesMax maximum size of a row with its header
   */
  constructor(bytesMax: number, rowBytesMax: number) {
    this.#size = Math.floor(bytesMax / 1024) * 1024;
    this.#rowBytesMax = Math.min(rowBytesMax, this.#size);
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
   * ring does not have the row.
   */
  get(key: Uint8Array, hash: number): Uint8Array | null | undefined {
    const at = this.#find(key, hash);
    return at === null ? undefined : this.#recordAt(at);
  }

  /**
   * Returns the length of the row's record: 0 if the database has no such row, undefined if the
   * ring does not have the row.
   */
  lengthOf(key: Uint8Array, hash: number): number | undefined {
    const at = this.#find(key, hash);
    const length = at === null ? undefined : this.#words[at / 4 + 4];
    return length === absent ? 0 : length;
  }

  /**
   * Stores the record that the database has for this key, or null if it has none. Returns false if
   * the row is too large. The ring then has no record for this key.
   */
  set(key: Uint8Array, hash: number, record: Uint8Array | null): boolean {
    const length = record?.length ?? 0;
    const total = aligned(headerBytes + key.length + length);
    const bucket = hash & this.#bucketMask;
    let at = this.#find(key, hash);
    if (total > this.#rowBytesMax) {
      if (at !== null) {
        // Emptying the bucket removes all outdated records of the key.
        this.#buckets[bucket] = 0;
      }
      return false;
    }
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
    return true;
  }

  /** Removes a row, together with the other rows of its bucket. */
  delete(key: Uint8Array, hash: number): void {
    if (this.#find(key, hash) !== null) {
      this.#buckets[hash & this.#bucketMask] = 0;
    }
  }

  clear(): void {
    this.#buckets.fill(0);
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
