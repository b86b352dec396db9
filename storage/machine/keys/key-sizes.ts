import type { ChangeEvent, KeyRecord } from "../../commands/commands.ts";
import {
  folderBytes,
  type FolderSize,
  type RangeCount,
  type ScanQuery,
} from "../../commands/queries.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import type { StateStore } from "../../state/state-store.ts";
import { stateTable } from "../../state/state-tables.ts";
import { decodeStoredRecord } from "./key-record.ts";

/** Number of rows in one read. Other requests run between these steps. */
const rowsPerStep = 1024;

/**
 * Counts the first keys of a range, and adds up their sizes. Values in payload files are not read.
 * The keys of `earlier` count as they were before their change.
 */
export async function sumSizes(
  store: StateStore,
  query: ScanQuery,
  earlier: readonly ChangeEvent[],
  isVisible?: (key: Uint8Array) => boolean,
): Promise<RangeCount> {
  const sum = new SizeSum(query);
  const changed = earlier.toSorted((a, b) => Buffer.compare(b.key, a.key));
  const addChanged = ({ key, previous, unread }: ChangeEvent): void =>
    sum.add(key, previous, unread?.length);
  const scan = store.scan(stateTable.keys, query.start, query.end, isVisible, { headsOnly: true });
  try {
    for (let hasMore = true; hasMore && sum.next === null;) {
      const rows = await scan.next(Math.min(rowsPerStep, query.limit + 1));
      for (const { key, body, tailBytes } of rows) {
        const due = changed.splice(
          changed.findLastIndex((it) => Buffer.compare(it.key, key) > 0) + 1,
        );
        const isChanged = due[0] !== undefined && Buffer.compare(due[0].key, key) === 0;
        due.reverse().forEach(addChanged);
        if (!isChanged) {
          sum.add(key, isVisible?.(key) === false ? null : decodeStoredRecord(body), tailBytes);
        }
      }
      hasMore = rows.length > 0;
    }
  } finally {
    await scan.close();
  }
  changed.reverse().forEach(addChanged);
  return { count: sum.count, next: sum.next, sizes: { bytes: sum.bytes, folders: sum.folders } };
}

/** Takes keys in byte order until it has reached a limit of its query. It takes at least one. */
class SizeSum {
  count = 0;
  bytes = 0;
  readonly folders: FolderSize[] = [];
  /** The first key that has not fitted. */
  next: Uint8Array | null = null;
  readonly #delimiter: string;
  readonly #skip: number;
  readonly #left: Record<"rows" | "readBytes" | "folderBytes", number>;

  constructor({ limit, bytesMax, sizes }: ScanQuery) {
    this.#delimiter = sizes === undefined ? "" : latin1Of(sizes.delimiter);
    this.#skip = sizes?.skip ?? 0;
    this.#left = { rows: limit, readBytes: bytesMax, folderBytes: sizes?.folderBytesMax ?? 0 };
  }

  /** Counts a key if it has a record. `unreadBytes` is the size of a value that is not in it. */
  add(key: Uint8Array, record: KeyRecord | null, unreadBytes?: number): void {
    const left = this.#left;
    // One long name must not end each page after a single key.
    const hasEnoughFolders = left.folderBytes < 0 && this.folders.length > 1;
    if (left.rows-- <= 0 || left.readBytes < 0 || hasEnoughFolders) {
      this.next ??= key;
    } else if (record !== null) {
      left.readBytes -= record.value.length;
      const bytes = key.length + (record.large?.sizeBytes ?? unreadBytes ?? record.value.length);
      this.count += 1;
      this.bytes += bytes;
      const folder = this.#delimiter === "" ? null : this.#folderOf(key);
      if (folder !== null) {
        folder.count += 1;
        folder.bytes += bytes;
      }
    }
  }

  #folderOf(key: Uint8Array): FolderSize | null {
    const last = this.folders.at(-1);
    if (last !== undefined && beginsWith(key, last.name)) {
      return last;
    }
    const at = latin1Of(key).indexOf(this.#delimiter, this.#skip);
    if (at < 0) {
      return null;
    }
    const name = latin1Of(key.subarray(0, at + this.#delimiter.length));
    const folder = { name, count: 0, bytes: 0 };
    this.#left.folderBytes -= folderBytes(folder);
    this.folders.push(folder);
    return folder;
  }
}

/** Spares most keys their conversion to a string. */
function beginsWith(key: Uint8Array, name: string): boolean {
  let at = name.length - 1;
  while (at >= 0 && key[at] === name.charCodeAt(at)) {
    at -= 1;
  }
  return at < 0;
}
