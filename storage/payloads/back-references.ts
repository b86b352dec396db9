import { Buffer } from "node:buffer";
import { crc32c, isSealed, sealBytes, sealRecord } from "../disk/checksum.ts";
import { type Database, type DatabaseBatch, type KeyRange, pairsOf } from "../disk/database.ts";
import { StoreFailure } from "../disk/failure.ts";
import { prefixRange, readU32, recordKind, successor } from "../disk/keys.ts";
import { DamagedRead } from "../disk/lost-ranges.ts";
import type { Extent } from "./payload-files.ts";
import { decodeStub, type PayloadPointer, type Stub } from "./stub.ts";

/** Length of `[backReference][file][offset]`. The key of the row follows. */
const prefixBytes = 9;
/** Size below which a payload is verified sooner than its row is found. */
const summedBytesMax = 16 * 1024;
const sumBytes = 8;

/** A back reference. Its row may point elsewhere by now. */
export interface BackReference {
  readonly key: Uint8Array;
  readonly offset: number;
  /** Length and CRC32C of a small payload. Null for large ones, and for those of release 0.2.0. */
  readonly sum: { readonly length: number; readonly crc: number } | null;
}

/** A row that points to a payload. A row has at most one pointer. */
export interface LiveRow {
  readonly key: Uint8Array;
  readonly stub: Stub;
  readonly pointer: PayloadPointer;
}

/** The reads that find the rows of a file. */
export type RowReader = Pick<Database, "getSync" | "iterate">;

/** Returns a reader for which lost rows do not exist. The collector must not use it. */
export function withoutLostRows(state: Database): RowReader {
  return {
    iterate: (range, options) => state.iterate(range, options),
    getSync: (key) => {
      try {
        return state.getSync(key);
      } catch (error) {
        if (error instanceof DamagedRead) {
          return undefined;
        }
        throw error;
      }
    },
  };
}

/** Records in the batch that the row with this key points to `extent`, which has these bytes. */
export function putReference(
  batch: DatabaseBatch,
  rowKey: Uint8Array,
  extent: Extent,
  bytes: Uint8Array,
): void {
  const key = referenceKey(rowKey, extent);
  const body = Buffer.allocUnsafe(bytes.length < summedBytesMax ? sumBytes : 0);
  if (body.length > 0) {
    body.writeUInt32BE(crc32c(bytes), body.writeUInt32BE(bytes.length));
  }
  batch.put(key, sealRecord(key, body));
}

/** Returns the key `[backReference][file][offset][row key]`. */
export function referenceKey(rowKey: Uint8Array, extent: Extent): Uint8Array {
  const key = Buffer.allocUnsafe(prefixBytes + rowKey.length);
  key[0] = recordKind.backReference;
  key.writeUInt32BE(extent.file, 1);
  key.writeUInt32BE(extent.offset, 5);
  key.set(rowKey, prefixBytes);
  return key;
}

/** Returns the row with this key if it points to the given place now, or null. */
export function rowAt(
  state: RowReader,
  key: Uint8Array,
  { file, offset }: Omit<Extent, "length">,
): LiveRow | null {
  const value = state.getSync(key);
  const stub = value === undefined ? null : decodeStub(key, value);
  const pointer = stub?.pointers[0];
  return stub !== null && pointer?.file === file && pointer.offset === offset
    ? { key, stub, pointer }
    : null;
}

/**
 * Returns the back references of a file in steps, in the order of their offsets. Throws
 * StoreFailure `corrupt` if one is damaged, because its row is then unknown.
 */
export async function* referenceStepsOf(
  state: RowReader,
  file: number,
  perStep: number,
): AsyncGenerator<readonly BackReference[]> {
  const iterator = state.iterate(referencesOf(file));
  try {
    for (let pairs; (pairs = await iterator.next(perStep)).length > 0;) {
      yield pairs.map(([key, value]) => {
        if (!isSealed(key, value)) {
          throw new StoreFailure("corrupt", `a back reference of payload file ${file} is damaged`);
        }
        const hasSum = value.length === sumBytes + sealBytes;
        const sum = hasSum ? { length: readU32(value, 0), crc: readU32(value, 4) } : null;
        return { key: key.subarray(prefixBytes), offset: readU32(key, 5), sum };
      });
    }
  } finally {
    await iterator.close();
  }
}

/** Returns the rows that point to a file. Throws like `referenceStepsOf`. */
export async function* liveRowsOf(state: RowReader, file: number): AsyncGenerator<LiveRow> {
  // The steps are short, because the event loop looks up a row for each reference.
  for await (const references of referenceStepsOf(state, file, 64)) {
    yield* references.flatMap(({ key, offset }) => rowAt(state, key, { file, offset }) ?? []);
  }
}

/** Durably deletes the back references of a file: all of them, or only the damaged ones. */
export async function dropReferences(
  state: Database,
  file: number,
  which: "all" | "damaged",
): Promise<void> {
  const keys: Uint8Array[] = [];
  for await (const [key, value] of pairsOf(state, referencesOf(file))) {
    if (which === "all" || !isSealed(key, value)) {
      keys.push(key);
    }
  }
  if (keys.length > 0) {
    const batch = state.batch();
    keys.forEach((key) => batch.del(key));
    await batch.write(true);
  }
}

/** Returns the numbers of all files that have back references. */
export async function referencedFiles(state: Database): Promise<readonly number[]> {
  const files: number[] = [];
  const all = prefixRange(Uint8Array.of(recordKind.backReference));
  for (let { gte } = all; ;) {
    const iterator = state.iterate({ gte, lt: all.lt }, { keysOnly: true });
    const [pair] = await iterator.next(1).finally(() => iterator.close());
    if (pair === undefined) {
      return files;
    }
    files.push(readU32(pair[0], 1));
    gte = successor(pair[0].subarray(0, 5));
  }
}

/** Returns the keys of the back references of a file. */
export function referencesOf(file: number): KeyRange {
  const prefix = Buffer.of(recordKind.backReference, 0, 0, 0, 0);
  prefix.writeUInt32BE(file, 1);
  return prefixRange(prefix);
}
