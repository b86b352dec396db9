import { OpenTables } from "./open-tables.ts";
import { tablePath } from "./table-checker.ts";
import { TableChecks } from "./table-checks.ts";
import type { HeldTable } from "./table-levels.ts";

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
  readonly #checks = new Map<number, TableChecks>();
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
  find(table: HeldTable): TableChecks | undefined {
    return this.#checks.get(table.number);
  }

  /** Returns the copy of a table, and reads it if necessary. Throws like `TableChecks`. */
  load(table: HeldTable): TableChecks {
    let checks = this.#checks.get(table.number);
    if (checks === undefined) {
      checks = new TableChecks(table, this.files, tablePath(this.#store, table));
      for (const number of this.#checks.keys()) {
        if (this.#bytes + checks.bytes <= this.#bytesMax) {
          break;
        }
        this.forget(number);
      }
      this.#checks.set(table.number, checks);
      this.#bytes += checks.bytes;
    }
    return checks;
  }

  forget(number: number): void {
    this.#bytes -= this.#checks.get(number)?.bytes ?? 0;
    this.#checks.delete(number);
    this.files.close(number);
  }

  clear(): void {
    this.#checks.clear();
    this.#bytes = 0;
    this.files.closeAll();
  }
}
