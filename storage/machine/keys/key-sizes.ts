import type { ChangeEvent, KeyRecord } from "../../commands/commands.ts";
import {
  folderBytes,
  type FolderSize,
  type RangeCount,
  type ScanQuery,
  type SizesQuestion,
} from "../../commands/queries.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import type { StateStore } from "../../state/state-store.ts";
import { stateTable } from "../../state/state-tables.ts";
import { decodeStoredRecord } from "./key-record.ts";

/** Number of rows in one read. Other requests run between these steps. */
const rowsPerStep = 1024;

/**
 * Counts the first keys of a range, and adds up their sizes. Values in payload files are not read.
 *
 * @param earlier the first change of each key that has changed after `query.at`
 * @param isVisible tells the keys that the shard owns, if it has others
 */
export async function sumSizes(
  store: StateStore,
  query: ScanQuery & { readonly sizes: SizesQuestion },
  earlier: readonly ChangeEvent[],
  isVisible?: (key: Uint8Array) => boolean,
): Promise<RangeCount> {
  const sum = new SizeSum(query);
  const changed = earlier.toSorted((a, b) => Buffer.compare(b.key, a.key));
  /** Adds the changed keys up to `key` as they were. Returns whether `key` is among them. */
  const addChanged = (key: Uint8Array | null): boolean => {
    for (let next = changed.at(-1); next !== undefined; next = changed.at(-1)) {
      const order = key === null ? -1 : Buffer.compare(next.key, key);
      if (order > 0) {
        break;
      }
      changed.pop();
      sum.add(next.key, next.previous, next.unread?.length);
      if (order === 0) {
        return true;
      }
    }
    return false;
  };
  const scan = store.scan(stateTable.keys, query.start, query.end, isVisible, { headsOnly: true });
  try {
    while (sum.next === null) {
      const rows = await scan.next(Math.min(rowsPerStep, query.limit + 1));
      if (rows.length === 0) {
        addChanged(null);
        break;
      }
      for (const { key, body, tailBytes } of rows) {
        if (!addChanged(key)) {
          sum.add(key, isVisible?.(key) === false ? null : decodeStoredRecord(body), tailBytes);
        }
      }
    }
  } finally {
    await scan.close();
  }
  return { count: sum.count, next: sum.next, sizes: { bytes: sum.bytes, folders: sum.folders } };
}

/** Takes keys in byte order until it meets a limit of its query. It takes at least one. */
class SizeSum {
  count = 0;
  bytes = 0;
  readonly folders: FolderSize[] = [];
  /** The first key that has not fitted. Later keys are ignored. */
  next: Uint8Array | null = null;
  readonly #delimiter: string;
  readonly #prefixBytes: number;
  /** What the limits still allow. */
  readonly #left: { rows: number; readBytes: number; folderBytes: number };

  constructor({ limit, bytesMax, sizes }: Parameters<typeof sumSizes>[1]) {
    this.#delimiter = latin1Of(sizes.delimiter);
    this.#prefixBytes = sizes.prefixBytes;
    this.#left = { rows: limit, readBytes: bytesMax, folderBytes: sizes.folderBytesMax };
  }

  /** Counts a key if it has a record. `unreadBytes` is the size of a value that the record lacks. */
  add(key: Uint8Array, record: KeyRecord | null, unreadBytes?: number): void {
    const left = this.#left;
    if (this.next !== null || left.rows <= 0 || left.readBytes < 0) {
      this.next ??= key;
      return;
    }
    left.rows -= 1;
    if (record === null) {
      return;
    }
    left.readBytes -= record.value.length;
    const bytes = key.length + (record.large?.sizeBytes ?? unreadBytes ?? record.value.length);
    const folder = this.#folderOf(key);
    if (folder === "full") {
      this.next = key;
      return;
    }
    this.count += 1;
    this.bytes += bytes;
    if (folder !== null) {
      folder.count += 1;
      folder.bytes += bytes;
    }
  }

  /** Returns the folder of a key, null if it is in none, or "full" if there is no room for it. */
  #folderOf(key: Uint8Array): FolderSize | "full" | null {
    const last = this.folders.at(-1);
    if (last !== undefined && beginsWith(key, last.name)) {
      return last;
    }
    const name = this.#delimiter === "" ? "" : latin1Of(key);
    const at = name === "" ? -1 : name.indexOf(this.#delimiter, this.#prefixBytes);
    if (at < 0) {
      return null;
    }
    if (this.#left.folderBytes < 0) {
      return "full";
    }
    const folder = { name: name.slice(0, at + this.#delimiter.length), count: 0, bytes: 0 };
    this.#left.folderBytes -= folderBytes(folder);
    this.folders.push(folder);
    return folder;
  }
}

/** Is much faster than converting each key to a string. */
function beginsWith(key: Uint8Array, name: string): boolean {
  let at = name.length - 1;
  while (at >= 0 && key[at] === name.charCodeAt(at)) {
    at -= 1;
  }
  return at < 0;
}
