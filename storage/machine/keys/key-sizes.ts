import type { KeyRecord } from "../../commands/commands.ts";
import {
  folderBytes,
  type FolderSize,
  type RangeCount,
  type ScanQuery,
} from "../../commands/queries.ts";
import { latin1Of } from "../../disk/key-ranges.ts";

/** Adds up the sizes of keys in byte order, up to the limits of a query. It takes at least one. */
export class SizeSum {
  #count = 0;
  #bytes = 0;
  readonly #folders: FolderSize[] = [];
  /** The first key that has not fitted. */
  #next: Uint8Array | null = null;
  readonly #delimiter: string;
  readonly #skip: number;
  readonly #left: Record<"rows" | "readBytes" | "folderBytes", number>;

  constructor({ limit, bytesMax, sizes }: ScanQuery) {
    this.#delimiter = sizes === undefined ? "" : latin1Of(sizes.delimiter);
    this.#skip = sizes?.skip ?? 0;
    this.#left = { rows: limit, readBytes: bytesMax, folderBytes: sizes?.folderBytesMax ?? 0 };
  }

  get counted(): RangeCount {
    const sizes = { bytes: this.#bytes, folders: this.#folders };
    return { count: this.#count, next: this.#next, sizes };
  }

  /** Returns whether the key has fitted. `unreadBytes` is the size of a value that was not read. */
  readonly add = (key: Uint8Array, record: KeyRecord, unreadBytes?: number): boolean => {
    const left = this.#left;
    // One long name must not end each page after a single key.
    const hasEnoughFolders = left.folderBytes < 0 && this.#folders.length > 1;
    if (left.rows-- <= 0 || left.readBytes < 0 || hasEnoughFolders) {
      this.#next = key;
      return false;
    }
    left.readBytes -= record.value.length;
    const bytes = key.length + (record.large?.sizeBytes ?? unreadBytes ?? record.value.length);
    this.#count += 1;
    this.#bytes += bytes;
    const folder = this.#delimiter === "" ? null : this.#folderOf(key);
    if (folder !== null) {
      folder.count += 1;
      folder.bytes += bytes;
    }
    return true;
  };

  #folderOf(key: Uint8Array): FolderSize | null {
    const last = this.#folders.at(-1);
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
    this.#folders.push(folder);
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
