import { Buffer } from "node:buffer";
import type { KeyRange } from "./database.ts";
import { keyAfter } from "./key-ranges.ts";

/** A range of keys, and the estimated size of the data that was deleted in it. */
export interface GarbageSpan extends KeyRange {
  readonly bytes: number;
}

/** Number of spans that remain when neighbours are joined. Twice as many may exist in between. */
export const spansMax = 4096;
/** Longer keys are shortened, which only widens their spans. */
const keyBytesMax = 256;
/** Deleted records of this average size are all measured. Of smaller ones, a sample is. */
const sampleBytes = 16 * 1024;
const deletionShareMin = 1 / 32;
/** Share of the puts for which the old record is measured. */
const putShare = 1 / 256;
/** Weight of the newest measurement in the average. */
const newestShare = 1 / 8;

/**
 * Remembers where a database has deleted data that may still be on the disk. LevelDB does not know
 * that: a deletion is a few bytes to it, whatever the size of the record is.
 *
 * The map is an estimate from a random sample of the writes, and its size is bounded. An error in
 * it costs space or time, but never data.
 */
export class GarbageMap {
  /** Sum of all bytes that were ever added. */
  addedBytes = 0;
  readonly #lengthOf: (key: Uint8Array) => number;
  readonly #random: () => number;
  #spans: GarbageSpan[] = [];
  #averageBytes = sampleBytes;

  /** `lengthOf` returns the size of the stored value of a key, or 0. */
  constructor(lengthOf: (key: Uint8Array) => number, random = Math.random) {
    this.#lengthOf = lengthOf;
    this.#random = random;
  }

  /** Call before a key is deleted. */
  deleting(key: Uint8Array): void {
    const share = Math.min(1, Math.max(deletionShareMin, this.#averageBytes / sampleBytes));
    if (this.#random() < share) {
      // Both the record and its deletion contain the key.
      const bytes = 2 * key.length + this.#lengthOf(key);
      this.#averageBytes += newestShare * (bytes - this.#averageBytes);
      this.#addKey(key, bytes / share);
    }
  }

  /**
   * Call before a key is written. Only a much smaller value counts, because LevelDB compacts by
   * itself in proportion to the bytes that are written.
   */
  putting(key: Uint8Array, length: number): void {
    if (this.#random() < putShare) {
      const oldLength = this.#lengthOf(key);
      if (oldLength > 4 * length) {
        this.#addKey(key, (oldLength - length) / putShare);
      }
    }
  }

  add(span: GarbageSpan): void {
    this.addedBytes += span.bytes;
    this.putBack([span]);
  }

  /** Returns all spans in ascending order. They do not overlap. */
  spans(): readonly GarbageSpan[] {
    this.#spans = joinLightest(joinOverlapping(this.#spans));
    return [...this.#spans];
  }

  /** Removes and returns all spans. */
  take(): readonly GarbageSpan[] {
    const spans = this.spans();
    this.#spans = [];
    return spans;
  }

  /** Adds spans that `take` has returned. They do not count as new. */
  putBack(spans: readonly GarbageSpan[]): void {
    this.#spans.push(...spans);
    if (this.#spans.length >= 2 * spansMax) {
      this.spans();
    }
  }

  #addKey(key: Uint8Array, bytes: number): void {
    const gte = new Uint8Array(key.subarray(0, keyBytesMax));
    const lt = key.length > keyBytesMax ? Buffer.concat([gte, Buffer.of(0xff)]) : keyAfter(gte);
    this.add({ gte, lt, bytes });
  }
}

function joinOverlapping(spans: readonly GarbageSpan[]): GarbageSpan[] {
  const result: GarbageSpan[] = [];
  for (const span of spans.toSorted((a, b) => Buffer.compare(a.gte, b.gte))) {
    const last = result.at(-1);
    if (last !== undefined && Buffer.compare(span.gte, last.lt) <= 0) {
      const lt = Buffer.compare(last.lt, span.lt) > 0 ? last.lt : span.lt;
      result[result.length - 1] = { gte: last.gte, lt, bytes: last.bytes + span.bytes };
    } else {
      result.push(span);
    }
  }
  return result;
}

/**
 * Merges neighbouring spans with little garbage, so that at most `spansMax` spans are left. The
 * heavier one takes the bytes of the other, but does not grow. A wide span would hide later
 * deletions within it.
 */
function joinLightest(spans: GarbageSpan[]): GarbageSpan[] {
  if (spans.length <= spansMax) {
    return spans;
  }
  const bytesMax = (2 * spans.reduce((sum, { bytes }) => sum + bytes, 0)) / (spansMax - 1);
  const result: GarbageSpan[] = [];
  for (const span of spans) {
    const last = result.at(-1);
    if (last !== undefined && last.bytes + span.bytes <= bytesMax) {
      const { gte, lt } = last.bytes >= span.bytes ? last : span;
      result[result.length - 1] = { gte, lt, bytes: last.bytes + span.bytes };
    } else {
      result.push(span);
    }
  }
  return result;
}
