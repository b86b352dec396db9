import { readSync } from "node:fs";
import type { KeyRange } from "../disk/database.ts";
import type { StoreFailure } from "../disk/failure.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import { type BlockRecord, BlockRows, recordsOfBlock } from "./level-block.ts";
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
} from "./table-checker.ts";
import { TableIndex } from "./table-index.ts";

/** Receives the blocks of all tables, unless they are larger. */
const scratch = Buffer.allocUnsafeSlow(256 * 1024);
/** Size of the blocks that one call of `verifyFrom` verifies. */
const stepBytes = 2 * 1024 * 1024;

/** The verified block of the last read of a key. Reads of neighbouring keys find it here. */
const lastRead = { map: null as TableMap | null, block: 0, rows: new BlockRows() };

/** The keys that belong to a block; see table-cursor.ts. */
export interface BlockBounds {
  /** The bound of the block before it, or null for the first block of a table. */
  readonly after: Uint8Array | null;
  /** The highest of the keys. */
  readonly last: Uint8Array;
}

/** Reads the blocks of one table with a verified copy of its index and its Bloom filters. */
export class TableMap {
  readonly #table: LiveTable;
  readonly #path: string;
  readonly #malformed: () => StoreFailure;
  readonly #index: TableIndex;
  readonly #filters: Buffer;
  readonly #filterListAt: number;
  readonly #filterPartBits: number;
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

  /** Returns the block to which a key of the table belongs. A salvaged table may end early. */
  find(key: Uint8Array): number {
    return Math.max(0, Math.min(this.#index.find(key), this.blocks - 1));
  }

  /**
   * Returns the block in which LevelDB looks for a key. Returns null if the table certainly has no
   * record with this key, not even a deletion.
   */
  blockFor(key: Uint8Array, hash: number = bloomHash(key)): number | null {
    const block = this.#index.find(key);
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

  /** Like `BlockRows.get`. Throws StoreFailure `corrupt` if the block is damaged. */
  valueOf(file: number, block: number, key: Uint8Array): Uint8Array | null | undefined {
    if (lastRead.map !== this || lastRead.block !== block) {
      lastRead.map = null;
      this.readRows(file, block, lastRead.rows);
      lastRead.block = block;
      lastRead.map = this;
    }
    return lastRead.rows.get(key);
  }

  /** Puts a block into `rows`. Throws StoreFailure `corrupt` if it is damaged. */
  readRows(file: number, block: number, rows: BlockRows): void {
    if (this.blocks > 0) {
      rows.decode(this.#contentOf(file, block, rows.stored, rows.unpacked), this.#malformed);
    }
  }

  #contentOf(file: number, block: number, storedRoom?: Buffer, room?: Buffer): Buffer {
    const handle = this.#index.handleOf(block);
    const stored = read(file, handle.offset, handle.size + blockTrailerBytes, storedRoom);
    return readBlock(stored, handle, this.#path, handle.offset, room);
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
    return [...recordsOfBlock(Buffer.from(this.#contentOf(file, block)), this.#malformed)];
  }

  /** Makes the damaged blocks in a copy of the file valid and empty. Returns their keys. */
  emptyDamagedBlocks(content: Buffer): readonly KeyRange[] {
    const lost: KeyRange[] = [];
    for (let block = 0; block < this.blocks; block++) {
      const { offset, size } = this.#index.handleOf(block);
      const stored = content.subarray(offset, offset + size + blockTrailerBytes);
      if (checksumOf(stored, 0, size + 1) !== stored.readUInt32LE(size + 1)) {
        // Zeros mean "not compressed" and "no restart points", so LevelDB reads no record.
        stored.writeUInt32LE(checksumOf(stored.fill(0), 0, size + 1), size + 1);
        lost.push(this.keysOf(block));
      }
    }
    return lost;
  }

  /** Returns the keys of a block. Versions of its first key may also be in the block before it. */
  keysOf(block: number): KeyRange {
    const { after, last } = this.boundsOf(block);
    return { gte: after ?? this.#table.smallest, lt: keyAfter(last) };
  }

  boundsOf(block: number): BlockBounds {
    return {
      after: block === 0 ? null : this.#index.boundOf(block - 1),
      last: block >= this.blocks - 1 ? this.#table.largest : this.#index.boundOf(block),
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
