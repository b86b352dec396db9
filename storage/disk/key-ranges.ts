import { Buffer } from "node:buffer";
import type { KeyRange } from "./database.ts";

/** The range of all keys of a store. */
export const allKeys: KeyRange = { gte: new Uint8Array(0), lt: Uint8Array.of(0xff) };

/**
 * Returns the smallest key above all keys that begin with `prefix`. Returns null if `prefix` has
 * only 0xff bytes, because then no such key exists.
 */
export function endOfPrefix(prefix: Uint8Array): Uint8Array | null {
  const last = prefix.findLastIndex((byte) => byte < 0xff);
  return last === -1 ? null : prefix.subarray(0, last + 1).with(last, (prefix[last] ?? 0) + 1);
}

/** Returns the smallest key above `key`. */
export function keyAfter(key: Uint8Array): Uint8Array {
  const next = new Uint8Array(key.length + 1);
  next.set(key);
  return next;
}

/** Returns whether `key` begins with `prefix`. */
export function startsWith(key: Uint8Array, prefix: Uint8Array): boolean {
  if (key.length < prefix.length) {
    return false;
  }
  for (let i = 0; i < prefix.length; i++) {
    if (key[i] !== prefix[i]) {
      return false;
    }
  }
  return true;
}

/** Returns a string with one character per byte, which can be the key of a map. */
export function latin1Of(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString("latin1");
}

/** Orders parts of two arrays, without allocating. */
export function compareParts(
  one: Uint8Array,
  start: number,
  end: number,
  other: Uint8Array,
  otherStart: number,
  otherEnd: number,
): number {
  const length = Math.min(end - start, otherEnd - otherStart);
  for (let at = 0; at < length; at++) {
    const difference = (one[start + at] ?? 0) - (other[otherStart + at] ?? 0);
    if (difference !== 0) {
      return difference;
    }
  }
  return end - start - (otherEnd - otherStart);
}

/** Like `Buffer.compare`, whose native call costs more than comparing two short keys. */
export function compareKeys(one: Uint8Array, other: Uint8Array): number {
  return compareParts(one, 0, one.length, other, 0, other.length);
}
