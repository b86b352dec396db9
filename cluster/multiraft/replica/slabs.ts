const slabBytes = 64 * 1024;
/** Size from which a copy gets a buffer of its own, because it could waste the end of a slab. */
const ownBytesMin = 8 * 1024;
/** Size from which bytes may stay in the buffer in which they have arrived. */
export const uncopiedBytesMin = 4 * 1024;

/**
 * Copies bytes that outlive their request into shared buffers (slabs). The original is usually a
 * part of a larger buffer, and would keep all of it in memory. A slab is freed when none of its
 * copies is needed any more, so one instance should get only bytes with similar lifetimes.
 */
export class Slabs {
  #slab = new Uint8Array(slabBytes);
  #used = 0;

  /**
   * Returns a copy of `bytes`. Large bytes that already have a buffer of their own are returned as
   * they are, so the caller must not change them.
   */
  keep(bytes: Uint8Array): Uint8Array {
    const { length } = bytes;
    return length >= uncopiedBytesMin && length === bytes.buffer.byteLength
      ? bytes
      : this.copy(bytes);
  }

  /** Returns a copy of `bytes`, which the caller may change afterwards. */
  copy(bytes: Uint8Array): Uint8Array {
    const { length } = bytes;
    if (length >= ownBytesMin) {
      return new Uint8Array(bytes);
    }
    if (this.#used + length > slabBytes) {
      this.#slab = new Uint8Array(slabBytes);
      this.#used = 0;
    }
    const kept = this.#slab.subarray(this.#used, this.#used + length);
    kept.set(bytes);
    this.#used += length;
    return kept;
  }
}

/**
 * Returns whether the large entries of one shard, of `shardBytes`, may stay views of their frame.
 * `allBytes` is the size of the large entries of all shards in it. They must fill most of the
 * frame. And as the other shards may drop theirs much earlier, one shard must fill a quarter.
 */
export function mayKeepFrame(frameBytes: number, allBytes: number, shardBytes: number): boolean {
  return 8 * allBytes >= 7 * frameBytes && 4 * shardBytes >= frameBytes;
}

/** Copies the payloads of log entries. Views of frames would make logs 2.5 times as large. */
export const payloadSlabs = new Slabs();
