import { readSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import type { KeyRange } from "../disk/database.ts";
import type { StoreFailure } from "../disk/failure.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import { covers } from "../disk/lost-ranges.ts";
import { type BlockRecord, findInBlock, recordsOfBlock } from "./level-block.ts";
import { sequenceBytes } from "./level-encoding.ts";
import { checksumOf } from "./level-log.ts";
import { damagedFile, type LiveTable } from "./level-manifest.ts";
import {
  type BlockHandle,
  blockHandles,
  blockTrailerBytes,
  checkBlock,
  footerBytes,
  readBlock,
  rootsOf,
  unpackBlock,
} from "./table-checker.ts";
import { TableIndex } from "./table-index.ts";

/** Receives the blocks of all tables, unless they are larger. */
const scratch = Buffer.allocUnsafeSlow(256 * 1024);
/** Size of the blocks that one call of `verifyFrom` verifies. */
const stepBytes = 2 * 1024 * 1024;

/** The verified block of the last read of a key. Reads of neighbouring keys find it here. */
const lastRead: { map: TableMap | null; block: number; content: Uint8Array } = {
  map: null,
  block: 0,
  content: scratch,
};
/** Receives that block as it is stored, and uncompressed, unless it is larger. */
const lastStored = Buffer.allocUnsafeSlow(64 * 1024);
const lastUnpacked = Buffer.allocUnsafeSlow(64 * 1024);

/**
 * A verified copy of the index and the Bloom filters of one table. It says which blocks LevelDB
 * must read for a key, even if LevelDB's own index or filter is damaged.
 */
export class TableMap {
  readonly #table: LiveTable;
  readonly #path: string;
  readonly #malformed: () => StoreFailure;
  readonly #index: TableIndex;
  readonly #filters: Buffer;
  readonly #filterListAt: number;
  readonly #filterPartBits: number;
  readonly #metaAt: BlockHandle;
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
    this.#table = table;
    this.#path = path;
    this.#malformed = malformed;
    this.#metaAt = meta;
    this.#indexAt = index;
    this.#filtersAt = filters;
    this.#index = new TableIndex(load(index), malformed);
    this.#filters = load(filters);
    // The filters are followed by their offsets, the offset of that list, and the size of the part
    // of the file that each filter describes (doc/table_format.md of LevelDB 1.20).
    this.#filterListAt = u32At(this.#filters, this.#filters.length - 5);
    this.#filterPartBits = this.#filters.at(-1) ?? 0;
    this.blocks = this.#index.blocks;
  }

  get bytes(): number {
    return this.#index.bytes + this.#filters.length;
  }

  /** Returns the first block that can have `key` or a higher key, or `blocks` if there is none. */
  find(key: Uint8Array): number {
    return this.#index.find(key);
  }

  /**
   * Returns the block in which LevelDB looks for a key. Returns null if the table certainly has no
   * record with this key, not even a deletion.
   */
  blockFor(key: Uint8Array, hash: number = bloomHash(key)): number | null {
    const block = this.find(key);
    return block < this.blocks && this.#passesFilter(block, hash) ? block : null;
  }

  #passesFilter(block: number, keyHash: number): boolean {
    const filters = this.#filters;
    const at = this.#filterListAt + 4 * (this.#index.offsetOf(block) >>> this.#filterPartBits);
    const start = u32At(filters, at);
    const end = u32At(filters, at + 4) - 1;
    const bits = (8 * (end - start)) >>> 0;
    let hash = keyHash | 0;
    const step = (hash >>> 17) | (hash << 15);
    for (let probes = filters[end] ?? 0; probes > 0; probes--, hash = (hash + step) | 0) {
      const bit = (hash >>> 0) % bits;
      if (((filters[start + (bit >>> 3)] ?? 0) & (1 << (bit & 7))) === 0) {
        return false;
      }
    }
    return true;
  }

  handleOf(block: number): BlockHandle {
    return this.#index.handleOf(block);
  }

  /** Like `findInBlock`. Throws StoreFailure `corrupt` if the block is damaged. */
  valueOf(file: number, block: number, key: Uint8Array): Uint8Array | null | undefined {
    if (lastRead.map !== this || lastRead.block !== block) {
      lastRead.map = null;
      const handle = this.#index.handleOf(block);
      const stored = read(file, handle.offset, handle.size + blockTrailerBytes, lastStored);
      checkBlock(stored, handle, this.#path, handle.offset);
      lastRead.content = unpackBlock(stored, handle.size, this.#path, lastUnpacked);
      lastRead.block = block;
      lastRead.map = this;
    }
    return findInBlock(lastRead.content, key, this.#malformed);
  }

  /**
   * Verifies some blocks from `first` on, and returns the number of the next one. Throws
   * StoreFailure `corrupt` if one is damaged.
   */
  verifyFrom(file: number, first: number): number {
    const end = this.#index.handleOf(first).offset + stepBytes;
    let bytes: Buffer = scratch.subarray(0, 0);
    let base = 0;
    for (let block = first; block < this.blocks; block++) {
      const handle = this.#index.handleOf(block);
      const storedBytes = handle.size + blockTrailerBytes;
      if (handle.offset >= end) {
        return block;
      }
      if (handle.offset + storedBytes > base + bytes.length) {
        base = handle.offset;
        bytes = read(file, base, Math.max(storedBytes, scratch.length));
      }
      checkBlock(bytes, handle, this.#path, base);
    }
    return this.blocks;
  }

  /** Returns the records of a block. Throws StoreFailure `corrupt` if it is damaged. */
  recordsOf(file: number, block: number): readonly BlockRecord[] {
    const handle = this.#index.handleOf(block);
    const stored = Buffer.from(read(file, handle.offset, handle.size + blockTrailerBytes));
    const content = readBlock(stored, handle, this.#path, handle.offset);
    return [...recordsOfBlock(content, this.#malformed)];
  }

  /** Returns whether LevelDB may read a key from a damaged block that does not belong there. */
  hasStrayKeys(file: number, block: number): boolean {
    const { offset, size } = this.#index.handleOf(block);
    const stored = Buffer.from(read(file, offset, size + blockTrailerBytes));
    const own = this.keysOf(block);
    let content: Uint8Array | null = null;
    try {
      content = unpackBlock(stored, size, this.#path);
      return Array.from(recordsOfBlock(content, this.#malformed)).some((record) => {
        const key = record.key.subarray(0, -sequenceBytes);
        return !covers(own, { gte: key, lt: keyAfter(key) });
      });
    } catch {
      // LevelDB skips a block that it cannot uncompress.
      return content !== null;
    }
  }

  /** Returns whether the file still leads to the index of this copy. Throws for a bad footer. */
  isIndexIntact(file: number): boolean {
    const footer = read(file, this.#table.bytes - footerBytes, footerBytes);
    const roots = [this.#metaAt, this.#indexAt];
    return (
      isDeepStrictEqual(rootsOf(footer, this.#path), roots) &&
      roots.every((root) => isIntact(file, root))
    );
  }

  areFiltersIntact(file: number): boolean {
    return isIntact(file, this.#filtersAt);
  }

  isBlockIntact(file: number, block: number): boolean {
    return isIntact(file, this.#index.handleOf(block));
  }

  /** Makes the damaged blocks in a copy of the file valid and empty. Returns their keys. */
  emptyDamagedBlocks(content: Buffer): readonly KeyRange[] {
    const lost: KeyRange[] = [];
    for (let block = 0; block < this.blocks; block++) {
      const { offset, size } = this.#index.handleOf(block);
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
      gte: block === 0 ? smallest : this.#index.boundOf(block - 1),
      lt: keyAfter(block === this.blocks - 1 ? largest : this.#index.boundOf(block)),
    };
  }
}

/** Returns bytes of a file, which are valid until the next call. A short file gives fewer. */
function read(
  file: number | Buffer,
  offset: number,
  length: number,
  room: Buffer = scratch,
): Buffer {
  if (typeof file !== "number") {
    return file.subarray(offset, offset + length);
  }
  const target = length <= room.length ? room : Buffer.allocUnsafe(length);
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

/** Like `readUInt32LE` for a number below 2^31, without its checks. */
function u32At(bytes: Uint8Array, at: number): number {
  const low = (bytes[at] ?? 0) | ((bytes[at + 1] ?? 0) << 8);
  return low | ((bytes[at + 2] ?? 0) << 16) | ((bytes[at + 3] ?? 0) << 24);
}

/** Returns the hash that LevelDB's filters are defined with. */
export function bloomHash(key: Uint8Array): number {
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
  return hash;
}
