import { Buffer } from "node:buffer";
import { crc32c } from "../disk/checksum.ts";
import { RowRing } from "./row-ring.ts";

/** Part of the cache's memory for rows that are large, new or missing. */
const recentShare = 1 / 6;
/** Maximum part of that memory for one row. A larger row would displace too many others. */
const recentRowShare = 1 / 4;
/** Maximum size of a row that counts as small. */
const smallBytesMax = 8 * 1024;
/** Size from which the length of a record is remembered for longer than the record. */
const largeBytesMin = 64 * 1024;
const largeLengthsMax = 4096;

/**
 * Cache of recently read and written rows of the database. It also remembers which rows do not
 * exist. The cache does not notice changes in the database, so code that writes a row must call
 * `written`. With it, a cluster does 20 to 39 % more writes at 64 connections. The rows are outside
 * of the heap, so they cost the garbage collector nothing.
 *
 * A large ring keeps the small rows that had to be read from the database, because caching them
 * saves most time per byte. All other rows share a small ring. So new keys, missing keys, keys
 * that expire and large values displace nothing from the large ring. Reading, changing or deleting
 * many stored small rows does.
 *
 * A key is in at most one of the two rings.
 */
export class RowCache {
  readonly #main: RowRing;
  readonly #recent: RowRing;
  /**
   * The lengths of large records, by the hash of their key. Without them, a node would read many
   * megabytes only to find out that a request is too large.
   */
  readonly #largeLengths = new Map<number, { readonly key: Uint8Array; readonly length: number }>();

  /**
   * Creates an empty cache.
   *
   * @param bytesMax memory for rows and their headers
   */
  constructor(bytesMax: number) {
    const recentBytes = recentShare * bytesMax;
    this.#main = new RowRing(bytesMax - recentBytes, smallBytesMax);
    this.#recent = new RowRing(recentBytes, recentRowShare * recentBytes);
  }

  /**
   * Returns a copy of the row's record, null if the database has no such row, or undefined if the
   * row is not cached.
   */
  get(key: Uint8Array): Uint8Array | null | undefined {
    const hash = crc32c(key);
    const record = this.#main.get(key, hash);
    return record === undefined ? this.#recent.get(key, hash) : record;
  }

  /** Returns whether `get` would find the row. */
  has(key: Uint8Array): boolean {
    const hash = crc32c(key);
    return (this.#main.lengthOf(key, hash) ?? this.#recent.lengthOf(key, hash)) !== undefined;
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
    return this.#main.lengthOf(key, hash) ?? this.#recent.lengthOf(key, hash);
  }

  /**
   * Caches a record that was read from the database, or null if there is none. Call this only if
   * `get` has just returned undefined for the key.
   *
   * @param isEnding whether the row is about to be deleted
   */
  loaded(key: Uint8Array, record: Uint8Array | null, isEnding = false): void {
    this.#set(key, crc32c(key), record, record !== null && !isEnding);
  }

  /**
   * Caches a record that was written to the database, or null if the row was deleted.
   *
   * @param isIndex whether the row is very small and leads to others, so that it is worth keeping
   *   before its first read
   */
  written(key: Uint8Array, record: Uint8Array | null, isIndex = false): void {
    const hash = crc32c(key);
    const isInMain = this.#main.lengthOf(key, hash) !== undefined;
    const joinsMain = !isInMain && isIndex && record !== null;
    if (joinsMain) {
      this.#recent.delete(key, hash);
    }
    this.#set(key, hash, record, isInMain || joinsMain);
  }

  /** Like `written`, but keeps only the length. It saves the copy of a large record. */
  replaced(key: Uint8Array, length: number): void {
    const hash = crc32c(key);
    this.#setLength(key, hash, length);
    this.#main.delete(key, hash);
    this.#recent.delete(key, hash);
  }

  clear(): void {
    this.#main.clear();
    this.#recent.clear();
    this.#largeLengths.clear();
  }

  #set(key: Uint8Array, hash: number, record: Uint8Array | null, isForMain: boolean): void {
    this.#setLength(key, hash, record?.length ?? 0);
    if (!isForMain || !this.#main.set(key, hash, record)) {
      this.#recent.set(key, hash, record);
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
}
