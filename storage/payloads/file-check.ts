import { isSealed } from "../disk/checksum.ts";
import type { Database } from "../disk/database.ts";
import { statePrefixBytes } from "../disk/keys.ts";
import { type LiveRow, liveRowsOf } from "./back-references.ts";
import type { FileTable } from "./file-table.ts";
import type { MovedRow } from "./state-payloads.ts";
import { expandStub } from "./stub.ts";

/** Size of the payloads that are read, and moved, in one step. */
const stepBytes = 1024 * 1024;

/** A row with its payload, and whether both match the row's seal. */
export interface CheckedRow extends MovedRow {
  readonly isIntact: boolean;
}

/** Reads and verifies the rows that point to a file, some at a time. */
export async function* checkedRowsOf(
  state: Database,
  table: FileTable,
  file: number,
): AsyncGenerator<readonly CheckedRow[]> {
  const endView = table.openView();
  try {
    let rows: LiveRow[] = [];
    let bytes = 0;
    for await (const row of liveRowsOf(state, file)) {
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

/** Reads all payloads with one read, which includes the garbage between them. */
async function check(
  table: FileTable,
  file: number,
  rows: readonly LiveRow[],
): Promise<readonly CheckedRow[]> {
  const start = Math.min(...rows.map(({ pointer }) => pointer.offset));
  const end = Math.max(...rows.map(({ pointer }) => pointer.offset + pointer.length));
  const span = Buffer.allocUnsafe(end - start);
  await table.files.read([{ file, offset: start, target: span }]);
  return rows.map((row) => {
    const from = row.pointer.offset - start;
    const bytes = span.subarray(from, from + row.pointer.length);
    const { record } = expandStub(row.stub);
    record.set(bytes, row.pointer.at);
    return { ...row, bytes, isIntact: isSealed(row.key, record, statePrefixBytes) };
  });
}
