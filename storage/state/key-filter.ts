import { crc32c } from "../disk/checksum.ts";

/** 128 KiB. With 125,000 keys, the filter recognises about 96 % of the new ones. */
const wordsLog2 = 15;

/**
 * A Bloom filter of keys. Its size is fixed, so it recognises fewer new keys as it fills. It never
 * calls a key new that it has seen.
 */
export class KeyFilter {
  readonly #words = new Int32Array(2 ** wordsLog2);

  /** Adds a key. Returns true only if the key was certainly not added before. */
  add(key: Uint8Array): boolean {
    const hash = crc32c(key);
    const at = hash >>> (32 - wordsLog2);
    // A shift uses the five lowest bits of its count.
    const bits = (1 << hash) | (1 << (hash >>> 5)) | (1 << (hash >>> 10));
    const word = this.#words[at] ?? 0;
    this.#words[at] = word | bits;
    return (word & bits) !== bits;
  }
}
