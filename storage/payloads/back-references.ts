import { Buffer } from "node:buffer";
import { isSealed, sealRecord } from "../disk/checksum.ts";
import { type Database, type DatabaseBatch, type KeyRange, pairsOf } from "../disk/database.ts";
import { StoreFailure } from "../disk/failure.ts";
import { prefixRange, readU32, recordKind, successor } from "../disk/keys.ts";
import type { Extent } from "./payload-files.ts";
import { decodeStub, type Pointer, type Stub } from "./stub.ts";

/** Length of `[backReference][file][offset]`. The key of the row follows. */
const prefixBytes = 9;
/** Number of back references per step. The event loop looks up a row for each of them. */
const referencesPerStep = 64;
const noBytes = new Uint8Array(0);

/** A row that points to a payload. A row has at most one pointer. */
export interface LiveRow {
  readonly key: Uint8Array;
  readonly stub: Stub;
  readonly pointer: Pointer;
}

/** Records in the batch that the row with this key points to `extent`. */
export function putReference(batch: DatabaseBatch, rowKey: Uint8Array, extent: Extent): void {
  const key = referenceKey(rowKey, extent);
  batch.put(key, sealRecord(key, noBytes));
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
  state: Database,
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
 * Returns the rows that point to a file, in the order of their offsets. Throws StoreFailure
 * `corrupt` if a back reference is damaged, because its row is then unknown.
 */
export async function* liveRowsOf(state: Database, file: number): AsyncGenerator<LiveRow> {
  const iterator = state.iterate(referencesOf(file));
  try {
    for (;;) {
      const pairs = await iterator.next(referencesPerStep);
      if (pairs.length === 0) {
        return;
      }
      for (const [key, value] of pairs) {
        if (!isSealed(key, value)) {
          throw new StoreFailure("corrupt", `a back reference of payload file ${file} is damaged`);
        }
        const row = rowAt(state, key.subarray(prefixBytes), { file, offset: readU32(key, 5) });
        if (row !== null) {
          yield row;
        }
      }
    }
  } finally {
    await iterator.close();
  }
}

/** Durably deletes the damaged back references of a file. */
export async function dropDamagedReferences(state: Database, file: number): Promise<void> {
  const keys: Uint8Array[] = [];
  for await (const [key, value] of pairsOf(state, referencesOf(file))) {
    if (!isSealed(key, value)) {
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
