/**
 * SHA-256 for browsers (FIPS 180-4). Their own function needs the whole value in memory, and does
 * not exist in pages without TLS.
 */
import type { Hash } from "./transport.ts";

const blockBytes = 64;
const primes = Array.from({ length: 310 }, (_, at) => at + 2).filter((number, _, all) =>
  all.every((other) => other >= number || number % other !== 0),
);
const fractionOf = (root: number): number => ((root % 1) * 2 ** 32) | 0;
const initialState = Int32Array.from(primes.slice(0, 8), (prime) => fractionOf(Math.sqrt(prime)));
const roundConstants = Int32Array.from(primes, (prime) => fractionOf(Math.cbrt(prime)));

const rotate = (word: number, bits: number): number => (word >>> bits) | (word << (32 - bits));

/** Computes the SHA-256 of bytes that arrive in pieces. */
export class Sha256 implements Hash {
  readonly #state = initialState.slice();
  readonly #block = new Uint8Array(blockBytes);
  readonly #view = new DataView(this.#block.buffer);
  readonly #words = new Int32Array(64);
  #length = 0;

  update(bytes: Uint8Array): void {
    for (let at = 0; at < bytes.length;) {
      const filled = this.#length % blockBytes;
      const piece = bytes.subarray(at, at + blockBytes - filled);
      this.#block.set(piece, filled);
      at += piece.length;
      this.#length += piece.length;
      if (filled + piece.length === blockBytes) {
        this.#compress();
      }
    }
  }

  digest(_encoding: "hex"): string {
    const padding = new Uint8Array(blockBytes - ((this.#length + 8) % blockBytes) + 8);
    padding[0] = 0x80;
    new DataView(padding.buffer).setBigUint64(padding.length - 8, BigInt(this.#length) * 8n);
    this.update(padding);
    return Array.from(this.#state, (word) => (word >>> 0).toString(16).padStart(8, "0")).join("");
  }

  #compress(): void {
    const words = this.#words;
    for (let at = 0; at < 16; at++) {
      words[at] = this.#view.getInt32(4 * at);
    }
    for (let at = 16; at < 64; at++) {
      const early = words[at - 15] ?? 0;
      const late = words[at - 2] ?? 0;
      const first = rotate(early, 7) ^ rotate(early, 18) ^ (early >>> 3);
      const second = rotate(late, 17) ^ rotate(late, 19) ^ (late >>> 10);
      words[at] = (words[at - 16] ?? 0) + first + (words[at - 7] ?? 0) + second;
    }
    let [a = 0, b = 0, c = 0, d = 0, e = 0, f = 0, g = 0, h = 0] = this.#state;
    for (let at = 0; at < 64; at++) {
      const choice = (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) + ((e & f) ^ (~e & g));
      const sum = (h + choice + (roundConstants[at] ?? 0) + (words[at] ?? 0)) | 0;
      const mix = (rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) + ((a & b) ^ (a & c) ^ (b & c));
      h = g;
      g = f;
      f = e;
      e = (d + sum) | 0;
      d = c;
      c = b;
      b = a;
      a = (sum + mix) | 0;
    }
    this.#state.set([a, b, c, d, e, f, g, h].map((word, at) => word + (this.#state[at] ?? 0)));
  }
}
