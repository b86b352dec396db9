import { Buffer } from "node:buffer";
import type { KeyRange } from "../disk/database.ts";
import type { GarbageSpan } from "../disk/garbage-map.ts";

/** Resolves to the size of a range on the disk, as `Database.sizeOf` does. */
export type SizeOf = (range: KeyRange) => Promise<number>;

/** The conditions under which a range is worth a compaction. */
export interface CompactionThresholds {
  /** Minimum part of the range that is garbage. It bounds the work for each deleted byte. */
  readonly share: number;
  /** Minimum number of bytes that the compaction frees. */
  readonly gainBytes: number;
}

/** A range continues over this much live data. LevelDB rewrites whole tables of this size. */
const gapBytesMax = 2 * 1024 * 1024;

/** Returns the ranges that are worth a compaction. `spans` must be ascending and not overlap. */
export async function rangesToCompact(
  spans: readonly GarbageSpan[],
  sizeOf: SizeOf,
  { share, gainBytes }: CompactionThresholds,
): Promise<readonly GarbageSpan[]> {
  const dense: GarbageSpan[] = [];
  /** Garbage after the last dense range. Null if that range has ended. */
  let tailBytes: number | null = null;
  for (const span of spans) {
    const last = dense.at(-1);
    if (last !== undefined && tailBytes !== null) {
      const bytes: number = tailBytes + span.bytes;
      const excessBytes = (await sizeOf({ gte: last.lt, lt: span.lt })) - bytes / share;
      if (excessBytes <= 0) {
        dense[dense.length - 1] = { gte: last.gte, lt: span.lt, bytes: last.bytes + bytes };
        tailBytes = 0;
        continue;
      }
      if (excessBytes <= gapBytesMax && span.bytes < gainBytes) {
        tailBytes = bytes;
        continue;
      }
    }
    tailBytes = null;
    if (span.bytes >= share * (await sizeOf(span))) {
      dense.push(span);
      tailBytes = 0;
    }
  }
  const worthy: GarbageSpan[] = [];
  for (const range of dense) {
    // A small size shows that LevelDB has already removed the garbage by itself.
    if (range.bytes >= gainBytes && (await sizeOf(range)) >= gainBytes) {
      worthy.push(range);
    }
  }
  return worthy;
}

/** A part of a range, with its size on the disk. */
export interface CompactionSlice extends KeyRange {
  readonly bytes: number;
}

/**
 * Divides a range into consecutive slices of at most `bytesMax`. A slice is larger only if its keys
 * cannot be divided.
 */
export async function* slicesOf(
  range: KeyRange,
  sizeOf: SizeOf,
  bytesMax: number,
): AsyncGenerator<CompactionSlice> {
  const ends = [range.lt];
  let slice: CompactionSlice = { gte: range.gte, lt: range.gte, bytes: 0 };
  for (let lt = ends.at(-1); lt !== undefined; lt = ends.at(-1)) {
    const gte = slice.lt;
    const bytes = await sizeOf({ gte, lt });
    const middle = bytes > bytesMax ? keyBetween(gte, lt) : null;
    if (middle !== null) {
      ends.push(middle);
      continue;
    }
    ends.pop();
    if (slice.bytes > 0 && slice.bytes + bytes > bytesMax) {
      yield slice;
      slice = { gte, lt, bytes };
    } else {
      slice = { gte: slice.gte, lt, bytes: slice.bytes + bytes };
    }
  }
  yield slice;
}

/** Ranges are not divided at longer keys, so that the search ends at a single huge record. */
const middleBytesMax = 1200;

/** Returns the key halfway between two keys, or null if there is none. */
function keyBetween(low: Uint8Array, high: Uint8Array): Uint8Array | null {
  const digits = 2 * (Math.max(low.length, high.length) + 1);
  const numberOf = (key: Uint8Array): bigint =>
    BigInt(`0x${Buffer.from(key).toString("hex").padEnd(digits, "0")}`);
  const hex = ((numberOf(low) + numberOf(high)) / 2n).toString(16).padStart(digits, "0");
  const padded = Buffer.from(hex, "hex");
  const middle = padded.subarray(0, padded.findLastIndex((byte) => byte !== 0) + 1);
  return middle.length <= middleBytesMax && Buffer.compare(low, middle) < 0 ? middle : null;
}
