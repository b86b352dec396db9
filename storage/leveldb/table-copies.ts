import { OpenTables } from "./open-tables.ts";
import { tablePath } from "./table-checker.ts";
import type { HeldTable } from "./table-levels.ts";
import { TableMap } from "./table-map.ts";

/** The limits of `TableCopies`. */
export interface CopyLimits {
  /** Memory for copies of indexes and filters. Each 2 MB of small rows need about 38 KB. */
  readonly copyBytesMax: number;
  /** Number of files that may stay open. */
  readonly filesMax: number;
}

/** Keeps the verified indexes and filters of tables. Without room, it drops the oldest copy. */
export class TableCopies {
  readonly files: OpenTables;
  readonly #store: string;
  readonly #bytesMax: number;
  /** By the numbers of their tables, the oldest first. */
  readonly #maps = new Map<number, TableMap>();
  #bytes = 0;

  constructor(store: string, limits: CopyLimits) {
    this.#store = store;
    this.#bytesMax = limits.copyBytesMax;
    this.files = new OpenTables(store, limits.filesMax);
  }

  get bytes(): number {
    return this.#bytes;
  }

  /** Returns the copy of a table if it is in memory. */
  find(table: HeldTable): TableMap | undefined {
    return this.#maps.get(table.number);
  }

  /** Returns the copy of a table, and reads it if necessary. Throws like `TableMap`. */
  load(table: HeldTable): TableMap {
    let map = this.#maps.get(table.number);
    if (map === undefined) {
      map = new TableMap(this.files.open(table), table, tablePath(this.#store, table));
      for (const number of this.#maps.keys()) {
        if (this.#bytes + map.bytes <= this.#bytesMax) {
          break;
        }
        this.forget(number);
      }
      this.#maps.set(table.number, map);
      this.#bytes += map.bytes;
    }
    return map;
  }

  forget(number: number): void {
    this.#bytes -= this.#maps.get(number)?.bytes ?? 0;
    this.#maps.delete(number);
    this.files.close(number);
  }

  clear(): void {
    this.#maps.clear();
    this.#bytes = 0;
    this.files.closeAll();
  }
}
