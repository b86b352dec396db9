import { sealBytes } from "./checksum.ts";
import { readU32 } from "./keys.ts";

/**
 * A fingerprint of a set of sealed records. It depends only on the records, not on their order or
 * on earlier changes, so replicas with the same records have the same digest.
 *
 * The digest is two sums, modulo 2^32, over the seals of all records. Each sum mixes the bits of
 * the seals in its own way. A seal is a CRC32C over table, key and content, so the digest need not
 * read the content again.
 *
 * The digest detects accidental differences between replicas, caused by a bug or a broken disk. It
 * misses one wrong record with a probability of 1 in 2^32. It does not protect against forgery.
 */
export class StateDigest {
  #lane1: number;
  #lane2: number;

  /**
   * Restores a digest.
   *
   * @param bytes the result of `encode`, or no bytes for an empty set
   */
  constructor(bytes: Uint8Array = new Uint8Array(0)) {
    this.#lane1 = bytes.length === 0 ? 0 : readU32(bytes, 0);
    this.#lane2 = bytes.length === 0 ? 0 : readU32(bytes, 4);
  }

  add(record: Uint8Array): void {
    this.replace(null, sealOf(record));
  }

  /** Replaces a record, which is given by its seal. Null stands for no record. */
  replace(before: number | null, after: number | null): void {
    if (before !== null) {
      this.#lane1 = (this.#lane1 - mix(before ^ seed1)) >>> 0;
      this.#lane2 = (this.#lane2 - mix(before ^ seed2)) >>> 0;
    }
    if (after !== null) {
      this.#lane1 = (this.#lane1 + mix(after ^ seed1)) >>> 0;
      this.#lane2 = (this.#lane2 + mix(after ^ seed2)) >>> 0;
    }
  }

  /** Returns by how much this digest exceeds another. Equal changes of both do not alter that. */
  minus(other: StateDigest): StateDigest {
    const difference = new StateDigest();
    difference.#lane1 = (this.#lane1 - other.#lane1) >>> 0;
    difference.#lane2 = (this.#lane2 - other.#lane2) >>> 0;
    return difference;
  }

  get isZero(): boolean {
    return this.#lane1 === 0 && this.#lane2 === 0;
  }

  encode(): Uint8Array {
    const bytes = Buffer.allocUnsafe(8);
    bytes.writeUInt32BE(this.#lane1, 0);
    bytes.writeUInt32BE(this.#lane2, 4);
    return bytes;
  }

  /** Returns the digest as 16 hex digits. */
  toString(): string {
    return hex(this.#lane1) + hex(this.#lane2);
  }
}

/** Returns the seal of a record, or null if there is no record. */
export function sealOf(record: Uint8Array | null): number | null {
  return record === null ? null : readU32(record, record.length - sealBytes) | 0;
}

const seed1 = 0x9e3779b1;
const seed2 = 0x85ebca77;

/**
 * Mixes the bits of a number with the last step of MurmurHash3: every bit of the input changes
 * every bit of the result with a probability of one half.
 */
function mix(value: number): number {
  let hash = value;
  hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b);
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35);
  return (hash ^ (hash >>> 16)) >>> 0;
}

function hex(lane: number): string {
  return lane.toString(16).padStart(8, "0");
}
