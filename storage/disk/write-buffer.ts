import { randomInt } from "node:crypto";
import { compareParts } from "./key-ranges.ts";
import { SourceCursor, type ScanRest } from "./row-sources.ts";

const chunkBytes = 256 * 1024;
/** Receives the rows of all batches. Bytes are only appended, and so never change. */
let chunk = Buffer.alloc(0);
let chunkUsed = 0;

/** Copies of the rows of one batch. */
export class BatchRows {
  /** For each row, the chunk that has its key and then its value. */
  readonly chunks: Buffer[] = [];
  /** For each row, its offset and the lengths of key and value. A deletion has the length -1. */
  readonly places: number[] = [];
  /** The least that these rows add to LevelDB's log. */
  bytes = 0;

  add(key: Uint8Array, value: Uint8Array | null): void {
    const bytes = key.length + (value?.length ?? 0);
    if (chunkUsed + bytes > chunk.length) {
      chunk = Buffer.allocUnsafeSlow(Math.max(bytes, chunkBytes));
      chunkUsed = 0;
    }
    chunk.set(key, chunkUsed);
    if (value !== null) {
      chunk.set(value, chunkUsed + key.length);
    }
    this.chunks.push(chunk);
    this.places.push(chunkUsed, key.length, value?.length ?? -1);
    this.bytes += 1 + bytes;
    chunkUsed += bytes;
  }
}

/**
 * The numbers of a version. Versions count from 1, and a key is known by its first version. Only
 * that one has `newest` and `hash`.
 */
const field = { chunk: 0, at: 1, keyBytes: 2, valueBytes: 3, older: 4, newest: 5, hash: 6 };
const fieldCount = 7;
const leafKeysMax = 256;
/** Keeps clients from choosing keys with equal hashes. */
const hashSeed = randomInt(2 ** 31);

/**
 * A copy of one write buffer of LevelDB, with all versions of its keys. Versions are only added, so
 * their number is a moment. Keys are found by their hashes, and put in order only for a scan.
 */
export class WriteBuffer {
  versions = 0;
  readonly #chunks: Buffer[] = [];
  #fields = new Int32Array(1024 * fieldCount);
  /** An open-addressed table of keys that is at most half full. Free slots have 0. */
  #slots = new Int32Array(1024);
  #keys = 0;
  /** The keys of the first `#ordered` versions, in order. No list is empty. */
  readonly #leaves: number[][] = [];
  #ordered = 0;

  addAll({ chunks, places }: BatchRows): void {
    const length = (this.versions + chunks.length + 1) * fieldCount;
    if (length > this.#fields.length) {
      const larger = new Int32Array(Math.ceil(1.5 * length));
      larger.set(this.#fields);
      this.#fields = larger;
    }
    chunks.forEach((bytes, row) => {
      if (bytes !== this.#chunks.at(-1)) {
        this.#chunks.push(bytes);
      }
      this.#add(bytes, places[3 * row] ?? 0, places[3 * row + 1] ?? 0, places[3 * row + 2] ?? 0);
    });
  }

  /** Returns a copy of the newest value, null for a deletion, and undefined for an unknown key. */
  get(key: Uint8Array): Uint8Array | null | undefined {
    const first = this.#slots[this.#slotOf(hashOf(key, 0, key.length), key, 0, key.length)] ?? 0;
    if (first === 0) {
      return undefined;
    }
    const version = this.#read(first, field.newest);
    const length = this.#read(version, field.valueBytes);
    const at = this.#read(version, field.at) + key.length;
    return length < 0 ? null : Buffer.from(this.#chunkOf(version).subarray(at, at + length));
  }

  /** Puts the keys of some more versions in order. Returns true when those of a moment are. */
  order(moment: number, versionsMax: number): boolean {
    for (const end = Math.min(moment, this.#ordered + versionsMax); this.#ordered < end;) {
      this.#ordered += 1;
      if (this.#read(this.#ordered, field.older) === 0) {
        this.#insert(this.#ordered);
      }
    }
    return this.#ordered >= moment;
  }

  /** Returns a cursor for a moment whose keys are in order. */
  cursor(moment: number, { gte, lt, isReverse }: ScanRest): SourceCursor {
    const low = this.#find(gte);
    const high = this.#find(lt);
    const cursor: SourceCursor = new SourceCursor(() => {
      while (low.leaf !== high.leaf || low.index !== high.index) {
        if (this.#show(cursor, takeKey(this.#leaves, low, high, isReverse), moment)) {
          return true;
        }
      }
      return false;
    });
    return cursor;
  }

  /** Returns false if the key is newer than the moment. */
  #show(row: SourceCursor, key: number, moment: number): boolean {
    let version = this.#read(key, field.newest);
    while (version > moment) {
      version = this.#read(version, field.older);
    }
    const valueBytes = this.#read(version, field.valueBytes);
    row.keyIn = this.#chunkOf(version);
    row.keyAt = this.#read(version, field.at);
    row.keyEnd = row.keyAt + this.#read(version, field.keyBytes);
    row.valueIn = row.keyIn;
    row.valueAt = row.keyEnd;
    row.valueEnd = valueBytes < 0 ? -1 : row.keyEnd + valueBytes;
    return version > 0;
  }

  #add(bytes: Buffer, at: number, keyBytes: number, valueBytes: number): void {
    const version = ++this.versions;
    const hash = hashOf(bytes, at, at + keyBytes);
    const slot = this.#slotOf(hash, bytes, at, at + keyBytes);
    const key = this.#slots[slot] || version;
    const fields = this.#fields;
    const base = version * fieldCount;
    fields[base + field.chunk] = this.#chunks.length - 1;
    fields[base + field.at] = at;
    fields[base + field.keyBytes] = keyBytes;
    fields[base + field.valueBytes] = valueBytes;
    fields[base + field.hash] = hash;
    fields[base + field.older] = this.#read(key, field.newest);
    fields[key * fieldCount + field.newest] = version;
    this.#slots[slot] = key;
    if (key === version && 2 * ++this.#keys > this.#slots.length) {
      this.#enlarge();
    }
  }

  #enlarge(): void {
    const keys = this.#slots.filter((key) => key > 0);
    this.#slots = new Int32Array(2 * this.#slots.length);
    for (const key of keys) {
      // No key is empty, so this finds a free slot.
      this.#slots[this.#slotOf(this.#read(key, field.hash), chunk, 0, 0)] = key;
    }
  }

