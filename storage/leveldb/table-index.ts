import type { StoreFailure } from "../disk/failure.ts";
import { compareParts } from "../disk/key-ranges.ts";
import { LittleEndianReader, sequenceBytes } from "./level-encoding.ts";
import type { BlockHandle } from "./table-checker.ts";

/** The numbers of each block: its offset, its size, and the end of its bound in `#suffixes`. */
const field = { offset: 0, size: 1, end: 2, count: 3 };

/**
 * The index of a table, in half of the memory that LevelDB's form needs. It has the place of each
 * block, and its bound: a key that none of the block's keys exceeds.
 */
export class TableIndex {
  /** Number of data blocks. */
  readonly blocks: number;
  readonly #fields: Uint32Array;
  /** All bounds but the last are `#prefix` and a part of `#suffixes`. LevelDB shortens the last. */
  readonly #prefix: Uint8Array;
  readonly #suffixes: Uint8Array;
  readonly #lastBound: Uint8Array;

  /** @param content the uncompressed index block, in which each entry is a restart point */
  constructor(content: Buffer, malformed: () => StoreFailure) {
    this.blocks = content.readUInt32LE(content.length - 4);
    if (content.length < 4 * (1 + this.blocks)) {
      throw malformed();
    }
    this.#fields = new Uint32Array(field.count * this.blocks);
    // A buffer for each bound would take longer than all the rest.
    const starts: number[] = [];
    const ends: number[] = [];
    const reader = new LittleEndianReader(content, malformed);
    for (let block = 0; block < this.blocks; block++) {
      reader.skip(1);
      const keyBytes = reader.varint();
      reader.varint();
      starts.push(content.length - reader.remaining);
      reader.skip(keyBytes);
      ends.push(content.length - reader.remaining - sequenceBytes);
      this.#fields[field.count * block + field.offset] = reader.varint();
      this.#fields[field.count * block + field.size] = reader.varint();
    }
    const bound = (at: number): Uint8Array => content.subarray(starts.at(at), ends.at(at));
    this.#lastBound = new Uint8Array(bound(-1));
    this.#prefix = commonPrefix(bound(0), bound(this.blocks > 1 ? -2 : 0));
    const suffixes = Buffer.allocUnsafe(content.length);
    let length = 0;
    for (let block = 0; block < this.blocks - 1; block++) {
      const end = ends[block] ?? 0;
      for (let at = (starts[block] ?? 0) + this.#prefix.length; at < end; at++) {
        suffixes[length++] = content[at] ?? 0;
      }
      this.#fields[field.count * block + field.end] = length;
    }
    this.#suffixes = new Uint8Array(suffixes.subarray(0, length));
  }

  get bytes(): number {
    return this.#fields.byteLength + this.#suffixes.length + 2 * this.#prefix.length;
  }

  /** Returns the first block that can have `key` or a higher key, or `blocks` if there is none. */
  find(key: Uint8Array): number {
    const last = Math.max(this.blocks - 1, 0);
    const start = this.#prefix.length;
    const order = compareParts(this.#prefix, 0, start, key, 0, Math.min(start, key.length));
    let low = order < 0 ? last : 0;
    let high = order > 0 ? 0 : last;
    const suffixes = this.#suffixes;
    // The bounds between two others share as many bytes with the key as both of these do.
    let sharedBelow = 0;
    let sharedAbove = 0;
    while (low < high) {
      const middle = (low + high) >>> 1;
      const from = this.#endOf(middle - 1);
      const length = this.#endOf(middle) - from;
      const end = Math.min(length, key.length - start);
      let at = Math.min(sharedBelow, sharedAbove);
      while (at < end && suffixes[from + at] === key[start + at]) {
        at += 1;
      }
      if (
        at < end ? (suffixes[from + at] ?? 0) < (key[start + at] ?? 0) : length < key.length - start
      ) {
        low = middle + 1;
        sharedBelow = at;
      } else {
        high = middle;
        sharedAbove = at;
      }
    }
    const bound = this.#lastBound;
    const isBeyond = low === last && compareParts(bound, 0, bound.length, key, 0, key.length) < 0;
    return isBeyond ? this.blocks : low;
  }

  boundOf(block: number): Uint8Array {
    const suffix = this.#suffixes.subarray(this.#endOf(block - 1), this.#endOf(block));
    return Buffer.concat(block === this.blocks - 1 ? [this.#lastBound] : [this.#prefix, suffix]);
  }

  offsetOf(block: number): number {
    return this.#fields[field.count * block + field.offset] ?? 0;
  }

  handleOf(block: number): BlockHandle {
    return {
      offset: this.offsetOf(block),
      size: this.#fields[field.count * block + field.size] ?? 0,
    };
  }

  #endOf(block: number): number {
    return block < 0 ? 0 : (this.#fields[field.count * block + field.end] ?? 0);
  }
}

function commonPrefix(one: Uint8Array, other: Uint8Array): Uint8Array {
  const length = one.findIndex((byte, at) => byte !== other[at]);
  return new Uint8Array(length === -1 ? one : one.subarray(0, length));
}
