import { readSync } from "node:fs";
import type { KeyRange } from "../disk/database.ts";
import type { StoreFailure } from "../disk/failure.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import { readU32 } from "../disk/keys.ts";
import { LittleEndianReader, sequenceBytes } from "./level-encoding.ts";
import { checksumOf } from "./level-log.ts";
import { damagedFile, type LiveTable } from "./level-manifest.ts";
import {
  type BlockHandle,
  blockHandles,
  blockTrailerBytes,
  footerBytes,
  readBlock,
  rootsOf,
} from "./table-checker.ts";

/** Receives the blocks of all tables, unless they are larger. */
const scratch = Buffer.allocUnsafeSlow(256 * 1024);

/**
 * A verified copy of the index and the Bloom filters of one table. It says which blocks LevelDB
 * must read for a key, even if LevelDB's own index or filter is damaged.
 */
export class TableMap {
  readonly #table: LiveTable;
  readonly #malformed: () => StoreFailure;
  readonly #index: Buffer;
  readonly #filters: Buffer;
  readonly #indexAt: BlockHandle;
  readonly #filtersAt: BlockHandle;
  /** Number of data blocks. */
  readonly blocks: number;

  /** Throws StoreFailure `corrupt` if footer, index or filters are damaged. */
  constructor(file: number | Buffer, table: LiveTable, path: string) {
    const malformed = (): StoreFailure => damagedFile(path, "its index or filter is malformed");
    const load = ({ offset, size }: BlockHandle): Buffer => {
      if (offset + size > table.bytes) {
        throw malformed();
      }
      const stored = read(file, offset, size + blockTrailerBytes);
      const block = readBlock(stored, { offset, size }, path, offset);
      const copy = Buffer.allocUnsafeSlow(block.length);
      copy.set(block);
      return copy;
    };
    const [meta, index] = rootsOf(read(file, table.bytes - footerBytes, footerBytes), path);
    const [filters] = blockHandles(load(meta), malformed);
    if (filters === undefined) {
      throw malformed();
    }
    [this.#table, this.#malformed] = [table, malformed];
    [this.#indexAt, this.#filtersAt] = [index, filters];
    [this.#index, this.#filters] = [load(index), load(filters)];
    this.blocks = this.#index.readUInt32LE(this.#index.length - 4);
  }

  /** Memory of the copy. */
  get bytes(): number {
    return this.#index.length + this.#filters.length;
  }

  /** Returns the first block that can have `key` or a higher key, or `blocks` if there is none. */
  find(key: Uint8Array): number {
    let [low, high] = [0, this.blocks];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.#isBelow(middle, key)) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    return low;
  }

  /** Returns false if the table certainly has no record with this key, not even a deletion. */
  mayHave(key: Uint8Array): boolean {
    const block = this.find(key);
    if (block === this.blocks) {
      return false;
    }
    // The filters are followed by their offsets, the offset of that list, and the size of the part
    // of the file that each filter describes (doc/table_format.md of LevelDB 1.20).
    const filters = this.#filters;
    const part = Math.floor(this.#entry(block).offset / 2 ** filters.readUInt8(filters.length - 1));
    const at = filters.readUInt32LE(filters.length - 5) + 4 * part;
    const [start, end] = [filters.readUInt32LE(at), filters.readUInt32LE(at + 4) - 1];
    let hash = bloomHash(key);
    const step = (hash >>> 17) | (hash << 15);
    for (let probes = filters.readUInt8(end); probes > 0; probes--, hash = (hash + step) >>> 0) {
      const bit = hash % (8 * (end - start));
      if (((filters[start + (bit >>> 3)] ?? 0) & (1 << (bit & 7))) === 0) {
        return false;
      }
    }
    return true;
  }

  /**
   * Returns true if the block for a key is intact and has no record of it. Filters often take a
   * key for another, and this costs less than verifying the index.
   */
  lacks(file: number, key: Uint8Array): boolean {
    const handle = this.#entry(this.find(key));
    const stored = read(file, handle.offset, handle.size + blockTrailerBytes);
    if (!matches(stored, handle.size)) {
      return false;
    }
    const block = readBlock(stored, handle, "", handle.offset);
    const restarts = readU32(block.subarray(-4).toReversed(), 0);
    const reader = new LittleEndianReader(block.subarray(0, -4 - 4 * restarts), this.#malformed);
    // A record stores only the end of its key, after the bytes that it shares with the one before.
    for (let equal = 0; restarts > 0 && reader.remaining > 0;) {
      const [shared, own, valueBytes] = [reader.varint(), reader.varint(), reader.varint()];
      const rest = reader.take(own);
      equal = Math.min(equal, shared);
      if (equal === shared) {
        while (equal < key.length && rest[equal - shared] === key[equal]) {
          equal += 1;
        }
      }
      if (equal === key.length && shared + own === key.length + sequenceBytes) {
        return false;
      }
      reader.skip(valueBytes);
    }
    return true;
  }

  /** Returns whether the file still has the index, and if asked the filters, of this copy. */
  isIndexIntact(file: number, withFilters: boolean): boolean {
    return isIntact(file, this.#indexAt) && (!withFilters || isIntact(file, this.#filtersAt));
  }

  isBlockIntact(file: number, block: number): boolean {
    return isIntact(file, this.#entry(block));
  }

  /** Makes the damaged blocks in a copy of the file valid and empty. Returns their keys. */
  emptyDamagedBlocks(content: Buffer): readonly KeyRange[] {
    const lost: KeyRange[] = [];
    for (let block = 0; block < this.blocks; block++) {
      const { offset, size } = this.#entry(block);
      const stored = content.subarray(offset, offset + size + blockTrailerBytes);
      if (!matches(stored, size)) {
        // Zeros mean "not compressed" and "no restart points", so LevelDB reads no record.
        stored.writeUInt32LE(checksumOf(stored.fill(0), 0, size + 1), size + 1);
        lost.push(this.keysOf(block));
      }
    }
    return lost;
  }

  /** Returns the keys of a block. Versions of its first key may also be in the block before it. */
  keysOf(block: number): KeyRange {
    const { smallest, largest } = this.#table;
    return {
      gte: block === 0 ? smallest : Buffer.from(this.#entry(block - 1).key),
      lt: keyAfter(block === this.blocks - 1 ? largest : this.#entry(block).key),
    };
  }

  /** Returns the offset of a block's entry. In an index, each entry is a restart point. */
  #startOf(block: number): number {
    return this.#index.readUInt32LE(this.#index.length - 4 * (1 + this.blocks - block));
  }

  /** Returns the place of a block, and a key that none of its keys exceeds. */
  #entry(block: number): BlockHandle & { readonly key: Uint8Array } {
    const entry = this.#index.subarray(this.#startOf(block) + 1);
    const reader = new LittleEndianReader(entry, this.#malformed);
    const keyBytes = reader.varint();
    reader.varint();
    const key = reader.take(keyBytes).subarray(0, -sequenceBytes);
    return { key, offset: reader.varint(), size: reader.varint() };
  }

  /** Compares the key of an entry without allocating, unless it is long. */
  #isBelow(block: number, key: Uint8Array): boolean {
    const index = this.#index;
    const at = this.#startOf(block);
    const stored = index[at + 1] ?? 0;
    if (stored >= 0x80) {
      return Buffer.compare(this.#entry(block).key, key) < 0;
    }
    const length = stored - sequenceBytes;
    for (let i = 0; i < length && i < key.length; i++) {
      const difference = (index[at + 3 + i] ?? 0) - (key[i] ?? 0);
      if (difference !== 0) {
        return difference < 0;
      }
    }
    return length < key.length;
  }
}

/** Returns bytes of a file, which are valid until the next call. A short file gives fewer. */
function read(file: number | Buffer, offset: number, length: number): Buffer {
  if (typeof file !== "number") {
    return file.subarray(offset, offset + length);
  }
  const target = length <= scratch.length ? scratch : Buffer.allocUnsafe(length);
  return target.subarray(0, readSync(file, target, 0, length, offset));
}

function isIntact(file: number, { offset, size }: BlockHandle): boolean {
  return matches(read(file, offset, size + blockTrailerBytes), size);
}

function matches(bytes: Buffer, size: number): boolean {
  return (
    bytes.length === size + blockTrailerBytes &&
    checksumOf(bytes, 0, size + 1) === bytes.readUInt32LE(size + 1)
  );
}

/** Returns the hash that LevelDB's filters are defined with. */
function bloomHash(key: Uint8Array): number {
  const factor = 0xc6a4a793;
  let hash = 0xbc9f1d34 ^ Math.imul(key.length, factor);
  for (let at = 0; at < key.length; at += 4) {
    let word = 0;
    for (let i = Math.min(key.length, at + 4) - 1; i >= at; i--) {
      word = (word << 8) | (key[i] ?? 0);
    }
    hash = Math.imul(hash + word, factor);
    hash ^= hash >>> (at + 4 <= key.length ? 16 : 24);
  }
  return hash >>> 0;
}
