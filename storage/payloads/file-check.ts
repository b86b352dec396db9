import { crc32c, isSealed } from "../disk/checksum.ts";
import { statePrefixBytes } from "../disk/keys.ts";
import {
  type LiveRow,
  liveRowsOf,
  referenceStepsOf,
  rowAt,
  type RowReader,
} from "./back-references.ts";
import type { FileTable } from "./file-table.ts";
import type { ReadFault } from "./payload-files.ts";
import type { CollectedRow } from "./state-payloads.ts";
import { expandStub } from "./stub.ts";

/** Size of the payloads that are read, and moved, in one step. */
const stepBytes = 1024 * 1024;

/** A row with its payload, and whether both match the row's seal. */
export interface CheckedRow extends CollectedRow {
  readonly isIntact: boolean;
  /** The error with which the disk has failed to read the payload. */
  readonly fault: ReadFault | null;
}

/**
 * Verifies small payloads with the checksums in their back references, and calls `onIntact` for
 * each, whether it is live or not. Returns the rows that point to the other payloads of the file.
 */
export async function* unprovenRowsOf(
  state: RowReader,
  table: FileTable,
  file: number,
  onIntact: (rowKey: Uint8Array, bytes: number) => void,
): AsyncGenerator<LiveRow> {
  for await (const references of referenceStepsOf(state, file, 256)) {
    const summed = references.flatMap(({ offset, sum }) =>
      sum ? [offset, offset + sum.length] : [],
    );
    const start = summed[0] ?? 0;
    const span = Buffer.allocUnsafe(Math.max(start, ...summed) - start);
    await table.files.read(span.length > 0 ? [{ file, offset: start, target: span }] : []);
    for (const { key, offset, sum } of references) {
      if (sum && crc32c(span, 0, offset - start, offset - start + sum.length) === sum.crc) {
        onIntact(key, sum.length);
      } else {
        yield* [rowAt(state, key, { file, offset })].filter((row) => row !== null);
      }
    }
  }
}

/** Reads and verifies rows that point to a file, some at a time. By default, these are all. */
export async function* checkedRowsOf(
  state: RowReader,
  table: FileTable,
  file: number,
  found: AsyncIterable<LiveRow> = liveRowsOf(state, file),
): AsyncGenerator<readonly CheckedRow[]> {
  const endView = table.openView();
  try {
    let rows: LiveRow[] = [];
    let bytes = 0;
    for await (const row of found) {
      rows.push(row);
      bytes += row.pointer.length;
      if (bytes >= stepBytes) {
        yield await check(table, file, rows);
        rows = [];
        bytes = 0;
      }
    }
    if (rows.length > 0) {
      yield await check(table, file, rows);
    }
  } finally {
    endView();
  }
}

/**
 * Reads all payloads with one read, which includes the garbage between them. If the disk fails that
 * read, the fault may be in the garbage, so each payload that is lacking gets a read of its own.
 */
async function check(
  table: FileTable,
  file: number,
  rows: readonly LiveRow[],
): Promise<readonly CheckedRow[]> {
  const start = Math.min(...rows.map(({ pointer }) => pointer.offset));
  const end = Math.max(...rows.map(({ pointer }) => pointer.offset + pointer.length));
  const span = Buffer.allocUnsafe(end - start);
  const faults = await table.files.read([{ file, offset: start, target: span }]);
  const checked: CheckedRow[] = [];
  for (const row of rows) {
    const { offset, length } = row.pointer;
    const bytes = span.subarray(offset - start, offset - start + length);
    let isIntact = matchesSeal(row, bytes);
    let fault: ReadFault | null = null;
    if (!isIntact && faults.length > 0) {
      [fault = null] = await table.files.read([{ file, offset, target: bytes }]);
      isIntact = matchesSeal(row, bytes);
    }
    checked.push({ ...row, bytes, isIntact, fault });
  }
  return checked;
}

function matchesSeal({ key, stub, pointer }: LiveRow, payload: Uint8Array): boolean {
  const { record } = expandStub(stub);
  record.set(payload, pointer.at);
  return isSealed(key, record, statePrefixBytes);
}