  /** Returns the slot that has a key, or the free one to which it belongs. */
  #slotOf(hash: number, bytes: Uint8Array, at: number, end: number): number {
    const mask = this.#slots.length - 1;
    for (let slot = hash & mask; ; slot = (slot + 1) & mask) {
      const key = this.#slots[slot] ?? 0;
      if (
        key === 0 ||
        (this.#read(key, field.hash) === hash && !this.#compare(key, bytes, at, end))
      ) {
        return slot;
      }
    }
  }

  #insert(key: number): void {
    const at = this.#read(key, field.at);
    const { leaf, index } = this.#find(
      this.#chunkOf(key),
      at,
      at + this.#read(key, field.keyBytes),
    );
    const keys = (this.#leaves[leaf] ??= []);
    keys.splice(index, 0, key);
    if (keys.length > leafKeysMax) {
      this.#leaves.splice(leaf + 1, 0, keys.splice(leafKeysMax / 2));
    }
  }

  /** Returns the place of the first key that is not below the given one. */
  #find(bytes: Uint8Array, at = 0, end = bytes.length): Place {
    const leaves = this.#leaves;
    let leaf = 0;
    for (let high = leaves.length - 1; leaf < high;) {
      const middle = (leaf + high) >>> 1;
      if (this.#compare(leaves[middle]?.at(-1) ?? 0, bytes, at, end) < 0) {
        leaf = middle + 1;
      } else {
        high = middle;
      }
    }
    const keys = leaves[leaf] ?? [];
    let index = 0;
    for (let high = keys.length; index < high;) {
      const middle = (index + high) >>> 1;
      if (this.#compare(keys[middle] ?? 0, bytes, at, end) < 0) {
        index = middle + 1;
      } else {
        high = middle;
      }
    }
    return { leaf, index };
  }

  #compare(key: number, bytes: Uint8Array, at: number, end: number): number {
    const start = this.#read(key, field.at);
    const keyEnd = start + this.#read(key, field.keyBytes);
    return compareParts(this.#chunkOf(key), start, keyEnd, bytes, at, end);
  }

  #read(version: number, which: number): number {
    return this.#fields[version * fieldCount + which] ?? 0;
  }

  #chunkOf(version: number): Buffer {
    return this.#chunks[this.#read(version, field.chunk)] ?? chunk;
  }
}

/** The gap before a key of a leaf. Only the last leaf has one after its keys. */
interface Place {
  leaf: number;
  index: number;
}

/** Returns the first key between two places, or the last one, and moves that place past it. */
function takeKey(leaves: readonly number[][], low: Place, high: Place, isLast: boolean): number {
  if (isLast) {
    high.index ||= leaves[--high.leaf]?.length ?? 0;
    return leaves[high.leaf]?.[--high.index] ?? 0;
  }
  const key = leaves[low.leaf]?.[low.index++] ?? 0;
  if (low.index === leaves[low.leaf]?.length && low.leaf + 1 < leaves.length) {
    low.leaf += 1;
    low.index = 0;
  }
  return key;
}

function hashOf(bytes: Uint8Array, at: number, end: number): number {
  let hash = hashSeed;
  for (let i = at; i < end; i++) {
    hash = Math.imul(hash ^ (bytes[i] ?? 0), 0x5bd1e995);
    hash ^= hash >>> 15;
  }
  return hash;
}
