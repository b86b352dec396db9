import { crc32c } from "../disk/checksum.ts";

/** Size of the first layer in bytes. Each further layer is four times as large, if it may be. */
const firstLayerBytes = 4096;
/** A full layer with 16 bits for each key mistakes about one new key in 200 for a known one. */
const bytesPerKey = 2;

/**
 * A Bloom filter of keys. It never calls a key new that it has seen. It grows by layers, because
 * the keys in a full layer cannot be moved. When it may not grow, it recognises fewer new keys.
 */
export class KeyFilter {
  /** Memory of the filter. */
  bytes = firstLayerBytes;
  readonly #bytesLeft: () => number;
  #newest = new Int32Array(firstLayerBytes / 4);
  /** All layers, the newest first. */
  readonly #layers = [this.#newest];
  /** Number of keys until the filter tries to grow. */
  #keysLeft = firstLayerBytes / bytesPerKey;

  /** @param bytesLeft returns how much memory the filter may take in addition */
  constructor(bytesLeft: () => number) {
    this.#bytesLeft = bytesLeft;
  }

  /** Returns false only if the key was certainly not added. */
  mayHave(key: Uint8Array): boolean {
    return this.#mayHave(mix(crc32c(key)));
  }

  add(key: Uint8Array): void {
    const hash = mix(crc32c(key));
    if (this.#mayHave(hash)) {
      return;
    }
    const words = this.#newest;
    const [at, choice] = [placeIn(words, hash), mix(hash + 1)];
    words[at] = (words[at] ?? 0) | bitsOf(choice);
    words[at + 1] = (words[at + 1] ?? 0) | bitsOf(choice >>> 15);
    this.#keysLeft -= 1;
    if (this.#keysLeft <= 0) {
      this.#grow();
    }
  }

  #mayHave(hash: number): boolean {
    const choice = mix(hash + 1);
    const [low, high] = [bitsOf(choice), bitsOf(choice >>> 15)];
    for (const words of this.#layers) {
      const at = placeIn(words, hash);
      if (((words[at] ?? 0) & low) === low && ((words[at + 1] ?? 0) & high) === high) {
        return true;
      }
    }
    return false;
  }

  #grow(): void {
    // Leave most of the remaining memory to the filters of other shards.
    const affordable = 2 ** Math.floor(Math.log2(Math.max(1, this.#bytesLeft() / 4)));
    const bytes = Math.min(4 * this.#newest.byteLength, affordable);
    // Many small layers would make each look-up slow.
    if (bytes < this.bytes / 8) {
      this.#keysLeft = this.#newest.byteLength / bytesPerKey / 8;
      return;
    }
    this.#newest = new Int32Array(bytes / 4);
    this.#layers.unshift(this.#newest);
    this.bytes += bytes;
    this.#keysLeft = bytes / bytesPerKey;
  }
}

/** Returns the first of the two adjacent words with the bits of a key. */
function placeIn(words: Int32Array, hash: number): number {
  return hash & (words.length - 2);
}

/** Returns a word with three bits. A shift uses the five lowest bits of its count. */
function bitsOf(choice: number): number {
  return (1 << choice) | (1 << (choice >>> 5)) | (1 << (choice >>> 10));
}

/** Spreads the bits of a number. The checksums of similar keys are too regular without it. */
function mix(value: number): number {
  const first = Math.imul(value ^ (value >>> 16), 0x85ebca6b);
  const second = Math.imul(first ^ (first >>> 13), 0xc2b2ae35);
  return second ^ (second >>> 16);
}
