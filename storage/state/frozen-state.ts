import { openRecord } from "../disk/checksum.ts";
import type { Database, DatabaseSnapshot } from "../disk/database.ts";
import { stateKey, statePrefixBytes, stateRange } from "../disk/keys.ts";
import type { StateDigest } from "./digest.ts";
import type { OverlayRow } from "./overlay.ts";
import { StateScan, stateRowId } from "./state-scan.ts";
import { soleRow } from "./state-tables.ts";

/**
 * The rows of one shard as they were at one applied index, including those that were not on disk
 * yet. Nothing that happens to the replica changes them. They hold disk space until `close`.
 */
export class FrozenState {
  readonly #database: Database;
  readonly #snapshot: DatabaseSnapshot;
  readonly #prefix: Uint8Array;
  readonly #overlay: ReadonlyMap<string, OverlayRow>;

  /**
   * Freezes the rows that begin with `prefix`.
   *
   * @param overlay the rows that replace those of the database now, in order
   */
  constructor(database: Database, prefix: Uint8Array, overlay: readonly OverlayRow[]) {
    this.#database = database;
    this.#snapshot = database.snapshot();
    this.#prefix = prefix;
    this.#overlay = new Map(overlay.map((row) => [row.id, row]));
  }

  /** Returns the content of a row, or null. Throws a StoreFailure if the row is damaged. */
  get(table: number, key: Uint8Array): Uint8Array | null {
    const rowKey = stateKey(this.#prefix, table, key);
    const changed = this.#overlay.get(stateRowId(rowKey));
    const record = changed ? changed.record : this.#database.getSync(rowKey, this.#snapshot);
    return record ? openRecord(rowKey, record, statePrefixBytes) : null;
  }

  /** Returns a scan of a table, which adds each row to `digest`. The caller must close it. */
  scan(table: number, digest: StateDigest): StateScan {
    const range = stateRange(this.#prefix, table, soleRow, null);
    return new StateScan(
      this.#database.iterate(range, { snapshot: this.#snapshot }),
      [...this.#overlay.values()].filter(({ key }) => key[statePrefixBytes] === table),
      digest,
    );
  }

  close(): Promise<void> {
    return this.#snapshot.close();
  }
}
